//! The "reconfigure-kills" scenario: kills nodes during ring changes. The victims are, in turn, the node that sends
//! partitions, the one that receives them, and a Paxos acceptor during the commit. A transfer must resume where it
//! stopped when the node is back: no data is sent twice, and the rebalance always finishes. A commit whose acceptor or
//! proposer was killed is decided by the remaining acceptors, or by repeating the command.

use std::time::{Duration, Instant};

use dynamo::random::Random;
use quorate::Client;
use quorate_tests::{TEST_TIMEOUT, cluster::Options};
use tokio::{task::block_in_place, time::sleep};

use super::{
    Settings, debian, progress,
    reconfigure::{Concluded, KEYS, conclude, work},
    wait_until_stable,
};
use crate::{
    changing::{Change, RebalanceProgress, Received, ResizableCluster},
    figures::Finding,
};

/// Number of preloaded records, in addition to the clients' writes: enough for a transfer to take a while.
const RECORDS: usize = 20_000;

/// The alternating weights of the fourth node, which make partitions move to it and off it again.
const WEIGHTS: [&str; 2] = ["40", "100"];

const FOURTH: usize = 3;

/// Maximum attempts per operation. Attempts in flight on a killed node are lost, which must not fail the operation.
const ATTEMPTS: u32 = 3;

/// Maximum ratio of received to expected bytes. On average, half of the data has arrived when a node is killed, so
/// restarting the transfer would give 1.5. The limit is lower, but allows for records that are written meanwhile and
/// sent twice.
const RECEIVED_MAX: f64 = 1.2;

/// A round in which a node was killed too early or too late proves nothing and is repeated, up to this multiple of the
/// requested number of rounds.
const ROUNDS_MAX: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Sender,
    Receiver,
    Acceptor,
}

#[derive(Debug, Default)]
struct Seen {
    senders: u64,
    receivers: u64,
    acceptors: u64,
    /// Number of acceptors killed before the commit had finished, and how many of them were also its proposer.
    deciding: u64,
    proposers: u64,
    /// Other nodes that were killed during a move.
    in_the_middle: u64,
    /// Number of nodes that restarted their transfer: they had more left to receive after the kill than before.
    from_nothing: u64,
    longest: Duration,
    /// The shortest observed duration of a commit without a kill.
    commit_takes: Duration,
    /// Number of partition replicas to move, and the bytes received.
    moved: u64,
    received: u64,
    /// The highest number of bytes received per partition replica in any round.
    dearest: f64,
}

/// Kills a node during a change, `rounds` times.
pub fn reconfigure_kills(settings: &Settings, rounds: u64) -> Finding {
    let (index, source) = debian::index(RECORDS);
    settings.run(async {
        let mut ring = ResizableCluster::start(&Options::default());
        let clients = [ring.client(ATTEMPTS).await, ring.client(ATTEMPTS).await];
        let loader = ring.client(ATTEMPTS).await;
        debian::load(&loader, &index).await;
        loader.close().await;
        let mut random = Random::new(settings.seed);
        let workload = work(&clients, random.next_u64());
        block_in_place(|| ring.cluster.join(0, "zone = \"z3\""));
        ring.commit_and_wait(1);
        let mut seen = Seen { commit_takes: TEST_TIMEOUT, ..Seen::default() };
        let mut number = 0;
        while number < rounds || (seen.shows_too_little() && number < ROUNDS_MAX * rounds) {
            seen.add_round(&mut ring, &clients[0], number, &mut random).await;
            number += 1;
        }
        let (recorder, tally) = workload.finish().await;
        let read = debian::read_all(&clients[0], &index).await;
        let rest = wait_until_stable(&clients[0], KEYS).await;
        let layout = clients[0].ring();
        for client in &clients {
            client.close().await;
        }
        let Concluded { report, leftovers, copy_bytes } =
            conclude("reconfigure-kills", settings, &mut ring, &layout, &recorder);
        let failed = tally.failed_count();
        let ratio = seen.received as f64 / (seen.moved as f64 * copy_bytes);
        let dearest = seen.dearest / copy_bytes;
        let is_good = report.is_clean()
            && failed == 0
            && read.right == index.len()
            && seen.from_nothing == 0
            && dearest <= RECEIVED_MAX
            && leftovers == 0;
        let shows_too_little = seen.shows_too_little();
        let Seen { senders, receivers, acceptors, deciding, proposers, in_the_middle, from_nothing, longest, .. } = seen;
        let seen = format!(
            "{number} kills: {senders} senders and {receivers} receivers, {in_the_middle} of them while something moved, {acceptors} acceptors, \
             {deciding} of them before the commit had ended and {proposers} of them its proposer; {from_nothing} began anew, all got {ratio:.2} \
             of the bytes that moved and in the dearest round {dearest:.2}, each change over within {longest:.1?}; {} records of {source}: \
             {read}; {report}; failed: {}; {leftovers} records left at former owners; {rest}",
            index.len(),
            if failed == 0 { "none".to_owned() } else { tally.failures() },
        );
        if is_good && shows_too_little {
            return Finding::not_run(format!("no node was killed during a change: {seen}"));
        }
        Finding::new(is_good, seen)
    })
}

