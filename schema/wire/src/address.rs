//! Parses node addresses in the forms that users and platforms write, such as `host:port` and `tcp://host:port`. Name
//! resolution is left to the operating system.

use std::net::{Ipv6Addr, SocketAddrV6};

/// A node's default port.
const PORT_DEFAULT: u16 = 7601;

const FORM: &str = "a Quorate address has the form host:port, such as 127.0.0.1:7601";

/// The accepted URL schemes. `quorates` requires TLS, which the caller must enforce.
const OURS: [&str; 3] = ["tcp", "quorate", "quorates"];

/// The `host:port` of an address. Platforms often pass addresses to programs as URLs, such as `tcp://10.0.0.1:7601`. A
/// URL with another scheme belongs to another server and would be looked up as a host name; the error says so, but does
/// not repeat the rest of the URL, which may contain a password.
pub fn bare_address(text: &str) -> Result<&str, String> {
    let text = text.trim();
    let rest = match text.split_once("://") {
        Some((scheme, rest)) if OURS.iter().any(|ours| ours.eq_ignore_ascii_case(scheme)) => rest,
        Some((scheme, _)) if scheme.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'+') => {
            return Err(format!("{scheme}:// is not a Quorate scheme; {FORM}"));
        }
        // Don't quote the input: the text before `://` may contain a token.
        Some(_) => return Err(FORM.to_owned()),
        None => text,
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    // The system does not resolve an IPv6 zone name inside brackets.
    if rest.contains('%') && rest.parse::<SocketAddrV6>().is_err() && !is_ipv6_with_port(rest) {
        return Err(
            "an IPv6 zone must be a numeric interface index, as shown by `ip link`; for example, [fe80::1%2]:7601"
                .into(),
        );
    }
    let is_foreign = |character: char| character.is_whitespace() || matches!(character, '/' | '@' | '?' | '#');
    if rest.contains(is_foreign) { Err(format!("{FORM}, with no path, user name or spaces")) } else { Ok(rest) }
}

/// Whether this is an IPv6 address without brackets and a port, as in `::1:7601`, which the system resolves.
fn is_ipv6_with_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let address = host.split_once('%').map_or(host, |(address, _zone)| address);
    address.parse::<Ipv6Addr>().is_ok() && port.parse::<u16>().is_ok()
}

/// Parses a client's endpoint. Like [`bare_address`], but the port is optional.
pub fn endpoint(text: &str) -> Result<String, String> {
    let text = bare_address(text)?;
    if is_ipv6_with_port(text) {
        return Ok(text.to_owned());
    }
    if text.parse::<Ipv6Addr>().is_ok() {
        return Ok(format!("[{text}]:{PORT_DEFAULT}"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.ends_with(':') && (!host.contains(':') || host.ends_with(']')) => {
            (host, port.parse().ok())
        }
        _ => (text, Some(PORT_DEFAULT)),
    };
    match port {
        Some(port @ 1..) if !host.is_empty() => Ok(format!("{host}:{port}")),
        _ => Err(FORM.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::{bare_address, endpoint};

    #[test]
    fn endpoints_may_leave_out_the_port() {
        for (written, meant) in [
            ("node1", "node1:7601"),
            (" 10.0.0.1:99 ", "10.0.0.1:99"),
            ("[::1]:7602", "[::1]:7602"),
            ("[::1]", "[::1]:7601"),
            ("::1", "[::1]:7601"),
            ("::1:7602", "::1:7602"),
            ("fe80::1%eth0:7602", "fe80::1%eth0:7602"),
            ("tcp://10.0.0.1", "10.0.0.1:7601"),
        ] {
            assert_eq!(endpoint(written).as_deref(), Ok(meant), "{written}");
        }
        for wrong in ["", ":7601", "a b:1", "host:port", "host:0", "host:70000", "redis://host:6379"] {
            assert!(endpoint(wrong).unwrap_err().contains("host:port"), "{wrong}");
        }
    }

    #[test]
    fn urls_of_our_own_are_addresses() {
        for same in
            ["10.0.0.1:7601", " 10.0.0.1:7601 ", "10.0.0.1:7601/", "tcp://10.0.0.1:7601", "TCP://10.0.0.1:7601/"]
        {
            assert_eq!(bare_address(same), Ok("10.0.0.1:7601"), "{same}");
        }
        assert_eq!(bare_address("[::1]:7601"), Ok("[::1]:7601"));
    }

    #[test]
    fn a_zone_has_a_number() {
        assert_eq!(bare_address("[fe80::1%2]:7601"), Ok("[fe80::1%2]:7601"));
        for wrong in ["[fe80::1%eth0]:7601", "fe80::1%2", "fe80::1%eth0"] {
            assert!(bare_address(wrong).unwrap_err().contains("`ip link`"), "{wrong}");
        }
    }

    #[test]
    fn addresses_of_other_servers_are_no_names_of_hosts() {
        let said = bare_address("redis://:hunter2@cache:6379/0").unwrap_err();
        assert!(said.contains("redis://") && said.contains("host:port") && !said.contains("hunter2"), "{said}");
        for wrong in ["http://localhost:7601", "tcp://a:1/path", "user@host:1", "a b:1"] {
            assert!(bare_address(wrong).is_err(), "{wrong}");
        }
    }
}
