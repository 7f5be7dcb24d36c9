//! Golden values that the replicas of a mixed cluster must compute alike.

use dynamo::{
    ident::{OpId, StoreKey},
    merkle::Sketch,
    version::{Actor, Content, Dot, Object, OverwrittenOperation, Version},
};

use crate::frozen::hex;

/// Captured from release 0.5.0. With other fingerprints, every sync would list its keys twice.
#[test]
fn a_sketch_has_unchanged_fingerprints() {
    let mut keys: Vec<_> = (0..8_u8).map(|at| (StoreKey::of(b"b", &[at]), u128::from(at))).collect();
    keys.sort_unstable();
    assert_eq!(hex(&Sketch::of(&keys, 1).0), "000000008f00005b5b62000422ed0000");
}

#[test]
fn pruning_leaves_an_unchanged_mark() {
    let dot = Dot { actor: Actor(1), seq: 1 };
    let version = Version { dot, op_id: OpId::NONE, clock: 2, expires: 0, content: Content::Tombstone };
    let mut object = Object { versions: vec![version], ..Object::new() };
    object.discard(|_| true);
    assert_eq!(object.spent, [OverwrittenOperation { clock: 2, hash: 0xffff_ffff_ffff_ffff }]);
}
