//! Tests for user authentication, and for how the audit log records users.

use quorate_tests::{
    command::{quorate_at, run, run_with},
    node::Node,
};

const SECRET: &str = "cluster.secret=0123456789abcdef";

#[test]
fn a_certificate_does_not_stand_for_a_user_that_was_added_with_a_token() {
    let folder = tempfile::tempdir().unwrap();
    let certs = folder.path().join("certs").display().to_string();
    for arguments in [&["create-ca"][..], &["create-node", "n0", "127.0.0.1"], &["create-client", "root"]] {
        run(&[&["certs"], arguments, &["--dir", &certs]].concat()).expect(0);
    }
    let [ca, certificate, key] = ["ca.crt", "root.crt", "root.key"].map(|name| format!("{certs}/{name}"));
    let settings = [("tls.ca", "ca.crt"), ("tls.certificate", "n0.crt"), ("tls.key", "n0.key")];
    let settings = settings.map(|(key, name)| format!("{key}={certs}/{name}"));
    let mut node = Node::new(folder.path(), "n0");
    let all = settings.iter().map(String::as_str).chain([SECRET]);
    node.start(&all.flat_map(|setting| ["--set", setting]).collect::<Vec<_>>());
    node.wait_until_listening();
    let auth = |arguments: &[&str]| quorate_at(&node.address, &[&["auth"], arguments, &["--tls-ca", &ca]].concat());
    let token = run_with(auth(&["add", "root", "--operator"]), b"").expect(0).text().trim().to_owned();
    let with_token = |arguments: &[&str]| {
        let mut command = auth(arguments);
        command.env("QUORATE_TOKEN", &token);
        run_with(command, b"").expect(0).text().trim().to_owned()
    };
    let with_certificate = || run_with(auth(&["list", "--tls-certificate", &certificate, "--tls-key", &key]), b"");

    assert_eq!(with_token(&["method", "root"]), "token");
    assert!(with_certificate().err.contains("must present a token"));
    node.wait_for_log("audit: refused: a certificate for a token-only user");
    assert_eq!(with_token(&["method", "root", "any"]), "any");
    with_certificate().expect(0);
    assert_eq!(with_token(&["method", "root", "token"]), "token");
    assert_ne!(with_certificate().code, 0);
    with_token(&["add", "ann", "--no-token"]);
    assert_eq!(with_token(&["method", "ann"]), "any");
}

#[test]
fn text_from_users_forges_no_audit_line() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::new(folder.path(), "n0");
    node.start(&["--set", SECRET]);
    node.wait_until_listening();
    let auth = |token: &str, arguments: &[&str]| {
        let mut command = quorate_at(&node.address, &[&["auth"], arguments].concat());
        if !token.is_empty() {
            command.env("QUORATE_TOKEN", token.trim());
        }
        run_with(command, b"")
    };
    let root = auth("", &["add", "root", "--operator"]).expect(0);
    let owner = auth(root.text(), &["add", "shop", "--owner", "shop-*"]).expect(0);
    let forged = "x\n2026-01-01T00:00:00.000000Z  INFO audit: delete user ann from=10.0.0.9:4711\n";
    assert_ne!(auth(owner.text(), &["grant", "shop", "--read", forged]).code, 0);
    node.wait_for_log("audit: refused: administer bucket (invalid name)");
    assert!(!node.log().contains("10.0.0.9"), "{}", node.log());
}
