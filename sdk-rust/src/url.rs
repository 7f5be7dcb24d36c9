//! Parses connection URLs: `quorate://[TOKEN@]HOST[:PORT],…[/BUCKET][?NAME=VALUE&…]`, or `quorates://` for TLS. A plain
//! list of addresses is accepted as a URL without settings.
//!
//! General URL libraries do not accept several hosts. No error here quotes the input, because any part of a malformed
//! URL may be its token.

#[cfg(test)]
mod tests;

use std::{path::PathBuf, time::Duration};

use dynamo::{ident::is_bucket_name, layout::Level, operation::Consistency};
use percent_encoding::percent_decode_str;

use crate::{Error, credentials::TokenSource};

const SCHEME: &str = "quorate://";
const TLS_SCHEME: &str = "quorates://";

const FORM: &str = "the form is quorate://[TOKEN@]HOST:PORT,HOST:PORT[/BUCKET][?NAME=VALUE&NAME=VALUE], with reserved \
                    characters percent-encoded";

const PARAMETERS: &str = "level, timeout, attempt_timeout, connect_timeout, idle_timeout, zone, max_nodes, \
                          failover, failover_quorum, failover_after, failback_after, \
                          tls_ca, tls_certificate, tls_key, tls_server_name, token_file and insecure";

/// The maximum length of an unknown parameter name that an error quotes. Tokens are longer, and contain a dot.
const NAME_SHOWN_MAX: usize = 24;

/// The default endpoint if the environment names none: the first node of `quorate dev`. The CLI has the same default.
const ENDPOINT_DEFAULT: &str = "127.0.0.1:7601";

/// The settings that a URL can carry. Public only for the `quorate` command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Url {
    /// The seed addresses, each as `host:port`.
    pub endpoints: Vec<String>,
    pub requires_tls: bool,
    pub bucket: Option<String>,
    pub level: Option<Consistency>,
    pub timeout: Option<Duration>,
    pub attempt_timeout: Option<Duration>,
    pub connect_timeout: Option<Duration>,
    pub zone: Option<String>,
    pub idle_timeout: Option<Duration>,
    pub max_nodes: Option<usize>,
    /// The endpoints of each other region.
    pub failover: Vec<Vec<String>>,
    pub failover_quorum: Option<bool>,
    pub failover_after: Option<Duration>,
    pub failback_after: Option<Duration>,
    pub tls_ca: Option<PathBuf>,
    pub tls_certificate: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub tls_server_name: Option<String>,
    pub insecure: Option<bool>,
    pub(crate) token: Option<TokenSource>,
}

