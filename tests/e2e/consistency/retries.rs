//! Tests that a write to a strong (linearizable) bucket takes effect only once, however late its retry arrives and
//! whatever has happened to the key since. A raw RPC client replays the requests, as if the network had delayed them.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use dynamo::{
    hlc,
    ident::OpId,
    operation::{Action, Address, Basis, Consistency, Failure, Operation, Outcome},
    token,
    version::applied::LANES_MAX,
};
use futures_util::future::join_all;
use quorate::{Bucket, Held, NodeIndex};
use quorate_tests::{
    cluster::{Cluster, Options},
    preload, run, skip,
};

use crate::{
    faults::clocks::LATER,
    in_process::{Client, is_stored, local, until},
};

const STRONG: &str = "buckets={strong={conflict_rule=\"strong\"}}";

fn stamped(lane: u64) -> OpId {
    OpId::stamped(lane, hlc::clock_of(UNIX_EPOCH.elapsed().unwrap().as_millis() as u64))
}

fn put(key: &'static str, value: &str, basis: Basis, op_id: OpId) -> Operation {
    let action =
        Action::Put { value: Bytes::from(value.to_owned()), hash: None, basis, op_id, seen_clock: 0, ttl_ms: 0 };
    Operation { address: Address::new("strong".into(), key.into()), consistency: Consistency::default(), action }
}

async fn refusal(client: &Client, operation: Operation) -> Failure {
    match client.one(operation).await.outcome {
        Outcome::Failed(failure) => failure,
        outcome => panic!("{outcome:?}"),
    }
}

async fn value(strong: &Bucket, key: &str) -> Option<Bytes> {
    strong.get(key).await.unwrap().map(|found| found.into_value().unwrap())
}

async fn held(cluster: &Cluster, node: usize, key: &str) -> Held {
    cluster.client().await.node(NodeIndex(node as u16)).inspect("strong", key).await.unwrap().held
}

/// Reaps (purges tombstones) until no owner has the key. This is repeated, as a slow owner may get the tombstone late.
async fn reap(cluster: &Cluster, key: &str) {
    until(async || {
        cluster.command(&["reap", "--bucket", "strong", "--yes"]).output().unwrap();
        let records = join_all((0..cluster.nodes()).map(|node| held(cluster, node, key))).await;
        records.iter().all(|held| matches!(held, Held::Absent))
    })
    .await;
}

#[test]
fn a_late_duplicate_is_refused_after_a_reap_and_after_more_clients_than_a_key_remembers() {
    let cluster = Cluster::start_with(&Options::default().set(&[STRONG]));
    local(async {
        let (strong, raw) = (cluster.client().await.bucket("strong"), Client::connect(cluster.address(1)).await);
        let absent = Basis::Context(Bytes::from_static(&token::ABSENT));
        let taken = put("reaped", "taken", absent, stamped(1));
        assert!(is_stored(&raw.one(taken.clone()).await));
        strong.delete("reaped").await.unwrap();
        reap(&cluster, "reaped").await;
        assert!(refusal(&raw, taken).await.stale_stamp.is_some());
        assert_eq!(value(&strong, "reaped").await, None);

        let first = put("crowded", "first", Basis::Local, stamped(1));
        assert!(is_stored(&raw.one(first.clone()).await));
        for lane in 2..=LANES_MAX as u64 + 1 {
            assert!(is_stored(&raw.one(first.clone()).await), "it is recognised");
            assert!(is_stored(&raw.one(put("crowded", "later", Basis::Local, stamped(lane))).await));
        }
        assert!(refusal(&raw, first).await.stale_stamp.is_some());
        assert_eq!(value(&strong, "crowded").await.unwrap(), "later");

        // An older client, whose put is overtaken by its own later writes.
        let write = |sequence| put("overtaken", "1", Basis::Local, OpId { client: 7, sequence });
        for sequence in 2..=5 {
            assert!(is_stored(&raw.one(write(sequence)).await));
        }
        assert!(refusal(&raw, write(1)).await.maybe_applied);
    });
}

#[test]
fn many_clients_on_many_workers_count_one_key_with_one_request_each() {
    const CLIENTS: usize = 64;
    const EACH: usize = 5;
    let cluster = Cluster::start_with(&Options::default().set(&[STRONG, "workers=4"]));
    run(async {
        let connect = |_| quorate::Client::builder().endpoints(&cluster.endpoints()).timeout(Duration::from_secs(60));
        let clients = (0..CLIENTS).map(|at| connect(at).attempt_timeout(Duration::from_secs(30)).connect());
        let clients: Vec<_> = join_all(clients).await.into_iter().map(Result::unwrap).collect();
        let count = async |client: &quorate::Client| {
            let mut sums = Vec::new();
            for _ in 0..EACH {
                sums.push(client.bucket("strong").increment("sold", 1).await.unwrap());
            }
            (sums, client.stats().await.unwrap().operations_sent)
        };
        let (sums, sent): (Vec<_>, Vec<u64>) = join_all(clients.iter().map(count)).await.into_iter().unzip();
        let mut sums = sums.concat();
        sums.sort_unstable();
        assert_eq!(sums, (1..=(CLIENTS * EACH) as i64).collect::<Vec<_>>());
        assert_eq!(sent, [EACH as u64; CLIENTS]);
    });
}

#[test]
fn a_client_whose_layout_is_older_than_the_bucket_is_told_to_stamp() {
    let cluster = Cluster::start(1);
    run(async {
        let client = cluster.client().await;
        cluster.run(&["bucket", "create", "strong", "--conflict-rule", "strong"]).expect(0);
        client.bucket("strong").put("key", "value").await.unwrap();
        let Held::Object { object, .. } = held(&cluster, 0, "key").await else { panic!("it was put") };
        assert!(object.versions[0].op_id.is_stamped());
    });
}

#[test]
fn fencing_tokens_rise_after_a_wrong_clock_a_reap_and_the_replacement_of_all_owners() {
    let folder = tempfile::tempdir().unwrap();
    let Some(library) = preload(folder.path(), LATER) else {
        return skip("a node with a wrong clock: no C compiler on this machine");
    };
    let mut cluster = Cluster::start_with(&Options { nodes: 1, replicas: 1, ..Options::default() }.set(&[STRONG]));
    cluster.kill(0);
    cluster.restart_with(0, &[("LD_PRELOAD", &library)]);
    let token = |cluster: &Cluster| {
        run(async {
            let lock = cluster.client().await.bucket("strong").lock("job", Duration::from_secs(60)).await.unwrap();
            lock.release().await.unwrap();
            lock.token()
        })
    };
    let first = token(&cluster);
    run(reap(&cluster, "job"));
    cluster.join(0, "");
    cluster.run(&["ring", "stage", "replace", "n1", "n2"]).expect(0);
    cluster.change_ring();
    cluster.remove(0);
    assert!(token(&cluster) > first);
}
