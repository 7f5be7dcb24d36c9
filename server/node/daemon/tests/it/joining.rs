//! Tests that a joining node fetches and stores the ring layouts from before it joined.

use std::{fs, path::Path};

use daemon::RunningNode;
use dynamo::layout::{BucketProperties, Level};
use schema::convert::{CommitRequest, CommitResult, SetBucket, StagedPlan, read_reply, write_request};
use store::{Store, StoreConfig};

use crate::cluster::{Client, Cluster, free_address, local, until};

/// A thread limit far above what a node uses, and far below the limit of Tokio's blocking pool.
const THREADS_MAX: usize = 200;

fn open_store(directory: &Path) -> Store {
    let identity = Store::read_identity(directory).unwrap().unwrap();
    Store::open(&StoreConfig::new(directory, identity.cluster, identity.node)).unwrap()
}

async fn add_bucket(client: &Client, name: &str) {
    let mut request = client.admin.set_bucket_request();
    let properties = BucketProperties { level: Level::Quorum, ..BucketProperties::default() };
    write_request(
        &SetBucket { bucket: name.to_owned(), properties, before: BucketProperties::default() },
        request.get().init_request(),
    );
    read_reply::<CommitResult>(request.send().promise.await.unwrap().get().unwrap().get_reply().unwrap()).unwrap();
}

async fn plan(client: &Client) -> Option<CommitRequest> {
    let response = client.admin.plan_request().send().promise.await.unwrap();
    let plan = read_reply::<StagedPlan>(response.get().unwrap().get_reply().unwrap()).unwrap().plan?;
    Some(CommitRequest { epoch: plan.epoch, plan: plan.hash, accept_loss: false, without_acceptors: false })
}

#[test]
fn a_newcomer_waits_idly_for_older_layouts_and_stores_them_without_a_gap() {
    local(async {
        let mut cluster = Cluster::start(1);
        let (address, data) = (free_address(), cluster.directory.path().join("n1"));
        let config = (cluster.source(0).set("name", "n1").set("listen", address.to_string()))
            .set("data", data.to_str().unwrap())
            .set("join.through", cluster.addresses[0].to_string())
            .load()
            .unwrap();
        // Joining blocks on a runtime of its own.
        let start = async || {
            let config = config.clone();
            tokio::task::spawn_blocking(|| RunningNode::start(config).unwrap()).await.unwrap()
        };
        let client = cluster.client(0).await;
        add_bucket(&client, "a").await;
        add_bucket(&client, "b").await;
        let newcomer = start().await;
        until(async || plan(&client).await.is_some()).await;
        newcomer.end().unwrap();
        let mut request = client.admin.commit_request();
        write_request(&plan(&client).await.unwrap(), request.get().init_request());
        let response = request.send().promise.await.unwrap();
        assert_eq!(read_reply::<CommitResult>(response.get().unwrap().get_reply().unwrap()).unwrap().epoch, 4);

        // Simulate a crash after the node stored the new layout, but before it fetched the older ones.
        cluster.end_node(0);
        let layout = open_store(&cluster.directory.path().join("n0")).layout().unwrap();
        open_store(&data).put_layout(4, &layout, 0).unwrap();
        cluster.start_node(0);
        let newcomer = start().await;
        let client = Client::connect(address).await;
        until(async || {
            let response = client.admin.transfers_request().send().promise.await.unwrap();
            let transfers = response.get().unwrap().get_reply().unwrap();
            transfers.get_epoch() == 4 && transfers.get_unsettled() == 0
        })
        .await;
        // Idle threads of that pool stay for seconds.
        assert!(fs::read_dir("/proc/self/task").unwrap().count() < THREADS_MAX, "it asked for the layouts in a loop");
        newcomer.end().unwrap();
        let epochs: Vec<u64> = open_store(&data).layouts().unwrap().into_iter().map(|(epoch, _)| epoch).collect();
        assert_eq!(epochs, [1, 2, 3, 4]);
    });
}
