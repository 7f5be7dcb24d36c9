//! Tests for parsing connection URLs, in common and unusual forms, and for keeping secrets out of the error messages.

use std::time::Duration;

use dynamo::operation::Consistency;

use super::Url;
use crate::{Client, credentials::TokenSource};

const TOKEN: &str = "shop.Zm9vYmFyLXNlY3JldF9zZWNyZXQtc2VjcmV0LXNlY3J";

fn parse(text: &str) -> Url {
    Url::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn a_url_has_a_token_hosts_a_bucket_and_parameters() {
    let url = parse(
        "quorates://a%2Fb%40@n1,n2:7602,[::1],[fe80::1%252]:9/my%2Dbucket?level=atomic&timeout=1m30s&zone=eu+1%20a\
         &tls_ca=/etc/a@b/ca%26.crt&connect_timeout=500ms&insecure=true",
    );
    let expected = Url {
        endpoints: ["n1:7601", "n2:7602", "[::1]:7601", "[fe80::1%2]:9"].map(String::from).into(),
        requires_tls: true,
        bucket: Some("my-bucket".into()),
        level: Some(Consistency::ATOMIC),
        timeout: Some(Duration::from_secs(90)),
        connect_timeout: Some(Duration::from_millis(500)),
        zone: Some("eu+1 a".into()),
        tls_ca: Some("/etc/a@b/ca&.crt".into()),
        insecure: Some(true),
        token: Some(TokenSource::Text("a/b@".into())),
        ..Url::default()
    };
    assert_eq!(url, expected);
}

#[test]
fn case_whitespace_and_empty_parts_change_nothing() {
    let plain = parse("quorate://a:7601,b:7601/carts?level=quorum&attempt_timeout=2s");
    for same in [
        " QUORATE://a, b/carts/?LEVEL=Quorum&attempt-timeout=2000MS\n",
        "quorate://@a,b,/carts?&level=quorum&zone=&attempt_timeout=2%20seconds&",
    ] {
        assert_eq!(parse(same), plain, "{same}");
    }
}

#[test]
fn lists_of_addresses_are_accepted_with_and_without_schemes() {
    for list in ["a,b:2", "quorate://a,b:2", "quorate://a/,b:2/", "quorate://a,tcp://b:2", "a:7601/, ,b:2,"] {
        assert_eq!(parse(list), Url { endpoints: vec!["a:7601".into(), "b:2".into()], ..Url::default() }, "{list}");
    }
    assert!(parse("a,QUORATES://b").requires_tls);
    assert_eq!(parse("quorate://[fe80::1%25]:1").endpoints, ["[fe80::1%25]:1"]);
}

#[test]
fn a_wrong_url_is_refused_with_the_reason_and_without_the_token() {
    for (wrong, reason) in [
        ("quorate://TOKEN@a?levle=one", "unknown parameter `levle`"),
        ("quorate://a?token=TOKEN", "unknown parameter `token`"),
        ("quorate://a?TOKEN=1", "unknown parameter;"),
        ("quorate://a?TOKEN", "no ="),
        ("quorate://a?level=TOKEN", "level: expected"),
        ("quorate://a?timeout=TOKEN", "timeout: expected"),
        ("quorate://TOKEN@a?timeout=500", "with a unit"),
        ("quorate://TOKEN@a?timeout=0s", "positive"),
        ("quorate://TOKEN@a?timeout=999999999999999999999999d", "timeout: expected"),
        ("quorate://TOKEN@a?zone=a&zone=b", "more than once"),
        ("quorate://TOKEN@a?token_file=f", "only one"),
        ("quorate://TOKEN@a/b/c", "bucket name"),
        ("quorate://TOKEN@a/%ff", "UTF-8"),
        ("quorate://TOKEN@", "no host"),
        ("quorate://TOKEN@a:port", "host:port"),
        ("quorate://a:TOKEN", "host:port"),
        ("quorate://user:TOKEN@a", "not a user name"),
        ("quorate://TOKEN/x@a", "percent-encoded"),
        ("quorate://TOKEN#x@a", "percent-encoded"),
        ("quorate://TOKEN?x@a", "percent-encoded"),
        ("quorate://TOKEN@a,quorate://TOKEN@b", "host:port"),
        ("quorate:/TOKEN@a", "host:port"),
        ("TOKEN@quorate://a", "host:port"),
        ("TOKEN@a:1", "host:port"),
        ("redis://TOKEN@a", "redis:// is not"),
    ] {
        let text = wrong.replace("TOKEN", TOKEN);
        for builder in [Client::builder().url(&text), Client::builder().endpoints(&text)] {
            let shown = format!("{builder:?}");
            let error = builder.lazy().expect_err(wrong);
            assert!(error.code() == "invalid_request" && error.message().contains(reason), "{wrong}: {error}");
            let shown = format!("{shown} {error} {error:?}").to_lowercase();
            assert!(!shown.contains(&TOKEN[5..15].to_lowercase()), "{wrong}: {shown}");
        }
    }
}

#[test]
fn debug_output_hides_the_token() {
    let builder = Client::builder().url(&format!("quorate://{TOKEN}@a")).token(TOKEN);
    let shown = format!("{builder:?} {:?} {:?}", builder.clone().into_config(), builder.clone().lazy());
    assert!(shown.contains("a:7601") && !shown.contains(TOKEN), "{shown}");
}

#[test]
fn explicit_settings_win_in_any_order() {
    let url = "quorate://from-url@a/carts?timeout=5s&zone=z&level=one";
    let explicit =
        |builder: crate::Builder| builder.timeout(Duration::from_secs(2)).token("own").endpoints("b").atomic();
    for builder in [explicit(Client::builder().url(url)), explicit(Client::builder()).url(url)] {
        let config = builder.into_config().unwrap();
        assert_eq!((config.timeout, config.level), (Duration::from_secs(2), Consistency::ATOMIC));
        assert_eq!(config.credentials.token().unwrap(), "own");
        assert_eq!(config.endpoints, ["b:7601"]);
        assert_eq!((config.zone.as_deref(), &*config.bucket), (Some("z"), "carts"));
    }
}

#[test]
fn tls_stays_required_when_other_endpoints_are_given() {
    let error = Client::builder().url("quorates://a").endpoints("b").lazy().unwrap_err();
    assert!(error.message().starts_with("tls_ca"), "{error}");
}

#[test]
fn the_url_variable_comes_first_and_empty_variables_are_unset() {
    let read = |variables: &[(&str, &str)]| {
        let lookup = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned());
        Url::from_variables(lookup).map(|(url, others)| url.or(others))
    };
    let both = [("QUORATE_URL", "quorate://own@a"), ("QUORATE_ENDPOINTS", "b"), ("QUORATE_TOKEN", "other")];
    assert_eq!(read(&both).unwrap(), parse("quorate://own@a"));
    let older = [("QUORATE_URL", " "), ("QUORATE_ENDPOINTS", "b"), ("QUORATE_TOKEN", "t"), ("QUORATE_TLS_CA", "ca")];
    assert_eq!(read(&older).unwrap(), parse("quorate://t@b?tls_ca=ca"));
    assert_eq!(read(&[]).unwrap(), parse("127.0.0.1:7601"));
    assert!(read(&[("QUORATE_URL", "quorate://")]).unwrap_err().message().starts_with("QUORATE_URL"));
}
