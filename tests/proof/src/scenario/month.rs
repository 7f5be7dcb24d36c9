//! The "month" scenario: a compressed month of operations, by an operator who has only the manual. Five hosts in three
//! zones have their own virtual network. While clients read and write, the ring on them is created, grows, shrinks,
//! loses a disk, loses power, is reshaped, changes its addresses, and suffers a network partition. Every command is
//! taken from the manual and run on an administrator's host, and at each step the output of `status` is compared with
//! the true state.

mod manual;
mod ring;
mod site;
mod steps;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    time::Duration,
};

use dynamo::layout::{Layout, MemberState};
use quorate::{Client, Level};
use quorate_history::{Event, Report, Rules, check};
use tokio::{runtime::Runtime, task::block_in_place};

use self::{ring::Ring, site::Site};
use super::{Settings, keep, wait_until_stable};
use crate::{
    figures::Finding,
    load::{OPERATION_TIMEOUT, unhurried},
    network::Network,
    recorder::Recorder,
    replicas::{self, Replica},
    values,
    workload::{BUCKET, Habits, Tally, Workload},
};

/// The last byte of each host's address, and its zone. There are five hosts for nodes, the administrator's host
/// (`DESK`) outside all zones, and a client host (`SHOP`) in the zone that gets cut off.
const HOSTS: [(u8, Option<usize>); 7] =
    [(1, Some(0)), (2, Some(0)), (3, Some(1)), (4, Some(1)), (5, Some(2)), (100, None), (101, Some(1))];
const DESK: usize = 5;
const SHOP: usize = 6;

/// The hosts of the clients, and their consistency levels.
const CLIENTS: [(usize, Level); 3] = [(DESK, Level::Quorum), (DESK, Level::Available), (SHOP, Level::Available)];

/// Concurrent operations of each client.
const PROCESSES: u32 = 4;

/// The timeout of one attempt. Connections to unreachable nodes stay open, so a client waits this long for each before
/// it tries the next. The operation timeout must allow for trying them all.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The default name of a cluster.
const CLUSTER: &str = "quorate";

const KEYS: u64 = 150;

/// Runs the month; a zone is cut off for `cut_seconds` seconds.
pub fn month(settings: &Settings, cut_seconds: u64) -> Finding {
    let network = match Network::new(&HOSTS) {
        Ok(network) => network,
        Err(reason) => return Finding::not_run(reason),
    };
    // Create the runtime on the `SHOP` host, so that its threads and their connections use that network namespace.
    let shop = network.on(SHOP, || {
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
    });
    network.on(DESK, || settings.run(live(settings, &network, &shop, Duration::from_secs(cut_seconds))))
}

async fn live(settings: &Settings, network: &Network, shop: &Runtime, cut: Duration) -> Finding {
    let mut ring = Ring::new(Site::new(network, DESK));
    block_in_place(|| steps::found(&mut ring));
    let recorder = Arc::<Recorder>::default();
    let (mut clients, mut workloads) = (Vec::new(), Vec::new());
    for (number, (host, _)) in CLIENTS.iter().enumerate() {
        let begun = begin(number, Arc::clone(&recorder), settings.seed);
        let (client, workload) = match *host {
            SHOP => shop.spawn(begun).await.expect("the shop opens"),
            _ => begun.await,
        };
        clients.push(client);
        workloads.push(workload);
    }
    ring.watch(&clients[0], workloads.iter().map(|workload| Arc::clone(&workload.tally)).collect());
    let lived = catch_unwind(AssertUnwindSafe(|| block_in_place(|| steps::all(&mut ring, cut))));
    let mut tallies = Vec::new();
    for workload in workloads {
        tallies.push(workload.finish().await.1);
    }
    if let Err(panic) = lived {
        ring.site.keep(&settings.keep.join(format!("month-{}", settings.seed)));
        resume_unwind(panic);
    }
    let rest = wait_until_stable(&clients[0], KEYS).await;
    let read = read_all(&clients[0]).await;
    let layout = clients[0].ring();
    for client in &clients {
        client.close().await;
    }
    let (report, unlike) = conclude(settings, &mut ring, &layout, &recorder, &read);
    let failed: u64 = tallies.iter().map(|tally| tally.failed_count()).sum();
    let is_good = failed == 0 && report.is_clean() && unlike == 0;
    if !is_good {
        ring.site.keep(&settings.keep.join(format!("month-{}", settings.seed)));
    }
    let told = |tally: &Arc<Tally>| match tally.failed_count() {
        0 => "none".to_owned(),
        _ => format!("{} ({})", tally.failures(), tally.first_failures()),
    };
    let seen = format!(
        "{}; `status` was right {} times, at {} other looks it raised a false alarm; {report}; in the end {unlike} of {KEYS} keys read otherwise than they are on the disks; failed at \
         `quorum`: {}, at `available`: {}, there in the zone that was cut off: {}; {rest}",
        ring.told.join(", "),
        ring.looks,
        ring.false_alarms,
        told(&tallies[0]),
        told(&tallies[1]),
        told(&tallies[2]),
    );
    Finding::new(is_good, seen)
}

