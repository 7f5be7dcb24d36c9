//! Tracks the true state of the ring during the "month" scenario, and checks the output of `quorate status` against it.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    thread::sleep,
    time::{Duration, Instant},
};

use dynamo::layout::Layout;
use quorate::Client;
use serde_json::{Value, json};

use super::{
    super::progress,
    site::{self, Site},
};
use crate::workload::Tally;

/// The exit code of `status` when a node is missing.
const EXIT_AT_RISK: i32 = 6;

/// The health states of a ring, best first. Each has its name in the summary, its first-line prefix, and its exit code.
const STATES: [(&str, &str, i32); 3] =
    [("ok", "OK: ", 0), ("at-risk", "AT RISK: ", EXIT_AT_RISK), ("outage", "OUTAGE: ", 12)];

/// The warnings that `status` may print. For example, tombstone purging waits for down nodes, there is no secret or
/// TLS, and the ring starts with only one node.
const WARNINGS: [&str; 6] = [
    "reaping is waiting for",
    "cluster.secret is not set",
    "without TLS",
    "N is 3",
    " is down, as seen from here",
    "is not responding",
];

/// Maximum number of times to run `status` while it reports a worse state than the true one, and the pause in between.
const LOOKS_MAX: u32 = 20;
const BETWEEN_LOOKS: Duration = Duration::from_secs(1);

/// A long timeout for `status`, so that a slow node on a busy machine is not reported as down.
const TIMEOUT: &str = "--timeout 10s";

/// Number of acknowledged writes that each client must make in each state: enough to reach every owner.
const WRITES: u64 = 100;

/// The ring as its operator knows it.
pub(super) struct Ring<'n> {
    pub(super) site: Site<'n>,
    /// The name of each step, and its duration.
    pub(super) told: Vec<String>,
    members: BTreeMap<String, usize>,
    former: Vec<String>,
    /// The counters of the clients, and the client whose layout is read.
    tallies: Vec<Arc<Tally>>,
    client: Option<Client>,
    /// Whether a data transfer is in progress that can't finish.
    pub(super) is_moving: bool,
    /// Number of `status` checks, and the number that reported a worse state than the true one.
    pub(super) looks: u64,
    pub(super) false_alarms: u64,
    since: Instant,
}

impl<'n> Ring<'n> {
    /// Creates the state for a site on which no node runs yet.
    pub(super) fn new(site: Site<'n>) -> Self {
        Self {
            site,
            told: Vec::new(),
            members: BTreeMap::new(),
            former: Vec::new(),
            tallies: Vec::new(),
            client: None,
            is_moving: false,
            looks: 0,
            false_alarms: 0,
            since: Instant::now(),
        }
    }

    /// Clients have started. Their failures do not count while no node can serve.
    pub(super) fn watch(&mut self, client: &Client, tallies: Vec<Arc<Tally>>) {
        self.client = Some(client.clone());
        self.tallies = tallies;
    }

    /// Marks the beginning or the end of an outage of the whole ring.
    pub(super) fn note_outage(&self, is_out: bool) {
        self.tallies.iter().for_each(|tally| tally.note_outage(is_out));
    }

    /// Keeps the current state for at least `least`, and until every client has made more writes. This way, an
    /// operation that hangs on a down node is not rescued by the node's return.
    pub(super) fn work(&self, least: Duration) {
        let written = |tally: &Arc<Tally>| tally.acknowledged.load(Ordering::Relaxed);
        let before: Vec<u64> = self.tallies.iter().map(written).collect();
        sleep(least);
        self.site.wait_until("every client goes on writing", || {
            self.tallies.iter().zip(&before).all(|(tally, before)| written(tally) >= before + WRITES)
        });
    }

    pub(super) fn enters(&mut self, name: &str, machine: usize) {
        self.members.insert(name.to_owned(), machine);
    }

    pub(super) fn leaves(&mut self, name: &str) {
        self.members.remove(name).expect("who leaves was there");
        self.former.push(name.to_owned());
    }