impl Seen {
    /// Whether a kind of node was never killed at the right time.
    fn shows_too_little(&self) -> bool {
        let moves = self.senders + self.receivers;
        (moves > 0 && self.in_the_middle == 0) || (self.acceptors > 0 && self.deciding == 0)
    }

    /// Makes a change with a kill, until it is complete.
    async fn add_round(&mut self, ring: &mut ResizableCluster, client: &Client, number: u64, random: &mut Random) {
        let victim = [Victim::Sender, Victim::Receiver, Victim::Acceptor][(number % 3) as usize];
        let comes = number % 2 == 1;
        let mut received = Received::default();
        received.look(&ring.progress());
        let before = received.total();
        ring.ring(&["stage", "reweight", "n4", WEIGHTS[(number % 2) as usize]]);
        let plan = ring.plan(1);
        let started = Instant::now();
        let node = match (victim, comes) {
            (Victim::Sender, true) | (Victim::Receiver, false) => random.below(3) as usize,
            (Victim::Sender, false) | (Victim::Receiver, true) => FOURTH,
            (Victim::Acceptor, _) => *random.choose(&ring.acceptors(client)),
        };
        match victim {
            Victim::Sender | Victim::Receiver => {
                self.kill_while_it_moves(ring, &plan, node, random, &mut received).await
            }
            Victim::Acceptor => self.kill_while_it_is_decided(ring, &plan, node, random, &mut received).await,
        }
        match victim {
            Victim::Sender => self.senders += 1,
            Victim::Receiver => self.receivers += 1,
            Victim::Acceptor => self.acceptors += 1,
        }
        block_in_place(|| ring.wait_until_stable(plan.epoch));
        received.look(&ring.progress());
        let received = received.total() - before;
        self.longest = self.longest.max(started.elapsed());
        self.moved += plan.moved;
        self.received += received;
        self.dearest = self.dearest.max(received as f64 / plan.moved.max(1) as f64);
        progress(
            "reconfigure-kills",
            &format!(
                "round {number}: {victim:?} n{} killed, {} copies of partitions and {:.1} MB moved, over after {:.1?}",
                node + 1,
                plan.moved,
                received as f64 / 1e6,
                started.elapsed()
            ),
        );
    }

    /// Kills a node when a part of the data has moved.
    async fn kill_while_it_moves(
        &mut self,
        ring: &mut ResizableCluster,
        plan: &Change,
        node: usize,
        random: &mut Random,
        received: &mut Received,
    ) {
        let began = Instant::now();
        let decided = ring.begin(plan, &ring.cluster.running()).end();
        assert!(decided.code == 0, "not decided: {decided:?}");
        self.commit_takes = self.commit_takes.min(began.elapsed());
        let enough = plan.moved * (30 + random.below(50)) / 100;
        // The progress is known only when every node has the new layout.
        let is_enough = |progress: &RebalanceProgress| progress.epoch >= plan.epoch && progress.coming <= enough;
        let mut progress = ring.progress();
        while !is_enough(&progress) && began.elapsed() < TEST_TIMEOUT {
            progress = ring.progress();
        }
        received.look(&progress);
        self.kill(ring, node, random, received).await;
        self.in_the_middle += u64::from(progress.open() > 0);
        let after = ring.progress();
        // Data that a node has received must not be sent again.
        let coming = |progress: &RebalanceProgress| progress.of(node).map(|(coming, _)| coming);
        self.from_nothing +=
            u64::from(coming(&progress).zip(coming(&after)).is_some_and(|(before, after)| after > before));
    }

    /// Kills an acceptor during the commit; every other time the proposer. Then repeats the commit until it is known to
    /// be decided.
    async fn kill_while_it_is_decided(
        &mut self,
        ring: &mut ResizableCluster,
        plan: &Change,
        node: usize,
        random: &mut Random,
        received: &mut Received,
    ) {
        let is_proposer = random.below(2) == 0;
        let through = if is_proposer { node } else { (node + 1) % 3 };
        let mut commit = ring.begin(plan, &ring.cluster.address(through).to_string());
        // At any moment of the usual duration of the command. In the first half it connects and reads what is staged.
        sleep(self.commit_takes.mul_f64((25 + random.below(70)) as f64 / 100.0)).await;
        self.deciding += u64::from(commit.is_running());
        self.proposers += u64::from(is_proposer);
        self.kill(ring, node, random, received).await;
        let (mut ran, started) = (commit.end(), Instant::now());
        while ran.code != 0 {
            assert!(started.elapsed() < TEST_TIMEOUT, "not decided again and again: {ran:?}");
            sleep(Duration::from_millis(250)).await;
            ran = ring.begin(plan, &ring.cluster.running()).end();
        }
    }

    /// Kills a node, and starts it again a moment later.
    async fn kill(&mut self, ring: &mut ResizableCluster, node: usize, random: &mut Random, received: &mut Received) {
        ring.cluster.kill(node);
        received.ended(node);
        sleep(Duration::from_millis(100 + random.below(400))).await;
        block_in_place(|| ring.cluster.restart(node));
    }
}
