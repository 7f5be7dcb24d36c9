//! Tests for `quorate dev`: its demo runs, a data directory persists when requested, and no process or temporary folder
//! is left behind.

use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::{Command, Stdio},
};

use quorate_tests::{
    command::{quorate, run, run_with, signal},
    wait_until,
};
use rustix::process::Signal;

use crate::cli::{local::Dev, local::endings, local::nodes_in};

#[test]
fn the_demonstration_runs_and_leaves_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = quorate(&["dev", "--exit-after-demo"]);
    command.env("TMPDIR", folder.path());
    let ran = run_with(command, b"").expect(0);
    for part in [
        "get greeting = hello",
        "bread",
        "milk",
        "get cart = bread + milk",
        "33.3 %",
        "quorate kv put",
        "quorate::Client",
    ] {
        assert!(ran.text().contains(part), "{part} is missing in:\n{}", ran.text());
    }
    assert!(nodes_in(folder.path()).is_empty());
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "the temporary folder is still there");
}

#[test]
fn more_nodes_are_possible_and_keep_their_directory() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("kept");
    let ran = run(&["dev", "--nodes", "5", "--exit-after-demo", "--dir", directory.to_str().unwrap()]).expect(0);
    assert_eq!(ran.text().lines().filter(|line| line.starts_with('n') && line.contains('%')).count(), 5);
    assert!(directory.join("n5").is_dir());
    assert!(nodes_in(&directory).is_empty());
}

#[test]
fn the_data_of_a_directory_is_there_in_the_next_run() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("cluster");
    let dev = Dev::start_in(&directory, 3);
    assert_eq!(dev.nodes().len(), 3);
    dev.run(&["kv", "put", "key", "kept"]).expect(0);
    dev.stop();

    let dev = Dev::start_in(&directory, 3);
    assert_eq!(dev.run(&["kv", "get", "key"]).expect(0).out, b"kept");
    drop(dev);
    let ran = run(&["dev", "--nodes", "4", "--exit-after-demo", "--dir", directory.to_str().unwrap()]).expect(2);
    assert!(ran.err.contains("3 nodes"));
}

#[test]
fn with_tls_only_those_who_trust_the_authority_get_through() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("cluster");
    let dev = Dev::start_with(&directory, 1, &["--tls"]);
    let configuration: toml::Table = fs::read_to_string(directory.join("n1.toml")).unwrap().parse().unwrap();
    let authority = directory.join(configuration["tls"]["ca"].as_str().unwrap());
    let with_tls = |arguments: &[&str]| {
        let mut command = dev.command(arguments);
        command.env("QUORATE_TLS_CA", &authority);
        run_with(command, b"")
    };
    with_tls(&["kv", "put", "key", "value"]).expect(0);
    assert_eq!(with_tls(&["kv", "get", "key"]).expect(0).out, b"value");
    let plain = dev.run(&["kv", "get", "key"]).expect(8);
    assert!(plain.err.contains("TLS"), "{plain:?}");
}

#[test]
fn no_node_is_started_for_a_user_whom_the_cluster_refuses() {
    let dev = Dev::start(1);
    dev.run(&["auth", "add", "root", "--operator"]).expect(0);
    let refused = dev.run(&["dev", "--add"]).expect(8);
    assert!(refused.err.contains("nothing was done"), "{refused:?}");
    assert_eq!(dev.nodes().len(), 1);
}

#[test]
fn nodes_end_when_the_command_is_killed() {
    let mut dev = Dev::start(3);
    assert_eq!(dev.nodes().len(), 3);
    dev.process.kill().unwrap();
    dev.process.wait().unwrap();
    wait_until("the nodes have ended", || dev.nodes().is_empty());
}

#[test]
fn a_node_that_dies_ends_the_command_with_its_last_words() {
    let mut dev = Dev::start(2);
    signal(dev.nodes()[0], Signal::KILL);
    assert_eq!(dev.process.wait().unwrap().code(), Some(1));
    let said = fs::read_to_string(dev.directory.with_extension("err")).unwrap();
    assert!(said.contains("exited (signal: 9") && said.contains(".log"), "{said}");
    wait_until("the other node has ended", || dev.nodes().is_empty());
}

