//! Tests `quorate node compact` on real nodes, while a client writes and reads.

use std::{fs, thread};

use quorate_tests::{
    cluster::{Cluster, data_files},
    run,
};

const BULK_VALUES: usize = 32;
const BULK_BYTES: usize = 256 << 10;

fn file_bytes(cluster: &Cluster, node: usize) -> u64 {
    let files = data_files(cluster.data(node)).expect("the directory can be listed");
    files.iter().map(|file| fs::metadata(file).expect("the file exists").len()).sum()
}

#[test]
#[ignore = "long"]
fn data_files_shrink_under_load_and_no_acknowledged_write_is_lost() {
    run(async {
        let mut cluster = Cluster::start(3);
        let db = cluster.client().await;
        let bucket = db.bucket("b");
        for number in 0..BULK_VALUES {
            bucket.put(format!("bulk {number}"), "x".repeat(BULK_BYTES)).await.expect("all nodes are up");
        }
        // Compaction also moves the values from the journals (commit logs) into the data files.
        cluster.ask(&["node", "compact"]);
        let before = file_bytes(&cluster, 0);
        for number in 0..BULK_VALUES {
            cluster.run(&["kv", "delete", &format!("bulk {number}"), "--bucket", "b"]).expect(0);
        }

        let mut command = cluster.command(&["node", "compact", "--output", "json"]);
        let compaction = thread::spawn(move || command.output().expect("the command runs"));
        let mut written = 0;
        while written < 100 || !compaction.is_finished() {
            bucket.put(format!("key {written}"), "first").await.expect("nodes keep serving");
            written += 1;
        }
        let output = compaction.join().expect("the thread does not panic");
        assert!(output.status.success(), "{output:?}");
        let summary: serde_json::Value = serde_json::from_slice(&output.stdout).expect("it prints JSON");
        assert_eq!(summary["nodes"].as_array().map(Vec::len), Some(3), "{summary}");
        assert!(summary["freed_bytes"].as_u64() > Some(2 * (BULK_VALUES * BULK_BYTES) as u64), "{summary}");

        (0..3).for_each(|node| cluster.kill(node));
        assert!(file_bytes(&cluster, 0) < before);
        (0..3).for_each(|node| cluster.restart(node));
        cluster.wait_until_connected();
        let db = cluster.client().await;
        let bucket = db.bucket("b");
        for number in 0..written {
            assert!(bucket.get(format!("key {number}")).await.expect("all nodes are up").is_some(), "{number}");
        }
    });
}
