//! Tests for the summary line and exit code of `quorate status` while nodes die, and that `node drain` refuses to drain
//! a node that the cluster then needs.

use crate::cli::local::Dev;

fn first_line(dev: &Dev, code: i32) -> String {
    dev.run(&["status"]).expect(code).text().lines().next().unwrap().to_owned()
}

#[test]
fn an_outage_is_told_from_a_harmless_loss_and_nobody_is_drained_meanwhile() {
    let dev = Dev::start(4);
    let status = dev.run(&["status"]).expect(0);
    assert!(status.text().starts_with("OK: 4 nodes, 256 partitions"), "{status:?}");

    dev.run(&["dev", "--kill", "n2"]).expect(0);
    let line = first_line(&dev, 6);
    assert!(
        line.starts_with("AT RISK: n2 is not responding") && line.contains("of 256 partitions. Start n2"),
        "{line}"
    );
    dev.run(&["status", "--node", "n1"]).expect(0);
    dev.run(&["status", "--node", "n2"]).expect(6);
    dev.run(&["status", "--node", "n9"]).expect(2);
    let refused = dev.run(&["node", "drain", "n1", "--wait"]).expect(8);
    assert!(refused.err.contains("n2 is already down") && refused.err.contains("--force"), "{refused:?}");
    dev.run(&["status", "--node", "n1"]).expect(0);

    dev.run(&["dev", "--kill", "n3"]).expect(0);
    let line = first_line(&dev, 12);
    assert!(line.starts_with("OUTAGE: ") && line.contains("of 256 partitions have no majority"), "{line}");
    assert!(line.contains("n2 and n3"), "{line}");
    // Without `--summary`, the JSON list of nodes keeps its own exit code.
    dev.run(&["status", "--output", "json"]).expect(6);
    let summary = dev.run(&["status", "--summary", "--output", "json"]).expect(12).json();
    assert_eq!(
        (&summary["state"], &summary["away"]),
        (&"outage".into(), &serde_json::json!(["n2", "n3"])),
        "{summary}"
    );
    assert!(summary["partitions_without_majority"].as_u64().unwrap() > 0, "{summary}");
    dev.run(&["status", "--node", "n1"]).expect(0);

    // If no node responds, the summary also reports an outage.
    let summary = ["status", "--summary", "--output", "json", "--endpoints", "127.0.0.1:1"];
    let silence = dev.run(&summary).expect(12).json();
    assert_eq!(silence["state"], "outage", "{silence}");
}

#[test]
fn not_all_nodes_are_drained_at_once() {
    let dev = Dev::start(3);
    dev.run(&["node", "drain", "n1", "--wait"]).expect(0);
    let refused = dev.run(&["node", "drain", "n2"]).expect(8);
    assert!(refused.err.contains("n1 is already down"), "{refused:?}");
    // Concurrent drain commands can't drain too many nodes either.
    dev.run(&["node", "drain", "n1", "--undo"]).expect(0);
    let codes = std::thread::scope(|scope| {
        let drains =
            ["n1", "n2", "n3"].map(|name| scope.spawn(|| dev.run(&["node", "drain", name]).expect_any(&[0, 8]).code));
        drains.map(|drain| drain.join().unwrap())
    });
    assert!(codes.iter().filter(|code| **code == 0).count() <= 1, "{codes:?}");
    dev.run(&["kv", "put", "greeting", "hello", "--level", "quorum"]).expect(0);
}
