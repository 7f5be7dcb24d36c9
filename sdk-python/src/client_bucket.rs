//! Wraps the Rust client's handle for a bucket or group, on which the Python bucket classes execute their calls. It
//! keeps the handle's settings, so that a lazy client (one that connects on first use) can recreate the handle in each
//! forked process.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use pyo3::{Bound, PyAny, PyResult, Python};
use quorate::{
    Builder, Client, Consistency, Error, Layout,
    bridge::{Answer, CallOptions, Request, Sink, Ticket},
};

use crate::{
    answer::{Conversion, Shape},
    argument, error,
    fork::PerProcess,
    format::{Format, Origin},
    log,
    packer::Packer,
    values::Names,
};

pub(crate) struct ClientBucket {
    connection: Arc<Connection>,
    name: Arc<str>,
    group: Option<Bytes>,
    defaults: Defaults,
    format: Format,
    own: PerProcess<Own>,
}

/// The default options of a bucket's calls.
#[derive(Clone, Default)]
pub(crate) struct Defaults {
    pub(crate) level: Option<Consistency>,
    pub(crate) r: u8,
    pub(crate) w: u8,
    pub(crate) timeout: Option<Duration>,
    pub(crate) ttl: Option<Duration>,
    /// The expiry time of a group (keys stored together, like a Cassandra partition); `None` for a bucket.
    pub(crate) expires_at: Option<SystemTime>,
    pub(crate) traceparent: Option<String>,
    pub(crate) session: Option<quorate::Session>,
    pub(crate) max_staleness: Option<Duration>,
}

/// The state that all buckets of a client share.
struct Connection {
    /// The settings of a lazy client. Any other client belongs to the process that connected.
    builder: Option<Builder>,
    client: PerProcess<Client>,
}

struct Own {
    client: Client,
    bucket: quorate::Bucket,
}

impl ClientBucket {
    /// Returns the bucket that the client's own methods use.
    pub(crate) fn of_client(client: Client) -> Self {
        let name = client.default_bucket().name().into();
        Self::first(Connection { builder: None, client: PerProcess::of(client) }, name)
    }

    /// Like `of_client`, for a lazy client, which connects at its first call in each process. Only validates the
    /// settings.
    pub(crate) fn lazy(py: Python<'_>, builder: Builder) -> PyResult<Self> {
        let checked = builder.clone().lazy().map_err(|cause| error::raised(py, &cause))?;
        let connection = Connection { builder: Some(builder), client: PerProcess::new() };
        Ok(Self::first(connection, checked.default_bucket().name().into()))
    }

    fn first(connection: Connection, name: Arc<str>) -> Self {
        let (defaults, format) = (Defaults::default(), Format::default());
        Self { connection: Arc::new(connection), name, group: None, defaults, format, own: PerProcess::new() }
    }

    /// Another bucket of the same client.
    pub(crate) fn bucket(&self, name: &str, defaults: Defaults, format: Format) -> PyResult<Self> {
        let connection = self.connection.share()?;
        Ok(Self { connection, name: name.into(), group: None, defaults, format, own: PerProcess::new() })
    }

    /// A group of this bucket.
    pub(crate) fn group(&self, py: Python<'_>, group: Bytes, expires_at: Option<SystemTime>) -> PyResult<Self> {
        let defaults = Defaults { expires_at, ..self.defaults.clone() };
        Ok(Self { group: Some(group), ..self.bucket(&self.name, defaults, self.format.clone_ref(py))? })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn group_name(&self) -> Option<&[u8]> {
        self.group.as_deref()
    }

    pub(crate) fn format(&self) -> &Format {
        &self.format
    }

    pub(crate) fn origin(&self, key: Bytes) -> Origin {
        Origin { bucket: Arc::clone(&self.name), group: self.group.clone(), key }
    }

    pub(crate) fn native(&self) -> PyResult<&quorate::Bucket> {
        Ok(&self.own()?.bucket)
    }

    pub(crate) fn client_defaults_to_each_quorum(&self) -> PyResult<bool> {
        Ok(self.own()?.client.defaults_to_each_quorum())
    }

    /// The layout. It has no members until a lazy client has connected.
    pub(crate) fn ring(&self) -> PyResult<Arc<Layout>> {
        Ok(self.own()?.client.cached_ring())
    }

    /// Submits a call. An exception means that nothing was sent.
    pub(crate) fn ask<S: Sink + 'static>(
        &self,
        py: Python<'_>,
        request: Request,
        options: &CallOptions,
        token: u64,
        sink: &Arc<S>,
    ) -> PyResult<Ticket> {
        let asked = self.own()?.bucket.call(request, options, token, sink);
        asked.map_err(|cause| error::raised(py, &cause))
    }

    /// Cancels a call.
    pub(crate) fn withdraw(&self, ticket: Ticket) {
        if let Some(own) = self.own.get() {
            own.client.withdraw(ticket);
        }
    }

    /// The result of a call as a Python object or exception.
    pub(crate) fn outcome<'py>(
        &self,
        py: Python<'py>,
        result: Result<Answer, Error>,
        shape: Shape,
    ) -> PyResult<Bound<'py, PyAny>> {
        let answer = result.map_err(|cause| error::raised(py, &cause))?;
        let names = Names { layout: self.ring()?, region: self.own()?.client.region() };
        Conversion { py, names: &names, bucket: self, packer: Packer::default() }.object(answer, shape)
    }

    fn own(&self) -> PyResult<&Own> {
        self.own.get_or_make(|| {
            let client = self.connection.client()?.clone();
            let bucket = self.defaults.apply(client.bucket(&self.name));
            let bucket = self.group.iter().fold(bucket, |bucket, group| {
                self.defaults
                    .expires_at
                    .into_iter()
                    .fold(bucket.group(group.clone()), quorate::Group::expires_at)
                    .into()
            });
            Ok(Own { client, bucket })
        })
    }
}

impl Connection {
    /// Fails early for a client that can't be used in this process.
    fn share(self: &Arc<Self>) -> PyResult<Arc<Self>> {
        if self.builder.is_none() {
            self.client()?;
        }
        Ok(Arc::clone(self))
    }

    fn client(&self) -> PyResult<&Client> {
        self.client.get_or_make(|| {
            let builder = self.builder.clone().ok_or_else(error::forked)?;
            Python::attach(|py| {
                // Deferred until now, because applications configure logging after their imports.
                log::install(py)?;
                builder.lazy().map_err(|cause| error::raised(py, &cause))
            })
        })
    }
}

impl Defaults {
    fn apply(&self, bucket: quorate::Bucket) -> quorate::Bucket {
        let bucket = self.level.into_iter().fold(bucket.replicas(self.r, self.w), argument::at_level);
        let bucket = self.timeout.into_iter().fold(bucket, quorate::Bucket::timeout);
        let bucket = self.traceparent.as_deref().into_iter().fold(bucket, quorate::Bucket::traceparent);
        let bucket = self.session.iter().fold(bucket, quorate::Bucket::session);
        let bucket = self.max_staleness.into_iter().fold(bucket, quorate::Bucket::max_staleness);
        self.ttl.into_iter().fold(bucket, quorate::Bucket::ttl)
    }
}
