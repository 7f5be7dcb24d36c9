//! Tests for connection URLs in `--endpoints` and `QUORATE_URL`.

use quorate_tests::{
    cluster::Cluster,
    command::{Ran, quorate, run_with},
};

fn run(variables: &[(&str, &str)], arguments: &[&str]) -> Ran {
    let mut command = quorate(arguments);
    command.envs(variables.iter().copied());
    run_with(command, b"")
}

#[test]
fn a_url_ranks_below_flags_and_above_other_variables() {
    let cluster = Cluster::found(&["--set", "cluster.secret=0123456789abcdef"]);
    let (added, address) = (cluster.run(&["auth", "add", "root", "--operator"]).expect(0), cluster.endpoints());
    let url = format!(" Quorate://{}@{address},127.0.0.1:1/carts?level=ALL&timeout=1m ", added.text().trim());
    let others = [("QUORATE_ENDPOINTS", "127.0.0.1:1"), ("QUORATE_TOKEN", "wrong"), ("QUORATE_TOKEN_FILE", "/nowhere")];
    let variables = [&others[..], &[("QUORATE_URL", &*url)]].concat();
    run(&variables, &["kv", "put", "ann", "milk"]).expect(0);
    run(&variables, &["kv", "put", "bob", "tea", "--bucket", "other"]).expect(0);
    assert_eq!(
        run(&others, &["kv", "get", "ann", "--bucket", "carts", "--endpoints", &url]).expect(0).text().trim(),
        "milk"
    );
    assert_eq!(run(&variables, &["kv", "dump"]).expect(0).text().lines().count(), 2, "a dump still has all buckets");
    run(&variables, &["kv", "get", "ann", "--token-file", "/dev/null"]).expect(8);
    // The token is not sent to a node that the URL does not name.
    run(&[("QUORATE_URL", &url)], &["kv", "get", "ann", "--endpoints", &address, "--timeout", "1m"]).expect(8);
    run(&[("QUORATE_URL", ""), ("QUORATE_ENDPOINTS", &url)], &["kv", "get", "ann"]).expect(0);
}

#[test]
fn errors_and_help_never_show_the_token() {
    for (url, code) in
        [("quorate://HIDDEN@a?levle=one", 2), ("quorate:/HIDDEN@a", 2), ("quorate://HIDDEN@127.0.0.1:1", 6)]
    {
        for ran in [
            run(&[], &["status", "--endpoints", url]).expect(code),
            run(&[("QUORATE_URL", url)], &["status"]).expect(code),
            run(&[("QUORATE_ENDPOINTS", url)], &["dev", "--kill", "n1"]).expect(code),
            run(&[("QUORATE_URL", url)], &["status", "--help"]).expect(0),
            run(&[("QUORATE_ENDPOINTS", url)], &["dev", "--help"]).expect(0),
        ] {
            assert!(!ran.text().contains("HIDDEN") && !ran.err.contains("HIDDEN"), "{ran:?}");
        }
    }
}