#[test]
fn nodes_are_added_killed_started_and_replaced_from_another_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("cluster");
    let dev = Dev::start_in(&directory, 3);
    dev.run(&["kv", "put", "key", "kept", "--level", "all"]).expect(0);

    let added = dev.run(&["dev", "--add"]).expect(0);
    assert!(added.text().contains("n4 joins") && added.text().contains("epoch 2 is decided"), "{}", added.text());
    assert_eq!(dev.nodes().len(), 4);

    let before = dev.nodes();
    let killed = dev.run(&["dev", "--kill", "n2"]).expect(0);
    let process: u32 =
        killed.text().split("process ").nth(1).and_then(|rest| rest.split(')').next()).unwrap().parse().unwrap();
    assert!(before.contains(&process) && !dev.nodes().contains(&process), "{}", killed.text());
    assert!(killed.text().contains("dev --start n2") && killed.text().contains("dev --add --replace n2"));
    assert_eq!(dev.run(&["kv", "get", "key", "--level", "quorum"]).expect(0).out, b"kept");
    assert!(dev.run(&["dev", "--kill", "n2"]).expect(8).err.contains("n2 is not running"));
    dev.run(&["dev", "--kill", "n9"]).expect(8);

    dev.run(&["dev", "--start", "n2"]).expect(0);
    assert!(dev.run(&["dev", "--start", "n2"]).expect(8).err.contains("n2 is already running"));
    wait_until("all owners answer", || dev.run(&["kv", "get", "key", "--level", "all"]).code == 0);
    dev.run(&["dev", "--kill", "n2"]).expect(0);
    // The directory names the cluster as well as an address does.
    let replaced = run(&["dev", "--add", "--replace", "n2", "--dir", directory.to_str().unwrap()]).expect(0);
    assert!(replaced.text().contains("n5 replaces n2"), "{}", replaced.text());
    assert_eq!(dev.run(&["kv", "get", "key", "--level", "all"]).expect(0).out, b"kept");
    dev.run(&["status"]).expect(0);

    dev.stop();
    // What was added belongs to the cluster from now on.
    let dev = Dev::start_in(&directory, 5);
    assert_eq!(dev.run(&["kv", "get", "key", "--level", "all"]).expect(0).out, b"kept");
}

#[test]
fn what_does_not_run_can_not_be_played_with() {
    let ran = run(&["dev", "--kill", "n1", "--endpoints", "127.0.0.1:1"]).expect(6);
    assert!(ran.err.contains("no quorate dev started by this user has a node at 127.0.0.1:1"));
    let folder = tempfile::tempdir().unwrap();
    run(&["dev", "--add", "--dir", folder.path().to_str().unwrap()]).expect(2);
    run(&["dev", "--add", "--nodes", "4"]).expect(2);
    run(&["dev", "--replace", "n1"]).expect(2);
}

#[test]
fn a_copy_of_a_cluster_is_one_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let (original, copy) = (folder.path().join("original"), folder.path().join("copy"));
    // Other clusters of these tests come and go at the usual ports, and a copy wants the port of its original.
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
    let put = |directory: &Path, value: &str, options: &[&str]| {
        let dev = Dev::start_with(directory, 1, options);
        dev.run(&["kv", "put", "key", value]).expect(0);
        dev.stop();
    };
    put(&original, "original", &["--port", &port]);
    assert!(Command::new("cp").arg("-r").args([&original, &copy]).status().unwrap().success());
    put(&copy, "copy", &[]);
    // Earlier versions wrote the whole path into the file.
    let file = fs::read_to_string(copy.join("n1.toml")).unwrap();
    let whole = format!("data = {:?}", original.canonicalize().unwrap().join("n1"));
    assert!(file.contains("data = \"n1\""), "{file}");
    fs::write(copy.join("n1.toml"), file.replace("data = \"n1\"", &whole)).unwrap();
    put(&copy, "copy again", &[]);
    assert_eq!(Dev::start_in(&original, 1).run(&["kv", "get", "key"]).expect(0).out, b"original");
    assert_eq!(Dev::start_in(&copy, 1).run(&["kv", "get", "key"]).expect(0).out, b"copy again");
}

/// The first port of a range of free ports of the given length. They lie between those of other tests and the ephemeral
/// ones, which any connection could take. Each process begins its search elsewhere.
fn free_ports_in_a_row(count: u16) -> u16 {
    let rows = (32_000..32_768 - count).step_by(count.into());
    let (length, is_free) = (rows.len(), |port| TcpListener::bind(("127.0.0.1", port)).is_ok());
    let mut rows = rows.cycle().skip(std::process::id() as usize % length).take(length);
    rows.find(|first| (*first..first + count).all(is_free)).expect("some ports are free")
}

