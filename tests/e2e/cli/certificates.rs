//! Tests for TLS certificates created with `openssl`, and for a node whose certificate expires.

use std::{fs, path::Path, process::Command};

use quorate_tests::{
    command::{Ran, run},
    node::Node,
    ports::free_port,
    wait_until,
};

/// Shell functions: `ca KEY_OPTIONS` makes a CA, `issue X509_OPTIONS` a certificate for the key in n1.key.
const OPENSSL: &str = r#"
p256="ec -pkeyopt ec_paramgen_curve:P-256"
echo subjectAltName=IP:127.0.0.1 > host
ca() { openssl req -x509 -newkey "$@" -nodes -keyout ca.key -out ca.crt -subj /CN=ca; }
issue() { openssl req -new -key n1.key -subj /CN=n1 | openssl x509 -req -CA ca.crt -CAkey ca.key -out n1.crt "$@"; }
ca $p256
openssl ecparam -name prime256v1 -genkey -out n1.key
issue -extfile host
"#;

/// Runs `config check` for one of two nodes, after a script has modified initially valid files.
fn check_after(script: &str) -> Ran {
    let folder = tempfile::tempdir().unwrap();
    let made = Command::new("sh").arg("-ec").arg(format!("{OPENSSL}{script}")).current_dir(folder.path()).output();
    let made = made.unwrap();
    assert!(made.status.success(), "{script}: {made:?}");
    let file = folder.path().join("n1.toml");
    let configuration = r#"
name = "n1"
listen = "127.0.0.1:7601"
data = "data"
cluster.secret = "0123456789abcdef0123456789abcdef"
cluster.replicas = 2
cluster.members = [{ name = "n1", address = "127.0.0.1:7601" }, { name = "n2", address = "127.0.0.1:7602" }]
tls.ca = "ca.crt"
tls.certificate = "n1.crt"
tls.key = "n1.key"
"#;
    fs::write(&file, configuration).unwrap();
    run(&["config", "check", file.to_str().unwrap()])
}

#[test]
fn config_check_accepts_the_usual_formats_of_keys_and_certificates() {
    for script in [
        "openssl genrsa -traditional -out n1.key 2048; issue -extfile host",
        "openssl genpkey -algorithm ed25519 -out n1.key; issue -extfile host",
        "cat ca.crt n1.key n1.crt | sed 's/$/\\r/' > all; cp all n1.crt; cp all n1.key",
    ] {
        let checked = check_after(script).expect(0);
        // By default, `openssl` makes certificates for 30 days.
        assert!(checked.err.contains("the CA \"ca\" expires in"), "{script}: {checked:?}");
    }
}

#[test]
fn config_check_explains_certificates_that_do_not_work() {
    for (script, words) in [
        ("cp ca.crt n1.crt; cp ca.key n1.key", "CA:TRUE"),
        ("issue", "subjectAltName"),
        ("ca ec -pkeyopt ec_paramgen_curve:P-521; issue -extfile host", "unsupported algorithm"),
        ("openssl ecparam -name secp521r1 -genkey -out n1.key; issue -extfile host", "key is not supported"),
        ("cp ca.key n1.key", "does not match the certificate"),
        ("echo extendedKeyUsage=serverAuth >> host; issue -extfile host", "clientAuth"),
        ("echo subjectAltName=DNS:other > host; issue -extfile host", "not valid for 127.0.0.1"),
        ("openssl req -new -key n1.key -subj /CN=n1 -out n1.crt", "signing request"),
    ] {
        let checked = check_after(script).expect(2);
        assert!(checked.err.contains(words), "{script}: {checked:?}");
    }
}

fn certs(folder: &Path, arguments: &[&str]) {
    run(&[&["certs"], arguments, &["--dir", folder.to_str().unwrap()]].concat()).expect(0);
}

#[test]
fn a_node_is_not_ready_while_its_certificate_is_expired() {
    let folder = tempfile::tempdir().unwrap();
    certs(folder.path(), &["create-ca", "--valid", "2d"]);
    certs(folder.path(), &["create-node", "n0", "127.0.0.1", "--valid", "1ms"]);
    let http = format!("127.0.0.1:{}", free_port());
    let files = [("tls.ca", "ca.crt"), ("tls.certificate", "n0.crt"), ("tls.key", "n0.key")];
    let mut settings = files.map(|(key, file)| format!("{key}={}", folder.path().join(file).display())).to_vec();
    settings.extend([format!("http.listen={http}"), "http.leave_ms=0".to_owned()]);
    let mut node = Node::new(folder.path(), "n0");
    node.start(&settings.iter().flat_map(|setting| ["--set", setting.as_str()]).collect::<Vec<_>>());
    // Like the probes of most load balancers, this does not verify the certificate.
    let get = |path: &str| {
        let options = ["--silent", "--insecure", "--noproxy", "*", "--write-out", " %{http_code}"];
        let output = Command::new("curl").args(options).arg(format!("https://{http}{path}")).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    node.wait_for_log("certificate has expired");
    wait_until("the node says why it is not ready", || {
        let answer = get("/health/ready");
        answer.ends_with(" 503") && answer.contains("certificate")
    });

    certs(folder.path(), &["create-node", "n0", "127.0.0.1", "--renew"]);
    wait_until("the node is ready", || get("/health/ready").ends_with(" 200"));
    let metrics = get("/metrics");
    for name in ["quorate_certificate_left_seconds ", "quorate_ca_left_seconds "] {
        let seconds: f64 = metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap();
        assert!(seconds > 86_400.0 && seconds <= 2.0 * 86_400.0, "{name}{seconds}");
    }
}
