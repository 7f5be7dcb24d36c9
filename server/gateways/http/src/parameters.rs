//! Parses the URL of a request: the key in its path, and its query parameters. Unknown parameters are rejected, because
//! a misspelled one would otherwise be silently ignored.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use axum::http::{HeaderMap, HeaderName, Uri};
use bytes::Bytes;
use dynamo::{
    ident::{KEY_BYTES_MAX, is_bucket_name},
    layout::{Level, REPLICAS_MAX},
    operation::{Address, Consistency, Failure},
    segment::Segment,
};
use percent_encoding::percent_decode_str;

use super::problem::Problem;
use admin::{
    client::{Context, UserSession, parse_context},
    fields::context_text,
    format,
};

pub(super) const CONTEXT: HeaderName = HeaderName::from_static("quorate-context");

/// The header with a session token, which gives read-your-writes consistency. An empty value starts a session.
pub(super) const SESSION: HeaderName = HeaderName::from_static("quorate-session");

/// The header that identifies an update, so that it is applied only once however often it is retried.
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The trace that a request belongs to (W3C Trace Context).
pub(super) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The query parameters of a request. Each route accepts a subset.
#[derive(Clone, Debug, Default)]
pub(super) struct Parameters {
    pub(super) consistency: Consistency,
    pub(super) timeout: Option<Duration>,
    pub(super) ttl: Option<Duration>,
    pub(super) expires_at: Option<SystemTime>,
    pub(super) renew: Option<Duration>,
    pub(super) window: Option<Duration>,
    pub(super) top: Option<usize>,
    pub(super) by: Option<i64>,
    pub(super) minimum: Option<i64>,
    pub(super) maximum: Option<i64>,
    pub(super) never: bool,
    /// From the header, on the routes that support it.
    pub(super) idempotency_key: Option<dynamo::ident::idempotency::IdempotencyKey>,
    pub(super) confirm: Option<String>,
    pub(super) is_sibling: bool,
    pub(super) prefix: Bytes,
    /// The values of an index's first fields. Only this parameter may be repeated.
    pub(super) equal: Vec<String>,
    pub(super) start: Option<Bytes>,
    pub(super) end: Option<Bytes>,
    pub(super) reverse: bool,
    pub(super) values: bool,
    pub(super) groups: bool,
    pub(super) keep_last: Option<u64>,
    pub(super) member: Option<String>,
    pub(super) limit: Option<usize>,
    pub(super) after: Option<String>,
    pub(super) since: Option<String>,
    pub(super) resync: bool,
    pub(super) existing: Option<bool>,
    pub(super) follow: bool,
    pub(super) segment: Segment,
    pub(super) traceparent: Option<String>,
    /// The session of the user who makes the request.
    pub(super) user: Option<UserSession>,
}

/// The parameters of reads.
pub(super) const READ: &[&str] = &["level", "r", "n", "timeout", "renew"];

/// The parameters of writes.
pub(super) const WRITE: &[&str] = &["level", "w", "n", "timeout", "ttl", "expires_at", "as_sibling"];