#[test]
fn a_copy_beside_its_original_gets_ports_of_its_own_and_keeps_them() {
    let folder = tempfile::tempdir().unwrap();
    let (original, copy) = (folder.path().join("original"), folder.path().join("copy"));
    // Other clusters of these tests come and go at the usual ports, and could have the original's when it starts again.
    let dev = Dev::start_with(&original, 3, &["--port", &free_ports_in_a_row(3).to_string()]);
    dev.run(&["kv", "put", "key", "original", "--level", "all"]).expect(0);
    dev.stop();
    assert!(Command::new("cp").arg("-r").args([&original, &copy]).status().unwrap().success());

    let first = Dev::start_in(&original, 3);
    let refused = run(&["dev", "--dir", original.to_str().unwrap()]).expect(1);
    assert!(refused.err.contains("already running"), "{refused:?}");
    let second = Dev::start_in(&copy, 3);
    let said = fs::read_to_string(copy.with_extension("err")).unwrap();
    assert!(said.contains("it now uses ports"), "{said}");
    assert!(second.endpoints.split(',').all(|address| !first.endpoints.contains(address)), "{}", second.endpoints);
    assert_eq!(second.run(&["kv", "get", "key", "--level", "all"]).expect(0).out, b"original");
    second.run(&["kv", "put", "key", "copy", "--level", "all"]).expect(0);
    // Clients learn the addresses of all nodes from the ring.
    let ring = second.run(&["ring", "show", "--output", "json"]).expect(0).json();
    let addresses: Vec<&str> =
        ring["nodes"].as_array().unwrap().iter().map(|node| node["addresses"][0].as_str().unwrap()).collect();
    assert_eq!(addresses.join(","), second.endpoints);
    assert_eq!(first.run(&["kv", "get", "key", "--level", "all"]).expect(0).out, b"original");
    first.run(&["status"]).expect(0);
    second.run(&["status"]).expect(0);

    let endpoints = second.endpoints.clone();
    second.stop();
    first.stop();
    let again = Dev::start_in(&copy, 3);
    // Its ports are among the usual ones, so the cluster of another test may have taken them. Its original's are free.
    let said = fs::read_to_string(copy.with_extension("err")).unwrap();
    assert!(again.endpoints == endpoints || said.contains("are in use"), "{} after {endpoints}", again.endpoints);
    assert_eq!(again.run(&["kv", "get", "key", "--level", "all"]).expect(0).out, b"copy");
    // The ring can still be changed.
    again.run(&["dev", "--add"]).expect(0);
}

#[test]
fn a_cluster_may_begin_at_a_port_of_ones_choice() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let ran = run(&["dev", "--nodes", "1", "--exit-after-demo", "--port", &port]).expect(1);
    assert!(ran.err.contains(&format!("port {port}")), "{ran:?}");
    drop(taken);
    let ran = run(&["dev", "--nodes", "1", "--exit-after-demo", "--port", &port]).expect(0);
    assert!(ran.err.contains(&format!("n1 is serving on 127.0.0.1:{port}")), "{ran:?}");
}

#[test]
fn a_signal_during_the_demonstration_ends_the_cluster() {
    for end in endings() {
        let folder = tempfile::tempdir().unwrap();
        let said = folder.path().join("said");
        let mut command = quorate(&["dev", "--dir"]);
        command.arg(folder.path().join("cluster")).stdin(Stdio::null()).stdout(Stdio::null());
        let mut process = command.stderr(fs::File::create(&said).unwrap()).spawn().unwrap();
        wait_until("the last node serves", || fs::read_to_string(&said).unwrap().contains("n3 is serving"));
        signal(process.id(), end);
        wait_until("the command has ended", || process.try_wait().unwrap().is_some());
        assert!(nodes_in(&folder.path().join("cluster")).is_empty());
    }
}

#[test]
fn nodes_can_be_added_after_the_program_was_built_anew() {
    let folder = tempfile::tempdir().unwrap();
    let (program, directory) = (folder.path().join("quorate"), folder.path().join("cluster"));
    let built = quorate_tests::command::binary();
    let install = || fs::hard_link(&built, &program).or_else(|_| fs::copy(&built, &program).map(drop)).unwrap();
    install();
    let said = folder.path().join("said");
    let mut command = Command::new(&program);
    command.args(["dev", "--nodes", "1", "--dir"]).arg(&directory).stdin(Stdio::null()).stdout(Stdio::null());
    let mut process = command.stderr(fs::File::create(&said).unwrap()).spawn().unwrap();
    wait_until("the cluster serves", || fs::read_to_string(&said).unwrap().contains("serving until"));
    fs::remove_file(&program).unwrap();
    install();
    let ran = run(&["dev", "--add", "--dir", directory.to_str().unwrap()]);
    signal(process.id(), Signal::TERM);
    assert_eq!(process.wait().unwrap().code(), Some(0));
    assert!(ran.expect(0).text().contains("n2 joins"));
}
