//! Runs the commands of the guides on ring changes and node recovery, in order, against real processes. The tests fill
//! in only what a reader would: local addresses, data directories, and the hash that the plan printed.

use std::{collections::BTreeMap, fs, path::PathBuf};

use quorate_tests::{
    command::{Ran, ask, quorate},
    node::Node,
    repository, wait_until,
};
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::local::Dev;

const RING_CHANGES: &str = "docs/guides/ring-changes.md";
const NODE_RECOVERY: &str = "docs/guides/node-recovery.md";

/// The last section of `RING_CHANGES`, which uses `quorate dev` instead of the ring that the earlier sections build.
const PRACTICE: &str = "## Practicing on one machine";

/// The arguments of each `quorate` command in the console blocks of a text.
fn commands(text: &str) -> Vec<Vec<String>> {
    let commands: Vec<Vec<String>> = text
        .split("```console\n")
        .skip(1)
        .flat_map(|block| block.split("```").next().unwrap().lines())
        .map(|line| line.strip_prefix("$ quorate ").unwrap_or_else(|| panic!("not a quorate command: {line}")))
        .map(|command| command.split(" #").next().unwrap().split_whitespace().map(str::to_owned).collect())
        .collect();
    assert!(commands.len() >= 3, "only {} commands in:\n{text}", commands.len());
    commands
}

/// Substitutes the plan's hash for HASH. The plan's epoch must match the one in the guide.
fn with_hash(words: &[String], plan: impl FnOnce() -> Value) -> Vec<String> {
    if !words.iter().any(|word| word == "HASH") {
        return words.to_vec();
    }
    let plan = plan();
    let epoch = words.iter().skip_while(|word| *word != "--epoch").nth(1).expect("a commit names an epoch");
    assert_eq!(*epoch, plan["plan"]["epoch"].to_string(), "{words:?}: {plan}");
    let hash = plan["plan"]["hash"].as_str().unwrap();
    words.iter().map(|word| if word == "HASH" { hash.to_owned() } else { word.clone() }).collect()
}

/// Simulated machines, each with an address and a data folder, on which a node can be started.
#[derive(Default)]
struct Machines {
    nodes: BTreeMap<String, Node>,
    addresses: BTreeMap<String, String>,
    folder: Option<TempDir>,
}

impl Machines {
    fn folder(&mut self) -> PathBuf {
        self.folder.get_or_insert_with(|| tempfile::tempdir().unwrap()).path().to_owned()
    }

    /// The local address that stands for an address in the guide.
    fn address(&mut self, shown: &str) -> String {
        let free = || quorate_tests::ports::free_addresses(1)[0].to_string();
        self.addresses.entry(shown.to_owned()).or_insert_with(free).clone()
    }

    fn endpoints(&self) -> String {
        self.nodes.values().map(|node| node.address.as_str()).collect::<Vec<_>>().join(",")
    }

    fn run(&self, words: &[String]) -> Ran {
        ask(&self.endpoints(), &words.iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn plan(&self) -> Value {
        self.run(&["ring", "plan", "--output", "json"].map(str::to_owned)).expect(0).json()
    }

    /// Starts the node that a line of the page starts; one that runs is stopped first, and one that is replaced has lost its disk.
    fn serve(&mut self, words: &[String]) {
        let value = |option: &str| words.iter().skip_while(|word| *word != option).nth(1).cloned();
        let (name, data) = (value("--name").unwrap(), self.folder().join(value("--name").unwrap()));
        let (known, has_data) = (self.nodes.remove(&name).map(|node| node.address.clone()), data.exists());
        if let Some(replaced) = value("--replace") {
            self.nodes.remove(&replaced);
            fs::remove_dir_all(self.folder().join(replaced)).unwrap();
        }
        let local: Vec<String> = words
            .iter()
            .map(|word| match word.as_str() {
                "/var/lib/quorate" => data.display().to_string(),
                addresses if addresses.starts_with("10.") => {
                    addresses.split(',').map(|address| self.address(address)).collect::<Vec<_>>().join(",")
                }
                other => other.to_owned(),
            })
            .collect();
        let mut command = quorate(&local.iter().map(String::as_str).collect::<Vec<_>>());
        command.args(["--set", "workers=1", "--set", "shards=1", "--set", "busy_poll=false"]);
        let mut node = Node::new(&self.folder(), &name);
        node.address = self.address(&value("--listen").unwrap());
        let has_moved = known.is_some_and(|known| known != node.address);
        node.start_by(command);
        node.wait_until_listening();
        self.nodes.insert(name.clone(), node);
        let is_new = (!has_data && value("--join").is_some()) || has_moved;
        if is_new {
            wait_until("the node has staged what it wants", || {
                self.plan()["staged"].to_string().contains(&format!("\"{name} "))
            });
        }
    }
}

#[test]
fn the_page_for_operators_changes_a_ring_from_its_first_node_on() {
    let mut machines = Machines::default();
    let mut is_written = false;
    let page = repository::read(RING_CHANGES);
    let (changes, _) = page.split_once(PRACTICE).unwrap();
    // The recovery guide continues with the same ring.
    for shown in commands(changes).into_iter().chain(commands(&repository::read(NODE_RECOVERY))) {
        eprintln!("{}", shown.join(" "));
        if shown[0] == "serve" {
            machines.serve(&shown);
            continue;
        }
        if !is_written {
            machines.run(&["kv", "put", "greeting", "hello", "--level", "all"].map(str::to_owned)).expect(0);
            is_written = true;
        }
        if shown[0] == "status" {
            // Peers take a moment to notice a restarted node.
            wait_until("every node serves", || machines.run(&shown).code == 0);
            continue;
        }
        let words = with_hash(&shown, || machines.plan());
        machines.run(&words).expect(0);
    }
    let read = machines.run(&["kv", "get", "greeting", "--level", "quorum"].map(str::to_owned)).expect(0);
    assert_eq!(read.out, b"hello");
}

#[test]
fn the_page_for_operators_plays_with_a_cluster_that_runs() {
    let dev = Dev::start(3);
    dev.run(&["kv", "put", "greeting", "hello", "--level", "all"]).expect(0);
    let page = repository::read(RING_CHANGES);
    let (_, practice) = page.split_once(PRACTICE).unwrap();
    for shown in commands(practice) {
        eprintln!("{}", shown.join(" "));
        let words = with_hash(&shown, || dev.run(&["ring", "plan", "--output", "json"]).expect(0).json());
        dev.run(&words.iter().map(String::as_str).collect::<Vec<_>>()).expect(0);
        assert_eq!(dev.run(&["kv", "get", "greeting", "--level", "quorum"]).expect(0).out, b"hello");
    }
}
