//! Tests rolling upgrades under random schedules. Nodes restart with the old or the new binary, exchange handshakes,
//! write settings, and crash between two durable writes, while an operator finalizes the upgrade and new nodes connect.

use alloc::{collections::BTreeMap, format, vec, vec::Vec};

use super::{ClusterVersion, NodeVersions, Obstacle, RaiseStep, agreed, obstacle};
use crate::{
    bug::{Bug, assert_noticed},
    ident::NodeId,
    random::Random,
    settings::Settings,
};

const OLD: ClusterVersion = ClusterVersion::OLDEST;
const NEW: ClusterVersion = ClusterVersion::NEWEST;

/// The first nodes are members; the others wait to join.
const MEMBERS: usize = 3;
const NODES: usize = 5;

#[derive(Clone)]
struct Node {
    /// The version that the running binary supports; `None` while the node is down.
    program: Option<ClusterVersion>,
    prepared: ClusterVersion,
    settings: Settings,
    /// The newest version whose data the directory has.
    data: ClusterVersion,
    /// The versions that other nodes have reported to this process.
    heard: BTreeMap<usize, NodeVersions>,
}

struct World {
    random: Random,
    nodes: Vec<Node>,
    has_crashes: bool,
    is_finalizing: bool,
}

impl Node {
    fn versions(&self) -> Option<NodeVersions> {
        Some(NodeVersions { supported: self.program?, prepared: self.prepared, cluster: self.settings.version() })
    }

    fn start(&mut self, program: ClusterVersion) {
        self.program = Some(program).filter(|program| *program >= self.prepared);
        self.heard.clear();
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut settings = Settings::default();
        settings.raise(OLD);
        let node = Node { program: Some(OLD), prepared: OLD, settings, data: OLD, heard: BTreeMap::new() };
        Self { random: Random::new(seed), nodes: vec![node; NODES], has_crashes: true, is_finalizing: false }
    }

    fn step(&mut self) {
        let before: Vec<ClusterVersion> = self.nodes.iter().map(|node| node.settings.version()).collect();
        let (at, other) = (self.random.index(NODES), self.random.index(NODES));
        match self.random.below(16) {
            0 => self.nodes[at].program = None,
            1 => self.nodes[at].start(OLD),
            2..=4 => self.nodes[at].start(NEW),
            5 => self.finalize(),
            6 if self.nodes[at].program.is_some() => {
                let (name, wall_ms) = (format!("entry {other}"), 1_800_000_000_000 + self.random.below(1_000));
                self.nodes[at].settings.set(&name, &self.random.bytes(1), wall_ms, NodeId(at as u128));
            }
            _ => self.connect(at, other),
        }
        for (at, node) in self.nodes.iter().enumerate() {
            assert!(node.data <= node.prepared, "an old program may open data that it can't read");
            assert!(node.settings.version() >= before[at], "the version fell");
            assert!(self.is_finalizing || node.prepared == OLD, "the way back closed by itself");
            let is_prepared = |member: &Node| member.prepared >= node.settings.version();
            assert!(self.nodes[..MEMBERS].iter().all(is_prepared), "a member can still go back");
        }
    }

    /// The handshake in both directions, with an exchange of settings and then of data.
    fn connect(&mut self, one: usize, other: usize) {
        if !(self.greet(one, other) && self.greet(other, one)) {
            return;
        }
        for (to, from) in [(one, other), (other, one)] {
            // Only a member has data. It has data of a version only once it knows that version, or has received such
            // data from a peer.
            if from < MEMBERS {
                let data = self.nodes[from].data.max(self.nodes[from].settings.version());
                self.nodes[to].data = self.nodes[to].data.max(data);
            }
        }
    }

    /// Returns whether `to` accepts `from`.
    fn greet(&mut self, to: usize, from: usize) -> bool {
        let (Some(ours), Some(theirs)) = (self.nodes[to].versions(), self.nodes[from].versions()) else { return false };
        if !ours.cluster.admits(theirs.supported) {
            self.nodes[from].program = None;
            return false;
        }
        if !ours.required_of(from < MEMBERS).admits(theirs.supported) {
            return false;
        }
        self.nodes[to].heard.insert(from, theirs);
        let mut merged = self.nodes[to].settings.clone();
        merged.join(&self.nodes[from].settings);
        let heard = |member| if member == to { Some(ours) } else { self.nodes[to].heard.get(&member).copied() };
        merged.raise(agreed((0..MEMBERS).map(heard)));
        let needed = merged.version().max(theirs.required_of(to < MEMBERS));
        for step in ours.steps_to(needed) {
            if self.crashes(to) {
                return false;
            }
            let node = &mut self.nodes[to];
            match step {
                RaiseStep::PrepareDirectory => node.prepared = needed,
                RaiseStep::StoreSettings => {
                    node.settings = merged.clone();
                    node.data = node.data.max(merged.version());
                }
            }
        }
        true
    }

    fn finalize(&mut self) {
        let members: Vec<_> = (0..MEMBERS).map(|at| (at, self.nodes[at].versions())).collect();
        if let Some(Obstacle::Unprepared(unprepared)) = obstacle(NEW, &members) {
            self.is_finalizing = true;
            for at in unprepared {
                if !self.crashes(at) {
                    self.nodes[at].prepared = NEW;
                }
            }
        }
    }

    fn crashes(&mut self, at: usize) -> bool {
        let crashes = self.has_crashes && self.random.below(5) == 0;
        if crashes {
            self.nodes[at].program = None;
        }
        crashes
    }

    /// Without faults, finalizing again completes the upgrade, and all nodes get the same settings.
    fn settle(&mut self) {
        self.has_crashes = false;
        self.nodes.iter_mut().for_each(|node| node.start(NEW));
        self.finalize();
        for pair in 0..2 * NODES * NODES {
            self.connect(pair / NODES % NODES, pair % NODES);
        }
        assert_eq!(self.nodes[0].settings.version(), NEW);
        assert!(self.nodes.iter().all(|node| node.settings == self.nodes[0].settings && node.prepared == NEW));
    }
}

fn simulate() {
    for seed in 0..300 {
        let mut world = World::new(seed);
        (0..seed).for_each(|_| world.step());
        world.settle();
    }
}

#[test]
fn no_schedule_breaks_an_upgrade_and_every_mistake_is_noticed() {
    for bug in [Bug::FinalizeSkipsAbsentNode, Bug::EnableBeforeFormat] {
        assert_noticed(bug, simulate);
    }
}

fn node(supported: u16, prepared: u16) -> Option<NodeVersions> {
    let [supported, prepared] = [supported, prepared].map(ClusterVersion);
    Some(NodeVersions { supported, prepared, cluster: ClusterVersion::UNSET })
}

#[test]
fn old_programs_are_named_first_then_absent_nodes_then_unprepared_ones() {
    let members = [("a", node(2, 2)), ("b", node(1, 1)), ("c", None), ("d", node(3, 2)), ("e", node(4, 3))];
    let from = |first: usize| obstacle(ClusterVersion(3), &members[first..]);
    assert_eq!(from(0), Some(Obstacle::TooOld(vec!["a", "b"])));
    assert_eq!(from(2), Some(Obstacle::Absent(vec!["c"])));
    assert_eq!(from(3), Some(Obstacle::Unprepared(vec!["d"])));
    assert_eq!(from(4), None);
    assert_eq!(obstacle(ClusterVersion(2), &members), Some(Obstacle::TooOld(vec!["b"])));
}
