//! Parses a Redis URL, including the parameters that common clients add to it.

use std::{io, path::PathBuf};

use redis::{ConnectionAddr, IntoConnectionInfo};

const SCHEMES: [&str; 4] = ["redis://", "rediss://", "valkey://", "valkeys://"];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Url {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: i64,
    pub(super) names_database: bool,
    pub(super) username: Option<String>,
    pub password: Option<String>,
    pub is_tls: bool,
    /// Whether to accept any certificate.
    pub is_insecure: bool,
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The names of the parameters that have no effect.
    pub(super) ignored: Vec<String>,
}

pub fn is_url(text: &str) -> bool {
    SCHEMES.iter().any(|scheme| text.to_ascii_lowercase().starts_with(scheme))
}

impl Url {
    /// Parses a URL. Errors never quote it, because it may contain a password.
    pub fn parse(text: &str) -> io::Result<Self> {
        let parts = redis::parse_redis_url(text).ok_or_else(|| io::Error::other("the URL is malformed"))?;
        // This crate handles TLS itself, so the `redis` crate parses a plain `redis://` URL without the query.
        let mut plain = parts.clone();
        plain.set_query(None);
        plain.set_scheme("redis").map_err(|()| io::Error::other("the URL is malformed"))?;
        let info = plain.into_connection_info().map_err(io::Error::other)?;
        let (ConnectionAddr::Tcp(host, port), settings) = (info.addr(), info.redis_settings()) else {
            return Err(io::Error::other("the URL has no host"));
        };
        let mut url = Self {
            host: host.clone(),
            port: *port,
            database: settings.db(),
            names_database: !parts.path().trim_matches('/').is_empty(),
            username: settings.username().map(Into::into),
            password: settings.password().map(Into::into),
            is_tls: matches!(parts.scheme(), "rediss" | "valkeys"),
            is_insecure: parts.fragment() == Some("insecure"),
            ..Self::default()
        };
        for (name, value) in parts.query_pairs() {
            let wrong = |expected: &str| io::Error::other(format!("the URL's parameter `{name}` must be {expected}"));
            match name.to_ascii_lowercase().as_str() {
                "db" | "database" => {
                    let number = value.trim().parse().map_err(|_| wrong("a number"))?;
                    if url.names_database && number != url.database {
                        return Err(wrong("the same database as in its path"));
                    }
                    (url.database, url.names_database) = (number, true);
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
        let is_moot = |name: &String| !url.is_tls && name.eq_ignore_ascii_case("ssl_cert_reqs");
        let moot: Vec<String> = parts.query_pairs().map(|(name, _)| name.into_owned()).filter(is_moot).collect();
        url.ignored.extend(moot);
        Ok(url)
    }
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
    fn an_ambiguous_url_is_refused_without_its_password() {
        for rest in ["/1?db=2", "?db=one", "?ssl=maybe", "/x", ":port", "?ssl_ca_certs=ca.crt"] {
            let error = Url::parse(&format!("redis://:hunter2@host{rest}")).unwrap_err();
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
