//! Runs the tests of the Go client in `tests/clients/go`, which was written from the Cap'n Proto schema alone. This
//! generates its bindings and starts a real cluster, in which the Go tests kill one node. If Go or `capnp` is missing,
//! the test summary reports a skip.

use std::{
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use quorate_tests::{cluster::Cluster, languages, repository, skip};

#[test]
#[ignore = "long"]
fn a_client_in_go_written_against_the_schema_alone_works_with_a_real_cluster() {
    let Some(go) = languages::go("the client in Go", &folder()) else { return };
    if Command::new("capnp").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_err() {
        skip("the client in Go: no capnp on this machine");
        return;
    }
    let generated = Command::new(folder().join("generate")).output().expect("the script starts");
    assert!(generated.status.success(), "tests/clients/go/generate failed:\n{}", shown(&generated));
    let cluster = Cluster::start(3);
    let victim = cluster.process_id(2).expect("the node runs");
    let output = go()
        .args(["test", "-count=1", "-v", "./..."])
        .env("QUORATE_ENDPOINTS", cluster.endpoints())
        .env("QUORATE_KILL", victim.to_string())
        .output()
        .expect("go runs");
    let text = shown(&output);
    assert!(output.status.success(), "go test failed:\n{text}");
    assert!(
        text.contains("--- PASS: TestReadsAndWritesGoOnWhenANodeIsKilled"),
        "the test with a kill did not run:\n{text}"
    );
    assert!(!text.contains("--- SKIP"), "a test was left out:\n{text}");
}

fn folder() -> PathBuf {
    repository::root().join("tests/clients/go")
}

fn shown(output: &Output) -> String {
    format!("{}\n{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