/// A client as an application has it, with nothing but the possible addresses of nodes. It starts working.
async fn begin(number: usize, recorder: Arc<Recorder>, seed: u64) -> (Client, Workload) {
    let builder = unhurried(Client::builder()).attempt_timeout(ATTEMPT_TIMEOUT).endpoints(&steps::endpoints());
    let client = builder.connect().await.expect("a node answers");
    let habits = Habits {
        level: CLIENTS[number].1,
        keys: KEYS,
        reads_percent: 40,
        value_bytes_max: 600,
        pause: Duration::from_millis(10),
    };
    let first = number as u32 * PROCESSES;
    let processes = first..first + PROCESSES;
    let workload = Workload::start_in(
        recorder,
        std::slice::from_ref(&client),
        processes,
        OPERATION_TIMEOUT,
        habits,
        seed + number as u64,
    );
    (client, workload)
}

/// Reads every key once more: the ids of the values of each.
async fn read_all(client: &Client) -> BTreeMap<String, Vec<u64>> {
    let mut read = BTreeMap::new();
    for key in (0..KEYS).map(|key| format!("k{key}")) {
        let lookup = client.bucket(BUCKET).get(&key).level(Level::Quorum).lookup().await;
        let lookup = lookup.unwrap_or_else(|error| panic!("{key} can't be read in the end: {error}"));
        let mut ids: Vec<u64> = lookup.siblings().iter().map(|sibling| values::decode(&sibling.value)).collect();
        ids.sort_unstable();
        read.insert(key, ids);
    }
    read
}

/// Stops all nodes, reads their disks, and checks the history. Also returns the number of keys whose last read differs
/// from the disks.
fn conclude(
    settings: &Settings,
    ring: &mut Ring<'_>,
    layout: &Layout,
    recorder: &Recorder,
    read: &BTreeMap<String, Vec<u64>>,
) -> (Report, usize) {
    let mut held: BTreeMap<String, (usize, Replica)> = BTreeMap::new();
    for member in layout.members.iter().filter(|member| member.state == MemberState::Active) {
        let machine = ring.machine(&member.name);
        ring.site.stop(machine);
        let read = replicas::read_in(ring.site.data(machine), CLUSTER, member.id);
        held.insert(member.name.clone(), (machine, read.expect("a stopped node can be read")));
    }
    let replica = |name: &str| {
        let (machine, replica) = &held[name];
        (*machine, replica)
    };
    let finals = replicas::finals_of(replica, layout, read.keys().map(String::as_str), BUCKET, recorder.now());
    let is_unlike = |key: &&String| finals.iter().any(|held: &Event| held.key == **key && held.values != read[*key]);
    let unlike = read.keys().filter(is_unlike).count();
    recorder.add(finals);
    let history = recorder.history();
    let report = check(&history, &Rules { replicas: usize::from(layout.replicas), bytes_equal: true });
    if !report.is_clean() {
        keep("month", settings, [], &history);
    }
    (report, unlike)
}
