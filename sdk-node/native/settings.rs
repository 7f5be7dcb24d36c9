//! The settings of a client, as TypeScript passes them.

use std::{collections::HashMap, time::Duration};

use napi_derive::napi;
use quorate::{Builder, Client};

use crate::request::{ATOMIC, EACH_QUORUM, LEVELS};

/// The default name by which the nodes log this client.
const NAME: &str = concat!("quorate-node/", env!("CARGO_PKG_VERSION"));

/// The settings of a client. A field that is 0 or empty has the default of the Rust client.
#[napi(object, object_to_js = false)]
pub struct ConnectOptions {
    /// A URL, or addresses separated by commas.
    pub endpoints: String,
    /// The environment variables, if the client is configured by them.
    pub environment: Option<HashMap<String, String>>,
    /// The default level, numbered as in requests.
    pub level: u32,
    /// Timeout of a call.
    pub timeout_ms: f64,
    /// Timeout of one attempt.
    pub attempt_timeout_ms: f64,
    /// Timeout to connect to a node.
    pub connect_timeout_ms: f64,
    /// The most times an operation is sent.
    pub attempts: u32,
    /// Whether a call fails at once when no owner can serve it now.
    pub fail_fast: bool,
    /// Most operations under way at a time.
    pub in_flight: u32,
    /// Most operations under way or waiting.
    pub waiting: u32,
    /// The number of I/O threads.
    pub io_threads: u32,
    /// Closes connections that were unused for this long, except one.
    pub idle_timeout_ms: f64,
    /// Sends operations to at most this many nodes, which forward them to the owners.
    pub max_nodes: u32,
    /// The addresses of other regions to use while this one is unreachable, one entry per region.
    pub failover: Vec<String>,
    /// Lets operations at `quorum` or above run in another region, where they may read older values.
    pub failover_quorum: Option<bool>,
    /// How long a region may be silent before the client leaves it.
    pub failover_after_ms: f64,
    /// How long its own region must be healthy before the client returns.
    pub failback_after_ms: f64,
    /// The zone this client runs in.
    pub zone: String,
    /// The name by which the nodes log this client.
    pub name: String,
    /// A file with the certificate of the authority that the nodes' certificates come from.
    pub tls_ca: String,
    /// A file with the client's certificate.
    pub tls_certificate: String,
    /// A file with its private key.
    pub tls_key: String,
    /// The name that all nodes' certificates have.
    pub tls_server_name: String,
    /// The token of a user.
    pub token: String,
    /// A file that has it.
    pub token_file: String,
    /// The address of a collector for OpenTelemetry.
    pub traces_endpoint: String,
}

impl ConnectOptions {
    pub(crate) fn into_builder(self) -> Builder {
        let name = if self.name.is_empty() { NAME.to_owned() } else { self.name };
        let mut builder = match self.environment {
            Some(variables) => Builder::from_variables(|name| variables.get(name).cloned()),
            None => Client::builder().endpoints(&self.endpoints),
        }
        .name(name);
        let named = (self.level as usize).checked_sub(1).and_then(|at| LEVELS.get(at).copied());
        builder = named.into_iter().fold(builder, Builder::level);
        if self.level == u32::from(ATOMIC) {
            builder = builder.atomic();
        } else if self.level == u32::from(EACH_QUORUM) {
            builder = builder.each_quorum();
        }
        builder = milliseconds(self.timeout_ms).into_iter().fold(builder, Builder::timeout);
        builder = milliseconds(self.attempt_timeout_ms).into_iter().fold(builder, Builder::attempt_timeout);
        builder = milliseconds(self.connect_timeout_ms).into_iter().fold(builder, Builder::connect_timeout);
        builder = count(self.attempts).into_iter().fold(builder, Builder::attempts).fail_fast(self.fail_fast);
        builder = count(self.in_flight).into_iter().fold(builder, |builder, count| builder.in_flight(count as usize));
        builder = count(self.waiting).into_iter().fold(builder, |builder, count| builder.waiting(count as usize));
        builder = count(self.io_threads).into_iter().fold(builder, |builder, count| builder.io_threads(count as usize));
        builder = milliseconds(self.idle_timeout_ms).into_iter().fold(builder, Builder::idle_timeout);
        builder = count(self.max_nodes).into_iter().fold(builder, |builder, count| builder.max_nodes(count as usize));
        builder = self.failover.iter().fold(builder, |builder, region| builder.failover(region));
        builder = self.failover_quorum.into_iter().fold(builder, Builder::failover_quorum);
        builder = milliseconds(self.failover_after_ms).into_iter().fold(builder, Builder::failover_after);
        builder = milliseconds(self.failback_after_ms).into_iter().fold(builder, Builder::failback_after);
        builder = text(self.zone).into_iter().fold(builder, Builder::zone);
        builder = text(self.tls_ca).into_iter().fold(builder, Builder::tls_ca);
        builder = text(self.tls_certificate).into_iter().fold(builder, Builder::tls_certificate);
        builder = text(self.tls_key).into_iter().fold(builder, Builder::tls_key);
        builder = text(self.tls_server_name).into_iter().fold(builder, Builder::tls_server_name);
        builder = text(self.token).into_iter().fold(builder, Builder::token);
        builder = text(self.token_file).into_iter().fold(builder, Builder::token_file);
        text(self.traces_endpoint).into_iter().fold(builder, Builder::traces_endpoint)
    }
}

/// A time; 0 for none. A time too long for a `Duration` becomes the longest one.
pub(crate) fn milliseconds(milliseconds: f64) -> Option<Duration> {
    (milliseconds > 0.0).then(|| Duration::try_from_secs_f64(milliseconds / 1e3).unwrap_or(Duration::MAX))
}

/// A text; empty for none.
fn text(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// A count; 0 for none.
fn count(count: u32) -> Option<u32> {
    (count > 0).then_some(count)
}