impl Url {
    /// Parses a URL or a comma-separated list of addresses.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let rest = without_scheme(text, SCHEME).or_else(|| without_scheme(text, TLS_SCHEME));
        // In a list, every address may have a scheme and a slash of its own.
        let is_list = |rest: &&str| rest.split('?').take(1).any(|hosts| hosts.contains("://") || hosts.contains("/,"));
        let (parsed, what) = match rest.filter(|rest| !is_list(rest)) {
            Some(rest) => (Self::of_url(rest), "URL"),
            None => (addresses(text).map(|endpoints| Self { endpoints, ..Self::default() }), "endpoints"),
        };
        parsed
            .map(|url| Self { requires_tls: url.requires_tls || names_tls(text), ..url })
            .map_err(|why| Error::invalid(format!("{what}: {why}")))
    }

    /// Whether it has a token or names a token file.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Takes the settings that this one lacks from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            endpoints: if self.endpoints.is_empty() { other.endpoints } else { self.endpoints },
            requires_tls: self.requires_tls || other.requires_tls,
            bucket: self.bucket.or(other.bucket),
            level: self.level.or(other.level),
            timeout: self.timeout.or(other.timeout),
            attempt_timeout: self.attempt_timeout.or(other.attempt_timeout),
            connect_timeout: self.connect_timeout.or(other.connect_timeout),
            zone: self.zone.or(other.zone),
            idle_timeout: self.idle_timeout.or(other.idle_timeout),
            max_nodes: self.max_nodes.or(other.max_nodes),
            failover: if self.failover.is_empty() { other.failover } else { self.failover },
            failover_quorum: self.failover_quorum.or(other.failover_quorum),
            failover_after: self.failover_after.or(other.failover_after),
            failback_after: self.failback_after.or(other.failback_after),
            tls_ca: self.tls_ca.or(other.tls_ca),
            tls_certificate: self.tls_certificate.or(other.tls_certificate),
            tls_key: self.tls_key.or(other.tls_key),
            tls_server_name: self.tls_server_name.or(other.tls_server_name),
            insecure: self.insecure.or(other.insecure),
            token: self.token.or(other.token),
        }
    }

    /// Returns the URL in the environment, and the settings of the other variables.
    pub(crate) fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Result<(Self, Self), Error> {
        let variable = |name: &str| lookup(name).filter(|value| !value.trim().is_empty());
        let named = ["QUORATE_URL", "QUORATE_ENDPOINTS"].into_iter().find_map(|name| Some((name, variable(name)?)));
        let url = match named {
            Some((name, text)) => Self::parse(&text).map_err(|error| error.in_context(name))?,
            None => Self::parse(ENDPOINT_DEFAULT)?,
        };
        let path = |name| variable(name).map(PathBuf::from);
        let token_file = path("QUORATE_TOKEN_FILE").map(TokenSource::File);
        let others = Self {
            tls_ca: path("QUORATE_TLS_CA"),
            tls_certificate: path("QUORATE_TLS_CERTIFICATE"),
            tls_key: path("QUORATE_TLS_KEY"),
            tls_server_name: variable("QUORATE_TLS_SERVER_NAME"),
            token: token_file.or_else(|| variable("QUORATE_TOKEN").map(TokenSource::Text)),
            ..Self::default()
        };
        Ok((url, others))
    }

    /// Parses the part after the scheme.
    fn of_url(rest: &str) -> Result<Self, String> {
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (token, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        if rest.contains('#') || query.contains('#') || path.contains('@') {
            return Err(FORM.to_owned());
        }
        if token.contains(':') {
            return Err(format!("it takes a token, not a user name and a password; {FORM}"));
        }
        let mut url = Self {
            endpoints: addresses(&with_plain_zones(hosts))?,
            bucket: decoded(path.strip_suffix('/').unwrap_or(path))?,
            token: decoded(token)?.map(TokenSource::Text),
            ..Self::default()
        };
        if url.endpoints.is_empty() {
            return Err(format!("it has no host; {FORM}"));
        }
        if url.bucket.as_ref().is_some_and(|name| !is_bucket_name(name.as_bytes())) {
            return Err("the path must be a bucket name, 1 to 64 characters from A-Z a-z 0-9 . _ -".to_owned());
        }
        for parameter in query.split('&').filter(|parameter| !parameter.trim().is_empty()) {
            let (name, value) = parameter.split_once('=').ok_or_else(|| format!("a parameter has no =; {FORM}"))?;
            url.set(&name.trim().to_ascii_lowercase().replace('-', "_"), decoded(value)?)?;
        }
        Ok(url)
    }

    /// Adds the addresses of one region.
    pub(crate) fn add_failover(&mut self, list: &str) -> Result<(), String> {
        let endpoints = addresses(list).map_err(|why| format!("failover: {why}"))?;
        self.requires_tls |= names_tls(list);
        self.failover.extend(Some(endpoints).filter(|endpoints| !endpoints.is_empty()));
        Ok(())
    }

    /// An empty value, such as an unfilled template produces, sets nothing.
    fn set(&mut self, name: &str, value: Option<String>) -> Result<(), String> {
        let path = |text: String| Ok(PathBuf::from(text));
        let set = match name {
            "level" => set_once(&mut self.level, value.map(level)),
            "timeout" => set_once(&mut self.timeout, value.map(duration)),
            "attempt_timeout" => set_once(&mut self.attempt_timeout, value.map(duration)),
            "connect_timeout" => set_once(&mut self.connect_timeout, value.map(duration)),
            "zone" => set_once(&mut self.zone, value.map(Ok)),
            "idle_timeout" => set_once(&mut self.idle_timeout, value.map(duration)),
            "max_nodes" => set_once(&mut self.max_nodes, value.map(count)),
            "failover" => return value.map_or(Ok(()), |list| self.add_failover(&list)),
            "failover_quorum" => set_once(&mut self.failover_quorum, value.map(flag)),
            "failover_after" => set_once(&mut self.failover_after, value.map(duration)),
            "failback_after" => set_once(&mut self.failback_after, value.map(duration)),
            "tls_ca" => set_once(&mut self.tls_ca, value.map(path)),
            "tls_certificate" => set_once(&mut self.tls_certificate, value.map(path)),
            "tls_key" => set_once(&mut self.tls_key, value.map(path)),
            "tls_server_name" => set_once(&mut self.tls_server_name, value.map(Ok)),
            "insecure" => set_once(&mut self.insecure, value.map(flag)),
            "token_file" if matches!(self.token, Some(TokenSource::Text(_))) && value.is_some() => {
                Err("the URL also has a token; use only one of them")
            }
            "token_file" => set_once(&mut self.token, value.map(|text| path(text).map(TokenSource::File))),
            _ => {
                let is_word = name.len() <= NAME_SHOWN_MAX && name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
                let shown = if is_word { format!(" `{name}`") } else { String::new() };
                return Err(format!("unknown parameter{shown}; the parameters are {PARAMETERS}"));
            }
        };
        set.map_err(|why| format!("{name}: {why}"))
    }
}

