//! The "corruptions" scenario: records on one node's disk are corrupted. Every one of them must still be read
//! correctly, and in the end that node's copies must be repaired and match the other replicas byte for byte.

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{ident::StoreKey, random::Random};
use quorate::{Client, Level};
use quorate_history::{Basis, Kind, Stage};
use quorate_tests::cluster::Options;

use super::{Settings, conclude, progress, stability::ask_to_repair, wait_until_stable};
use crate::{damage, figures::Finding, proxied::Proxied, recorder::Recorder, replicas, values, workload::BUCKET};

/// Maximum number of keys. It exceeds the number damaged per round, so that each round damages different keys.
const KEYS_MAX: u64 = 1_000;

/// Number of records damaged per round, while the node is stopped.
const PER_ROUND: u64 = 20;

/// Number of rounds before a key may be damaged again. More recent damage may not be repaired yet, which would mask new
/// damage. This many rounds cover a quarter of the keys.
const RECENT_ROUNDS: usize = 12;

/// Damages `count` records, some on each node.
pub fn corruptions(settings: &Settings, count: u64) -> Finding {
    settings.run(async {
        let mut cluster = Proxied::start(Options::default());
        let client = cluster.unhurried_client(3).await;
        let recorder = Arc::<Recorder>::default();
        let mut random = Random::new(settings.seed);
        let all_keys = (10 * count).min(KEYS_MAX);
        for key in 0..all_keys {
            put(&client, &recorder, &format!("k{key}"), &mut random).await;
        }
        wait_until_stable(&client, all_keys).await;
        let (mut damaged, mut unread) = (BTreeSet::new(), 0);
        let mut round = 0;
        while (damaged.len() as u64) < count {
            let node = round % cluster.nodes();
            round += 1;
            progress("corruptions", &format!("{} of {count} records damaged", damaged.len()));
            let per_round = PER_ROUND.min(count - damaged.len() as u64);
            let recent = damaged.iter().filter(|(then, _)| then + RECENT_ROUNDS > round).map(|(_, key)| *key).collect();
            let keys = others(&mut random, per_round, all_keys, &recent);
            harm(&mut cluster, node, &keys, &mut random);
            damaged.extend(keys.iter().map(|key| (round, *key)));
            for key in &keys {
                // Read at `quorum`, and at `one`, where a single corrupt replica could return wrong bytes.
                for level in [Level::Quorum, Level::One] {
                    unread += u64::from(!read(&client, &recorder, &format!("k{key}"), level).await);
                }
            }
        }
        // A scrub finds the corrupt records that no read has touched.
        ask_to_repair(&client, true).await;
        let rest = wait_until_stable(&client, all_keys).await;
        let layout = client.ring();
        client.close().await;
        let report = conclude("corruptions", settings, &mut cluster, &layout, &recorder, all_keys);
        let seen =
            format!("{} records damaged in {round} rounds: {unread} reads failed; {report}; {rest}", damaged.len());
        Finding::new(report.is_clean() && unread == 0, seen)
    })
}

/// Picks `count` keys that were not damaged recently.
fn others(random: &mut Random, count: u64, all_keys: u64, recent: &BTreeSet<u64>) -> BTreeSet<u64> {
    let mut keys = BTreeSet::new();
    while (keys.len() as u64) < count {
        let key = random.below(all_keys);
        if !recent.contains(&key) {
            keys.insert(key);
        }
    }
    keys
}

/// Stops a node, damages its records of some keys, and starts it again.
fn harm(cluster: &mut Proxied, node: usize, keys: &BTreeSet<u64>, random: &mut Random) {
    let status = cluster.stop(node);
    assert!(status.success(), "node {node} ended with {status}");
    let held = replicas::read(cluster.data(node), node).expect("a stopped node's directory can be read");
    let store_key = |key: &u64| StoreKey::of(BUCKET.as_bytes(), format!("k{key}").as_bytes());
    let store_keys: Vec<StoreKey> = keys.iter().map(store_key).collect();
    let harmed = damage::records(cluster.data(node), &held.records, &store_keys, random).expect("files can be changed");
    assert_eq!(harmed.len(), keys.len(), "not every record was found on the disk of node {node}");
    cluster.restart(node);
}

async fn put(client: &Client, recorder: &Recorder, key: &str, random: &mut Random) {
    let id = recorder.id();
    let value = values::encode(id, random.below(3_000) as usize);
    let begun = recorder.write(0, Kind::Put, key, true, id, Basis::Beside);
    client.put(key, value).as_sibling().level(Level::Quorum).await.expect("all nodes are well");
    recorder.end(begun, Stage::Ok, Vec::new(), None);
}

/// Reads a key and records the answer; returns whether there was one.
async fn read(client: &Client, recorder: &Recorder, key: &str, level: Level) -> bool {
    // A single complete replica is as good as a quorum here, because there are no writes meanwhile.
    let begun = recorder.read(0, key, true);
    match client.get(key).level(level).lookup().await {
        Ok(lookup) => {
            let ids = lookup.siblings().iter().map(|sibling| values::decode(&sibling.value)).collect();
            recorder.end(begun, Stage::Ok, ids, None);
            true
        }
        Err(error) => {
            progress("corruptions", &format!("{key} at {level:?}: {error}"));
            recorder.end(begun, Stage::Fail, Vec::new(), None);
            false
        }
    }
}