impl Parameters {
    /// Reads the parameters of a request; `known` are those of its route.
    pub(super) fn of(uri: &Uri, known: &[&str]) -> Result<Self, Problem> {
        let (mut read, mut values) = (Self::default(), BTreeMap::new());
        for pair in uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = &*text(name)?;
            let Some(name) = known.iter().find(|known| **known == name) else {
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                return Err(Problem::invalid(format!(
                    "{name}: no such parameter (supported here: {known}); nothing was done"
                )));
            };
            if *name != "equal" && values.insert(name, value).is_some_and(|earlier| earlier != value) {
                return Err(Problem::invalid(format!("{name}: given twice with different values; nothing was done")));
            }
            read.set(name, value).map_err(|why| Problem::invalid(format!("{name}: {why}; nothing was done")))?;
        }
        Ok(read)
    }

    /// For operations that always use a majority of the owners, and would ignore any other level.
    pub(super) fn at_majority(self) -> Result<Self, Problem> {
        if self.consistency.is_atomic() || self.consistency.level.is_some_and(|level| level != Level::Quorum) {
            return Err(Problem::invalid("level: this request supports only quorum and each_quorum; nothing was done"));
        }
        Ok(self)
    }

    /// Adds the request's `traceparent` header, if it has one.
    #[must_use]
    pub(super) fn traced(mut self, headers: &HeaderMap) -> Self {
        self.traceparent = headers.get(TRACEPARENT).and_then(|given| given.to_str().ok()).map(str::to_owned);
        self
    }

    /// Adds the session of the user who makes the request, if there is one.
    #[must_use]
    pub(super) fn for_user(self, user: Option<&UserSession>) -> Self {
        Self { user: user.cloned(), ..self }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        // Forms write a space as a plus sign.
        let bytes = decode(&value.replace('+', " "));
        let text = std::str::from_utf8(&bytes).map_err(|_| "the value is not valid text")?;
        let time = |text: &str| format::parse_duration(text).map(Some);
        let integer = || text.trim().parse::<i64>().map(Some).map_err(|_| "expected a 64-bit integer");
        match name {
            "level" if text.trim().eq_ignore_ascii_case("atomic") => self.consistency.set_atomic(),
            "level" if text.trim().replace('-', "_").eq_ignore_ascii_case("each_quorum") => {
                self.consistency.set_each_quorum()
            }
            "level" => self.consistency.level = Some(level(text)?),
            "r" => self.consistency.set_r(replicas(text)?),
            "w" => self.consistency.set_w(replicas(text)?),
            "n" => self.consistency.n = replicas(text)?,
            "timeout" => self.timeout = time(text)?,
            "ttl" => self.ttl = Some(format::parse_ttl(text)?),
            // Here a plus sign is more likely that of an offset.
            "expires_at" => {
                let unchanged = String::from_utf8_lossy(&decode(value)).into_owned();
                self.expires_at = Some(format::parse_time(&unchanged).or_else(|_| format::parse_time(text))?);
            }
            "renew" => self.renew = Some(format::parse_ttl(text)?),
            "window" => self.window = time(text)?,
            "top" => self.top = Some(text.trim().parse().map_err(|_| "expected a number of fields")?),
            "by" => self.by = integer()?,
            "minimum" => self.minimum = integer()?,
            "maximum" => self.maximum = integer()?,
            "never" => self.never = truth(text)?,
            "confirm" => self.confirm = Some(text.to_owned()),
            "as_sibling" => self.is_sibling = truth(text)?,
            "prefix" => self.prefix = bytes,
            "equal" => self.equal.push(text.to_owned()),
            "start" => self.start = Some(bytes),
            "end" => self.end = Some(bytes),
            "reverse" => self.reverse = truth(text)?,
            "values" => self.values = truth(text)?,
            "groups" => self.groups = truth(text)?,
            "keep_last" => self.keep_last = Some(text.trim().parse().map_err(|_| "expected a number of items")?),
            "member" if text.is_empty() => return Err("must not be empty".to_owned()),
            "member" => self.member = Some(text.to_owned()),
            "limit" => {
                self.limit = Some(text.parse().ok().filter(|limit| *limit > 0).ok_or("expected a positive integer")?)
            }
            "after" => self.after = Some(text.to_owned()),
            "resync" => self.resync = truth(text)?,
            "existing" => self.existing = Some(truth(text)?),
            "follow" => self.follow = truth(text)?,
            "segment" => self.segment = text.parse::<Segment>().map_err(|error| error.to_string())?,
            "since" => self.since = Some(text.to_owned()),
            _ => return Err("not supported by this node".to_owned()),
        }
        Ok(())
    }
}

/// The session of the user for whom a request is made.
pub(super) fn user_session(headers: &HeaderMap) -> Result<Option<UserSession>, Problem> {
    let Some(token) = headers.get(SESSION) else { return Ok(None) };
    UserSession::from_token(token.to_str().unwrap_or("?")).map(Some).map_err(|error| Problem::of(&error))
}

pub(super) fn level(text: &str) -> Result<Level, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "one" => Ok(Level::One),
        "available" => Ok(Level::Available),
        "quorum" => Ok(Level::Quorum),
        "all" => Ok(Level::All),
        _ => Err("expected one, available, quorum, atomic, each_quorum or all".to_owned()),
    }
}

fn replicas(text: &str) -> Result<u8, String> {
    let count = text.trim().parse().ok().filter(|count| (1..=REPLICAS_MAX).contains(count));
    count.ok_or_else(|| format!("expected 1 to {REPLICAS_MAX}"))
}

fn truth(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "" | "true" | "1" | "yes" => Ok(true),
        "false" | "0" | "no" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// A path below `/v1/buckets/BUCKET/` or `/v1/buckets/BUCKET/groups/GROUP/`, still percent-encoded. What a bucket has there, a group has, too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope<'p> {
    bucket: &'p str,
    group: Option<&'p str>,
    /// What follows, such as `changes` or `keys/KEY`.
    pub(super) rest: &'p str,
}

impl<'p> Scope<'p> {
    pub(super) fn of(path: &'p str) -> Option<Self> {
        let (bucket, rest) = path.strip_prefix("/v1/buckets/")?.split_once('/')?;
        Some(match rest.strip_prefix("groups/").and_then(|rest| rest.split_once('/')) {
            Some((group, rest)) => Self { bucket, group: Some(group), rest },
            None => Self { bucket, group: None, rest },
        })
    }

    /// Like `of`, for a request that was already routed by its path. Fails if the path is not under a bucket.
    pub(super) fn routed(uri: &'p Uri) -> Result<Self, Problem> {
        Self::of(uri.path()).ok_or_else(|| Problem::invalid("expected a path below /v1/buckets/BUCKET"))
    }

    pub(super) fn bucket(&self) -> Result<String, Problem> {
        bucket_of(self.bucket)
    }

    pub(super) fn group(&self) -> Option<Bytes> {
        self.group.map(decode)
    }