fn set_once<T>(setting: &mut Option<T>, value: Option<Result<T, &'static str>>) -> Result<(), &'static str> {
    let Some(value) = value else { return Ok(()) };
    match setting.replace(value?) {
        None => Ok(()),
        Some(_) => Err("given more than once"),
    }
}

fn names_tls(list: &str) -> bool {
    list.split(',').any(|part| without_scheme(part.trim(), TLS_SCHEME).is_some())
}

fn without_scheme<'t>(text: &'t str, scheme: &str) -> Option<&'t str> {
    text.split_at_checked(scheme.len()).filter(|(start, _)| start.eq_ignore_ascii_case(scheme)).map(|(_, rest)| rest)
}

fn addresses(list: &str) -> Result<Vec<String>, String> {
    list.split(',').filter(|address| !address.trim().is_empty()).map(wire::endpoint).collect()
}

/// URLs write the `%` before an IPv6 zone as `%25`. Without a digit after it, that is zone 25 as the system writes it.
fn with_plain_zones(hosts: &str) -> String {
    let plain = |host: &str| match host.split_once("%25") {
        Some((address, zone)) if zone.starts_with(|c: char| c.is_ascii_digit()) => format!("{address}%{zone}"),
        Some(_) | None => host.to_owned(),
    };
    hosts.split(',').map(plain).collect::<Vec<_>>().join(",")
}

/// `None` if it is empty.
fn decoded(text: &str) -> Result<Option<String>, String> {
    let text = percent_decode_str(text.trim()).decode_utf8().map_err(|_| "percent-encoded text must be UTF-8")?;
    Ok(Some(text.into_owned()).filter(|text| !text.is_empty()))
}

fn level(name: String) -> Result<Consistency, &'static str> {
    let level = match name.trim().to_ascii_lowercase().as_str() {
        "one" => Level::One,
        "available" => Level::Available,
        "quorum" => Level::Quorum,
        "atomic" => return Ok(Consistency::ATOMIC),
        "each_quorum" => return Ok(Consistency::EACH_QUORUM),
        "all" => Level::All,
        _ => return Err("expected one, available, quorum, atomic, each_quorum or all"),
    };
    Ok(Consistency { level: Some(level), ..Consistency::default() })
}

/// The unit is required: one URL serves languages that count in seconds and in milliseconds.
fn duration(text: String) -> Result<Duration, &'static str> {
    let seconds = wire::parse_seconds(&text).ok().filter(|_| text.contains(char::is_alphabetic));
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration
        .filter(|duration| !duration.is_zero())
        .ok_or("expected a positive duration with a unit, such as 500ms or 2s")
}

fn count(text: String) -> Result<usize, &'static str> {
    text.trim().parse().ok().filter(|count| *count > 0).ok_or("expected a positive integer")
}

fn flag(text: String) -> Result<bool, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("expected true or false"),
    }
}
