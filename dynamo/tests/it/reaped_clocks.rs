//! The clocks of writes that follow a reap.

use dynamo::{
    hlc,
    layout::ConflictRule,
    record,
    replica::{MintBasis, ReplicaReply, Write, WriteOperation},
};

use crate::support::node::{delete, key_and_node, mint, value, view, write};

#[test]
fn a_slow_clock_outranks_what_its_node_has_reaped_up_to_the_horizon() {
    for horizon_lag in [0, hlc::clock_of(100)] {
        let (key, mut node) = key_and_node();
        let horizon = node.mint(delete(&key)).clock - horizon_lag;
        let digest = record::verify(&key.store_key, &node.record(&key).unwrap()).unwrap();
        let reap = WriteOperation::Reap { view: view(&key), store_key: key.store_key, digest, clock: horizon };
        assert_eq!(node.apply(reap), ReplicaReply::Stored);
        for count in 1..=2 {
            let slow =
                Write { wall_ms: 1, rule: ConflictRule::LastWriterWins, ..write(value("new"), MintBasis::Local) };
            assert_eq!(node.mint(mint(&key, slow)).clock, horizon + count);
        }
    }
}
