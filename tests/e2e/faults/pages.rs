//! Tests for corrupt data file pages on real nodes, in a strong (linearizable) bucket. The corrupt node and one that
//! missed the writes form a majority, so if a lost key were treated as absent, a second writer could create it again.

use futures_util::future::join_all;
use quorate::Client;
use quorate_tests::{
    cluster::{Cluster, Options, data_files},
    pages::{Harm, Kind, damage},
    run,
};

const BUCKET: &str = "names";

/// Requests in flight.
const AT_ONCE: usize = 100;

/// Enough keys that the B-tree of blocks needs a branch page.
const KEYS_WITH_BRANCH: usize = 2_000;

fn key(number: usize) -> String {
    format!("name {number}")
}

/// Returns a value whose size varies by key, to cover each storage form: in a block shared with other records (most
/// keys), in a shared B-tree leaf, or on dedicated pages.
fn value(number: usize) -> String {
    let length = match number % 40 {
        0 => 5_000,
        1 | 2 => 900,
        _ => 150,
    };
    "x".repeat(length)
}

/// Returns a stopped three-node cluster in which only the first two nodes have the keys.
async fn written(keys: usize) -> Cluster {
    let settings = ["buckets={names={conflict_rule=\"strong\"}}", "shards=1"];
    let mut cluster = Cluster::start_with(&Options { nodes: 3, ..Options::default() }.set(&settings));
    let db = cluster.client().await;
    assert!(cluster.stop(2).success());
    let names = db.bucket(BUCKET);
    for first in (0..keys).step_by(AT_ONCE) {
        let put =
            async |number: usize| names.put(key(number), value(number)).await.expect("two of three are a majority");
        join_all((first..first + AT_ONCE).map(put)).await;
    }
    assert!(cluster.stop(0).success() && cluster.stop(1).success());
    cluster
}

fn damage_first_node(cluster: &Cluster, kind: Kind, harm: Harm) {
    damage(&data_files(cluster.data(0)).expect("the directory can be listed")[0], kind, harm);
}

async fn assert_no_second_winner(cluster: &Cluster, keys: usize) {
    let db = cluster.client_without_retries().await;
    let names = db.bucket(BUCKET);
    for first in (0..keys).step_by(AT_ONCE) {
        let claim = async |number: usize| names.put(key(number), "second").if_absent().await.is_ok();
        assert!(!join_all((first..first + AT_ONCE).map(claim)).await.contains(&true), "a second writer has won");
    }
}

async fn assert_all_read(db: &Client, keys: usize) {
    let names = db.bucket(BUCKET);
    for first in (0..keys).step_by(AT_ONCE) {
        let read = async |number: usize| {
            let found = names.get(key(number)).await.expect("a majority can read it").expect("it was acknowledged");
            assert_eq!(found.value().expect("it has one value"), value(number).as_bytes());
        };
        join_all((first..first + AT_ONCE).map(read)).await;
    }
}

#[test]
fn keys_that_a_flipped_bit_hides_are_repaired_at_the_start() {
    run(async {
        const KEYS: usize = 200;
        let mut cluster = written(KEYS).await;
        damage_first_node(&cluster, Kind::Leaf("blocks"), Harm::Count);
        cluster.restart(0);
        cluster.restart(2);
        assert_all_read(&cluster.client().await, KEYS).await;
        assert_no_second_winner(&cluster, KEYS).await;
        let log = cluster.log(0);
        assert!(log.contains("the store is damaged") && log.contains("was repaired"), "{log}");
    });
}

#[test]
fn a_node_that_has_lost_records_does_not_vote_and_the_others_answer() {
    run(async {
        const KEYS: usize = 100;
        let mut cluster = written(KEYS).await;
        damage_first_node(&cluster, Kind::Overflow("blocks"), Harm::Zeros);
        cluster.restart(0);
        cluster.restart(2);
        assert_no_second_winner(&cluster, KEYS).await;
        assert!(cluster.stop(0).success());
        cluster.restart(0);
        assert!(cluster.log(0).contains("can't be repaired"), "{}", cluster.log(0));
        cluster.restart(1);
        cluster.wait_until_connected();
        assert_all_read(&cluster.client().await, KEYS).await;
        let status = cluster.run(&["status", "--output", "json"]);
        assert!(status.text().contains("is damaged"), "{}", status.text());
    });
}

#[test]
#[ignore = "long"]
fn a_node_survives_noise_in_any_kind_of_page_while_it_runs() {
    for kind in Kind::OF_SHARD {
        run(async {
            let mut cluster = written(KEYS_WITH_BRANCH).await;
            cluster.restart(0);
            damage_first_node(&cluster, kind, Harm::Noise);
            cluster.restart(2);
            assert_no_second_winner(&cluster, KEYS_WITH_BRANCH).await;
            cluster.restart(1);
            cluster.wait_until_connected();
            assert_all_read(&cluster.client().await, KEYS_WITH_BRANCH).await;
            assert!(cluster.stop(0).success(), "{kind:?}: {}", cluster.log(0));
            if !kind.is_vital() {
                cluster.restart(0);
                cluster.wait_until_connected();
            }
        });
    }
}
