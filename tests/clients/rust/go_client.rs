//! The Go client in `tests/clients/go`, which was written from the schema alone: its own tests on a real cluster, of
//! which they kill one node, and a comparison of its generated code with the compiler's output. Without Go, the summary
//! says so.

use std::{
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use quorate_tests::{cluster::Cluster, languages, repository, skip};

#[test]
#[ignore = "long"]
fn a_client_in_go_written_against_the_schema_alone_works_with_a_real_cluster() {
    let Some(go) = languages::go("the client in Go", &folder()) else { return };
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

#[test]
#[ignore = "long"]
fn the_code_of_the_client_in_go_is_what_the_compiler_generates() {
    let has_compiler =
        Command::new("capnp").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    if !has_compiler {
        skip("generated Go code not compared: no capnp on this machine");
        return;
    }
    if languages::go("generated Go code", &folder()).is_none() {
        return;
    }
    let fresh = tempfile::tempdir().expect("a temporary folder");
    let output = Command::new(folder().join("generate")).arg(fresh.path()).output().expect("the script starts");
    assert!(output.status.success(), "tests/clients/go/generate failed:\n{}", shown(&output));
    for package in ["admin", "common", "kv", "node", "peer"] {
        let name = format!("{package}/{package}.capnp.go");
        let made = std::fs::read_to_string(fresh.path().join(&name)).expect("the script makes it");
        let checked_in = repository::read(Path::new("tests/clients/go/schema").join(&name));
        assert!(made == checked_in, "{name} is out of date: run tests/clients/go/generate");
    }
}

fn folder() -> PathBuf {
    repository::root().join("tests/clients/go")
}

fn shown(output: &Output) -> String {
    format!("{}\n{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
