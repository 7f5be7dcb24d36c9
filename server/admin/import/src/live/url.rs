//! Parses a Redis URL, including the parameters that common clients add to it.

use std::{fmt::Display, io, path::PathBuf};

use percent_encoding::percent_decode_str;

const SCHEMES: [&str; 5] = ["redis://", "rediss://", "valkey://", "valkeys://", "unix://"];

const DEFAULT_PORT: u16 = 6379;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Url {
    /// The host, or the path of a Unix socket.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) is_unix: bool,
    pub(super) database: Option<i64>,
    pub(super) username: Option<String>,
    pub password: Option<String>,
    pub is_tls: bool,
    /// Whether to accept any certificate.
    pub is_insecure: bool,
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The names of the parameters that have no effect.
    pub ignored: Vec<String>,
}

pub fn is_url(text: &str) -> bool {
    SCHEMES.iter().any(|scheme| text.to_ascii_lowercase().starts_with(scheme))
}

impl Url {
    /// Parses a URL. Errors never quote it, because it may contain a password.
    pub fn parse(text: &str) -> io::Result<Self> {
        let malformed = |reason: &dyn Display| io::Error::other(format!("the URL is malformed: {reason}"));
        let parts = url::Url::parse(&with_host(text)).map_err(|error| malformed(&error))?;
        let decoded =
            |part| Some(percent_decode_str(part).decode_utf8_lossy().into_owned()).filter(|it| !it.is_empty());
        let is_unix = parts.scheme() == "unix";
        let (host, path) = match is_unix {
            true => (parts.path(), ""),
            false => (parts.host_str().unwrap_or_default().trim_matches(['[', ']']), parts.path().trim_matches('/')),
        };
        let database = decoded(path).map(|number| number.parse()).transpose();
        let mut url = Self {
            host: decoded(host).unwrap_or_default(),
            port: parts.port().unwrap_or(DEFAULT_PORT),
            is_unix,
            database: database.map_err(|_| malformed(&"its path must be the number of a database"))?,
            username: decoded(parts.username()),
            password: parts.password().and_then(decoded),
            is_tls: matches!(parts.scheme(), "rediss" | "valkeys"),
            is_insecure: parts.fragment() == Some("insecure"),
            ..Self::default()
        };
        // Templates leave blank parameters for variables that are not set.
        for (name, value) in parts.query_pairs().filter(|(_, value)| !value.is_empty()) {
            let wrong = |expected: &str| io::Error::other(format!("the URL's parameter `{name}` must be {expected}"));
            match name.to_ascii_lowercase().as_str() {
                "db" | "database" => {
                    let number = value.trim().parse().map_err(|_| wrong("a number"))?;
                    if *url.database.get_or_insert(number) != number {
                        return Err(wrong("the same database as in its path"));
                    }
                }
                // `false` does not downgrade rediss://.
                "ssl" | "tls" => url.is_tls |= switch(&value).ok_or_else(|| wrong("true or false"))?,
                "ssl_cert_reqs" => url.is_insecure |= ["none", "cert_none"].contains(&&*value.to_ascii_lowercase()),
                "ssl_ca_certs" => url.ca = Some(value.as_ref().into()),
                "ssl_certfile" => url.certificate = Some(value.as_ref().into()),
                "ssl_keyfile" => url.key = Some(value.as_ref().into()),
                "username" => _ = url.username.get_or_insert_with(|| value.into_owned()),
                "password" => _ = url.password.get_or_insert_with(|| value.into_owned()),
                // The data is the same in both versions.
                "protocol" => {}
                _ => url.ignored.push(name.into_owned()),
            }
        }
        // redis-py refuses these too. The password must not go out in plaintext.
        if !url.is_tls && (url.ca.is_some() || url.certificate.is_some()) {
            return Err(io::Error::other("the URL names certificates, so it must begin with rediss://"));
        }
        Ok(url)
    }
}

/// redis-py lets a URL have a user or a port without a host, as in `unix://ann@/run/redis`. The `url` crate does not.
fn with_host(text: &str) -> String {
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let (user, rest) = rest.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let host = if rest.is_empty() || rest.starts_with([':', '/', '?', '#']) { "localhost" } else { "" };
    format!("{scheme}://{user}{host}{rest}")
}

fn switch(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Url;

    #[test]
    fn parameters_mean_the_same_as_the_parts_of_a_url() {
        let expected = Url::parse("rediss://ann:s%40cret@[::1]:6380/3#insecure").unwrap();
        assert!(expected.is_tls && expected.is_insecure && expected.password.as_deref() == Some("s@cret"));
        for text in [
            "redis://[::1]:6380?db=3&ssl=True&ssl_cert_reqs=CERT_NONE&username=ann&password=s%40cret",
            "VALKEYS://ann:s%40cret@[::1]:6380/3?DB=3&ssl=false&ssl_cert_reqs=none&protocol=3",
        ] {
            assert_eq!(Url::parse(text).unwrap(), expected, "{text}");
        }
        assert_eq!(Url::parse("redis://host?socket_timeout=5").unwrap().ignored, ["socket_timeout"]);
    }

    #[test]
    fn blank_parts_are_left_out() {
        let expected = Url::parse("redis://localhost:6379").unwrap();
        for text in [
            "redis://",
            "redis:///",
            "redis://:@:6379",
            "redis://:@localhost/?db=&username=&password=&ssl=&ssl_ca_certs=",
        ] {
            assert_eq!(Url::parse(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn an_ambiguous_url_is_refused_without_its_password() {
        for rest in ["/1?db=2", "?db=one", "?ssl=maybe", "/x", ":port", "?ssl_ca_certs=ca.crt"] {
            let error = Url::parse(&format!("redis://:hunter2@host{rest}")).unwrap_err();
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
