//! Tests for the `quorate bucket` commands: creating buckets, changing their properties, and confirming deletions.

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
        let typed = |answer: &str, code| {
            let mut terminal = Command::new("script");
            terminal.args(["-qec", &line.join(" "), "/dev/null"]);
            terminal.envs(empty.get_envs().filter_map(|(name, value)| Some((name, value?))));
            run_with(terminal, answer.as_bytes()).expect(code).text().to_owned()
        };
        let piped = run_with(cluster.command(&["bucket", "empty", "carts"]), b"carts\n").expect(2);
        assert!(piped.text().contains("nothing was deleted") && !piped.text().contains("type its name"));
        let refused = typed("y\n", 2);
        assert!(refused.contains("type its name") && refused.contains("nothing was deleted"), "{refused}");
        assert!(typed("carts\n", 0).contains("deleted 1 keys from carts"));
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
    assert!(set(&["--conflict-rule", "siblings"]).expect(8).err.contains("cannot be changed"));
}

#[test]
fn a_bucket_that_can_not_be_created_keeps_no_limits() {
    let cluster = Cluster::start(1);
    cluster.run(&["bucket", "create", "carts", "--stored", "1MB", "-w", "7"]).expect(8);
    let bucket = cluster.run(&["bucket", "describe", "carts", "--output", "json"]).expect(0).json();
    assert_eq!(bucket["limits"]["stored_bytes"], 0);
}

#[test]
fn a_strong_bucket_is_reported_only_when_every_node_has_it() {
    let mut cluster = Cluster::start(3);
    cluster.run(&["bucket", "create", "first", "--conflict-rule", "strong"]).expect(0);
    cluster.kill(2);
    cluster.run(&["bucket", "create", "carts", "--conflict-rule", "lww"]).expect(0);
    cluster.run(&["bucket", "drop", "first", "--yes"]).expect(0);
    let is_unconfirmed = |arguments: &[&str]| cluster.run(arguments).expect(7).err.contains("n3 has not confirmed");
    assert!(is_unconfirmed(&["bucket", "create", "names", "--conflict-rule", "strong"]));
    let check = ["bucket", "set", "names", "--conflict-rule", "strong"];
    assert!(is_unconfirmed(&check));
    cluster.run(&["ring", "stage", "bucket", "seats", "--conflict-rule", "strong"]).expect(0);
    let plan = cluster.run(&["ring", "plan"]).expect(0);
    let line = plan.text().lines().find_map(|line| line.split_once("quorate ring commit ")).expect("it is printed").1;
    let commit: Vec<&str> = ["ring", "commit"].into_iter().chain(line.split_whitespace().take(4)).collect();
    assert!(is_unconfirmed(&commit) && is_unconfirmed(&commit));

    cluster.restart(2);
    wait_until("every node confirms it", || cluster.run(&check).code == 0);
}

#[test]
fn commands_that_scan_say_when_keys_may_be_missing() {
    let mut cluster = Cluster::start(4);
    cluster.kill(2);
    assert_eq!(cluster.run(&["bucket", "list"]).expect(0).err, "");
    cluster.kill(3);
    cluster.run(&["kv", "scan", "--fail-fast"]).expect(6);
    for command in [&["empty", "default", "--yes"][..], &["drop", "default"], &["drop", "default", "--yes"]] {
        let refused = cluster.run(&[&["bucket"], command, &["--fail-fast"]].concat()).expect(6).err;
        assert!(refused.contains("nothing was deleted") && refused.contains("n3, n4 are unreachable"), "{refused}");
    }
    cluster.run(&["kv", "scan", "--level", "available"]).expect(0);
    assert!(cluster.run(&["bucket", "list"]).expect(0).err.contains("keys may be missing"));
}

#[test]
fn storage_options_are_set_shown_and_dropped() {
    let cluster = Cluster::start(1);
    let run = |command: &str| cluster.run(&command.split(' ').collect::<Vec<_>>());
    let options = || {
        let bucket = cluster.ask(&["bucket", "describe", "pages"]);
        format!("{} {} {}", bucket["limits"]["stored_bytes"], bucket["when_full"], bucket["compression"])
    };
    assert!(run("bucket create pages --conflict-rule strong --when-full evict").err.contains("needs a quota"));
    run("bucket create pages --conflict-rule strong --when-full evict --max-bytes 2MB").expect(0);
    assert!(
        run("bucket limit pages --operations 1000 --stored 0").expect(0).err.contains("bucket set pages --max-bytes")
    );
    assert_eq!(options(), r#"2000000 "evict" "none""#);
    run("bucket limit pages --stored 3MB").expect(0);
    assert!(run("bucket set pages --max-bytes 4MB --compression zstd").expect(0).err.contains("operator's quota"));
    assert_eq!(options(), r#"3000000 "evict" "zstd""#);
    assert!(String::from_utf8_lossy(&run("bucket list").expect(0).out).contains("evict, zstd"));
    run("bucket drop pages --yes").expect(0);
    run("bucket ensure pages --max-bytes 1MB").expect(0);
    assert_eq!(options(), r#"1000000 "reject" "none""#);

    run("bucket create logs --level all --when-full evict --stored 1MB").expect(0);
    assert_eq!(cluster.ask(&["bucket", "limit", "logs", "--stored", "2MB"])["limits"]["stored_bytes"], 2_000_000);
}
