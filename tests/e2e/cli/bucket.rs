//! `quorate bucket` as a person uses it.

use std::{process::Command, thread};

use quorate_tests::{cluster::Cluster, command::run_with, skip, wait_until};

#[test]
fn a_bucket_is_emptied_only_after_its_name_was_typed_at_a_terminal() {
    if Command::new("script").args(["-qec", "true", "/dev/null"]).output().is_ok_and(|output| output.status.success()) {
        let cluster = Cluster::start(1);
        cluster.run(&["kv", "put", "--bucket", "carts", "k", "v"]).expect(0);
        let empty = cluster.command(&["bucket", "empty", "carts"]);
        let words = [empty.get_program()].into_iter().chain(empty.get_args());
        let line: Vec<String> = words.map(|word| format!("'{}'", word.to_string_lossy())).collect();
        let typed = |answer: &str| {
            let mut terminal = Command::new("script");
            terminal.args(["-qec", &line.join(" "), "/dev/null"]);
            terminal.envs(empty.get_envs().filter_map(|(name, value)| Some((name, value?))));
            run_with(terminal, answer.as_bytes()).expect(0).text().to_owned()
        };
        let piped = run_with(cluster.command(&["bucket", "empty", "carts"]), b"carts\n").expect(0);
        assert!(piped.text().contains("nothing was deleted") && !piped.text().contains("type its name"));
        let refused = typed("y\n");
        assert!(refused.contains("type its name") && refused.contains("nothing was deleted"), "{refused}");
        assert!(typed("carts\n").contains("1 keys of carts are deleted"));
        cluster.run(&["kv", "get", "--bucket", "carts", "k"]).expect(3);
    } else {
        skip("the question before a bucket is emptied: no `script` on this machine");
    }
}

#[test]
fn properties_change_one_by_one_and_a_strong_bucket_stays_strong() {
    let cluster = Cluster::start(3);
    let set = |options: &[&str]| cluster.run(&[&["bucket", "set", "carts"], options].concat());
    let is_described = |level: &str, rule: &str| {
        let bucket = cluster.run(&["bucket", "describe", "carts", "--output", "json"]).expect(0).json();
        bucket["level"] == level && bucket["conflict_rule"] == rule
    };
    assert!(set(&["--level", "all"]).expect(0).text().contains("carts"));
    wait_until("it has the level", || is_described("all", "siblings"));
    assert!(set(&["--level", "ALL"]).expect(0).text().contains("already"));
    set(&["--conflict-rule", "last-writer-wins"]).expect(0);
    wait_until("it has both", || is_described("all", "lww"));
    set(&["--conflict-rule", "strong", "--level", "one"]).expect(2);
    thread::scope(|scope| {
        scope.spawn(|| wait_until("it is decided", || set(&["--level", "one"]).code == 0));
        wait_until("it is decided", || set(&["--conflict-rule", "siblings"]).code == 0);
    });
    wait_until("neither has undone the other", || is_described("one", "siblings"));
    assert!(set(&["--conflict-rule", "strong"]).expect(2).err.contains("--yes"));
    set(&["--conflict-rule", "strong", "--yes"]).expect(0);
    wait_until("it is strong", || is_described("quorum", "strong"));
    assert!(set(&["--conflict-rule", "siblings"]).expect(8).err.contains("stays so"));
}

#[test]
fn a_bucket_that_can_not_be_created_keeps_no_limits() {
    let cluster = Cluster::start(1);
    cluster.run(&["bucket", "create", "carts", "--stored", "1MB", "-w", "7"]).expect(8);
    let bucket = cluster.run(&["bucket", "describe", "carts", "--output", "json"]).expect(0).json();
    assert_eq!(bucket["limits"]["stored_bytes"], 0);
}