    pub(super) fn machine(&self, name: &str) -> usize {
        *self.members.get(name).unwrap_or_else(|| panic!("{name} is a member, as far as the operator knows"))
    }

    pub(super) fn members(&self) -> Vec<(String, usize)> {
        self.members.iter().map(|(name, machine)| (name.clone(), *machine)).collect()
    }

    pub(super) fn layout(&self) -> Arc<Layout> {
        self.client.as_ref().expect("clients are at work").ring()
    }

    pub(super) fn done(&mut self, step: &str) {
        let told = format!("{step} ({:.0?})", self.since.elapsed());
        self.since = Instant::now();
        let failed: u64 = self.tallies.iter().map(|tally| tally.failed_count()).sum();
        let first = self.tallies.iter().map(|tally| tally.first_failures()).collect::<String>();
        progress("month", &format!("{told}; {failed} operations have failed {first}"));
        self.told.push(told);
    }

    /// Waits until `status` reports a healthy ring: every member serves and sees the others, nothing is staged and no
    /// partition moves. It must not mention former members, except that reaping waits for a replaced one.
    pub(super) fn expect_well(&mut self) {
        self.site.wait_until("`status` says that all is well", || {
            let (nodes, code) = self.site.json(&format!("status {TIMEOUT}"));
            let is_well = |node: &Value| {
                let peers = node["peers"].as_array().map_or(&[][..], Vec::as_slice);
                let is_seen = |peer: &Value| peer["state"] == "up" && peer["gossip"] == "alive";
                node["state"] == "serving" && peers.len() + 1 == self.members.len() && peers.iter().all(is_seen)
            };
            let nodes = nodes.as_array().map_or(&[][..], Vec::as_slice);
            code == 0 && nodes.len() == self.members.len() && nodes.iter().all(is_well)
        });
        self.expect(&[], &[]);
        let said = self.site.succeed(&format!("status {TIMEOUT}")).out;
        let is_about_lockout = |line: &str| line.starts_with("replaced: ") || line.contains("it was replaced, but may");
        let lines = said.lines().filter(|line| !is_about_lockout(line));
        let words: Vec<&str> = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '.')).collect();
        let haunted = self.former.iter().find(|name| words.contains(&name.as_str()));
        assert!(haunted.is_none(), "{haunted:?} has gone, and `status` speaks of it:\n{said}");
    }

    /// Waits until `status` lists the nodes that are down (`away`) or waiting to join, and checks the rest of its
    /// report.
    pub(super) fn expect_soon(&mut self, away: &[&str], waiting: &[&str]) {
        self.site.wait_until(&format!("{away:?} are away and {waiting:?} wait"), || {
            let (summary, _) = self.site.json(&format!("status --summary {TIMEOUT}"));
            [names(&summary["away"]), names(&summary["waiting"])] == [away, waiting]
        });
        self.expect(away, waiting);
    }

    /// Waits until `status` reports `count` staged changes.
    pub(super) fn expect_staged(&self, count: usize) {
        self.site.wait_until(&format!("{count} changes are staged"), || {
            let (summary, _) = self.site.json(&format!("status --summary {TIMEOUT}"));
            summary["staged"].as_array().map_or(0, Vec::len) == count
        });
    }

    /// `status` must report at once that only this node is drained, and that all others serve.
    pub(super) fn expect_drained(&mut self, name: &str) {
        self.looks += 1;
        let said = self.site.run(&format!("status {TIMEOUT}"));
        let is_said = said.out.starts_with(&format!("AT RISK: clients are refused by {name} (drained)"));
        assert!(is_said && said.code == EXIT_AT_RISK, "{name} is drained, `status` says {said:?}");
    }

    /// Checks every output format of `status` against the true state: which members are down (`away`), how many
    /// partitions therefore lack a majority, which nodes wait to join, and whether data is moving.
    ///
    /// On a busy machine, a slow node may be reported as down, or a disk as slow. Then `status` is repeated, and the
    /// false alarm is counted. It must never report a better state than the true one.
    pub(super) fn expect(&mut self, away: &[&str], waiting: &[&str]) {
        self.looks += 1;
        let mut wrong = String::new();
        for _ in 0..LOOKS_MAX {
            match self.look(away, waiting) {
                Ok(()) => return,
                Err(said) => wrong = said,
            }
            self.false_alarms += 1;
            sleep(BETWEEN_LOOKS);
        }
        panic!("{wrong}");
    }

    /// Runs `status` once; the error is what is not true.
    fn look(&self, away: &[&str], waiting: &[&str]) -> Result<(), String> {
        let without_majority = self.client.as_ref().map_or(0, |client| without_majority(&client.ring(), away));
        let state = match (without_majority, away) {
            (0, []) => 0,
            (0, _) => 1,
            _ => 2,
        };
        let (word, first, exit) = STATES[state];
        let forms = ["status --summary --output json", "status", "status --output json"];
        let [summary, text, nodes] = self.site.run_at_once(forms.map(|form| format!("{form} {TIMEOUT}")));
        let (summary, summary_code) = (site::json(&summary), summary.code);
        let truth = json!([word, away, without_majority, waiting, self.is_moving]);
        let is_rosier = |(word, first, _): &(&str, &str, i32)| summary["state"] == *word || text.out.starts_with(first);
        assert!(!STATES[..state].iter().any(is_rosier), "the truth is {truth}, `status` says {summary} and {text:?}");

        let (told, waits) = (names(&summary["away"]), names(&summary["waiting"]));
        let seen =
            json!([summary["state"], told, summary["partitions_without_majority"], waits, summary["moving"] != 0]);
        if seen != truth || summary_code != exit {
            return Err(format!("the truth is {truth} [{exit}], `status --summary` says {summary} [{summary_code}]"));
        }

        let line = text.out.lines().next().unwrap_or_default();
        let is_known = |line: &str| !line.starts_with("warning: ") || WARNINGS.iter().any(|known| line.contains(known));
        let has_said = text.code == exit
            && line.starts_with(first)
            && away.iter().all(|name| line.contains(name))
            && (without_majority == 0 || line.contains(&format!("{without_majority} of ")))
            && waiting.iter().all(|name| text.out.contains(&format!("{name} joins")))
            && text.out.contains("\nmoving: ") == self.is_moving
            && text.out.lines().all(is_known);
        if !has_said {
            return Err(format!("the truth is {truth} [{exit}] and nothing else, `status` says {text:?}"));
        }

        let (nodes, code) = (site::json(&nodes), nodes.code);
        for name in self.members.keys() {
            let node = nodes.as_array().into_iter().flatten().find(|node| node["name"] == *name);
            let state = node.map_or(&Value::Null, |node| &node["state"]);
            let expected = if away.contains(&name.as_str()) { "unreachable" } else { "serving" };
            if state != expected {
                return Err(format!("{name} is {expected}, but `status --output json` says {state}"));
            }
        }
        match code == exit.min(EXIT_AT_RISK) {
            true => Ok(()),
            false => Err(format!("the truth is {truth}, and `status --output json` ends with {code}")),
        }
    }
}

/// A list of names, sorted.
fn names(list: &Value) -> Vec<&str> {
    let mut names: Vec<&str> = list.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    names.sort_unstable();
    names
}

/// Returns the number of partitions with a majority of their owners down.
fn without_majority(layout: &Layout, away: &[&str]) -> u32 {
    let is_away = |owner| layout.member(owner).is_none_or(|member| away.contains(&member.name.as_str()));
    let lacks = |partition: &u32| {
        let owners = layout.owners(*partition);
        owners.clone().filter(|owner| !is_away(*owner)).count() <= owners.count() / 2
    };
    (0..layout.partitions()).filter(lacks).count() as u32
}