    /// The key in a path that continues with `collection`, such as `keys/`. It may have any bytes, percent-encoded, and slashes as they are.
    pub(super) fn key_in(&self, collection: &str) -> Result<KeyPath, Problem> {
        let expected = || Problem::invalid(format!("expected the path /v1/buckets/BUCKET/{collection}KEY"));
        let key = decode(self.rest.strip_prefix(collection).ok_or_else(expected)?);
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            let message =
                format!("a key must be 1 to {KEY_BYTES_MAX} bytes long; this one has {}; nothing was done", key.len());
            return Err(if key.is_empty() { Problem::invalid(message) } else { Problem::new("too_large", message) });
        }
        let bucket = self.bucket()?;
        let address = Address::named(&bucket, self.group().as_deref(), key);
        address.check().map_err(Failure::from)?;
        Ok(KeyPath { bucket, address })
    }
}

/// A key, or an item of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyPath {
    /// The bucket whose properties and rights apply.
    pub(super) bucket: String,
    pub(super) address: Address,
}

/// The bucket in a part of a path.
pub(super) fn bucket_of(part: &str) -> Result<String, Problem> {
    let name = text(part)?;
    let is_name = is_bucket_name(name.as_bytes());
    is_name.then_some(name).ok_or_else(|| {
        Problem::invalid("a bucket name must be 1 to 64 characters from A-Z a-z 0-9 . _ -; nothing was done")
    })
}

fn decode(part: &str) -> Bytes {
    percent_decode_str(part).collect::<Vec<u8>>().into()
}

pub(super) fn text(part: &str) -> Result<String, Problem> {
    let text = String::from_utf8(percent_decode_str(part).collect());
    text.map_err(|_| Problem::invalid("the URL has a percent-encoded part that is not valid UTF-8; nothing was done"))
}

/// The context of a read that the caller sends back.
pub(super) fn context(headers: &HeaderMap) -> Result<Option<Context>, Problem> {
    let Some(shown) = headers.get(CONTEXT) else { return Ok(None) };
    parse_context(context_text(shown.to_str().unwrap_or("?"))).map(Some).map_err(|_| {
        Problem::invalid(
            "Quorate-Context: invalid context; nothing was done. Send the context returned by a read of this key",
        )
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::http::Uri;

    use super::{KeyPath, Level, Parameters, READ, WRITE};

    fn key_path(uri: &Uri) -> Result<KeyPath, super::Problem> {
        super::Scope::routed(uri)?.key_in("keys/")
    }

    #[test]
    fn keys_have_any_bytes_and_slashes() {
        let key =
            |path: &str| key_path(&path.parse().unwrap()).map(|path| (path.bucket, path.address.key.to_vec())).ok();
        let found = |bucket: &str, key: &[u8]| Some((bucket.to_owned(), key.to_vec()));
        assert_eq!(key("/v1/buckets/carts/keys/ann"), found("carts", b"ann"));
        assert_eq!(key("/v1/buckets/carts/keys/a/b%2Fc%20+%ff"), found("carts", b"a/b/c +\xff"));
        assert_eq!(key("/v1/buckets/c/keys/x/keys/y"), found("c", b"x/keys/y"));
        assert_eq!(key("/v1/buckets/c/keys/groups/g/keys/k"), found("c", b"groups/g/keys/k"));
        assert_eq!(key("/v1/buckets/c/groups/keys/keys/a/b"), found("c", b"keys\0a/b"));
        assert_eq!(key("/v1/buckets/c/groups/a%2Fb/keys/k"), found("c", b"a/b\0k"));
        for wrong in ["/v1/buckets/c/groups//keys/k", "/v1/buckets/c/groups/a%00b/keys/k", "/v1/buckets/c+/keys/g%00k"]
        {
            assert_eq!(key(wrong), None, "{wrong}");
        }
        for wrong in ["/v1/buckets/a%20b/keys/k", "/v1/buckets/a/keys/", "/v1/buckets/%ff/keys/k"] {
            assert_eq!(key(wrong), None, "{wrong}");
        }
        assert_eq!(key(&format!("/v1/buckets/a/keys/{}", "k".repeat(1_025))), None);
    }

    #[test]
    fn parameters_have_units_and_are_never_ignored() {
        let read = |query: &str, known| Parameters::of(&format!("/x?{query}").parse::<Uri>().unwrap(), known);
        let written = read("level=QUORUM&w=2&ttl=1h30m&timeout=500ms&as_sibling", WRITE).unwrap();
        assert_eq!((written.consistency.level, u8::from(written.consistency.w)), (Some(Level::Quorum), 2));
        assert_eq!(
            (written.ttl, written.timeout),
            (Some(Duration::from_secs(5_400)), Some(Duration::from_millis(500)))
        );
        assert!(written.is_sibling);
        for wrong in ["levle=all", "level=most", "r=0", "r=9", "timeout=soon", "ttl=1h", "level"] {
            assert!(read(wrong, READ).is_err(), "{wrong}");
        }
    }
}
