//! A simulation test that runs random histories of writes, faults, backups and prunes. Every listed backup must restore
//! exactly what a majority had acknowledged when it began.

use std::{collections::BTreeMap, time::Duration};

use admin::AdminError;
use dynamo::{hlc, operation::Address, random::Random, version::Object};

use super::{
    Silent, back_up_with,
    model::{Contents, Model, STRONG, contents},
    repositories, restore,
};
use crate::{
    Repository, Result, Retention, Selection,
    bug::{Bug, CURRENT},
    ids,
    lock::LEASE,
    prune,
};

const KEYS: u64 = 120;

#[tokio::test]
async fn every_backup_restores_what_was_acknowledged() {
    let scale: f64 = std::env::var("QUORATE_PROOF").map_or(0.1, |scale| scale.parse().unwrap());
    for seed in 0..(100.0 * scale) as u64 {
        run(seed).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[tokio::test]
async fn every_mistake_in_the_bug_bank_is_found() {
    'bugs: for bug in [
        Bug::BackupReadsOneOwner,
        Bug::IncrementIgnoresGap,
        Bug::ManifestBeforeSegments,
        Bug::PruneDuringCreate,
        Bug::RestoreImportsRegister,
        Bug::RestoreRenewsTtl,
    ] {
        CURRENT.set(Some(bug));
        for seed in 0..100 {
            if run(seed).await.is_err() {
                continue 'bugs;
            }
        }
        panic!("no seed finds {bug:?}");
    }
}

async fn run(seed: u64) -> Result<()> {
    let (random, [repository, rival]) = (&mut Random::new(seed), repositories());
    let mut cluster = Model::new(*random.choose(&[3, 5]), random.below(5) as u8);
    (cluster.epoch, cluster.has_logs) = (9, !seed.is_multiple_of(3));
    let (mut expected, mut hints) = (BTreeMap::new(), Vec::new());
    for round in 0..8 {
        for (address, object) in hints.drain(..) {
            cluster.store(&address, &object, cluster.all());
        }
        for _ in 0..if round == 0 { KEYS } else { *random.choose(&[0, 5, 10, 60]) } {
            write(&cluster, random, &mut hints);
        }
        match random.below(12) {
            0 => cluster.log.borrow_mut().iter_mut().for_each(|(_, key)| *key = None),
            // The entries stay behind with the former owners.
            1 => {
                cluster.log.borrow_mut().iter_mut().for_each(|(node, _)| *node = usize::MAX);
                cluster.epoch += 1;
            }
            _ => {}
        }
        if random.below(2) == 0 {
            cluster.down.set(Some(random.index(6)));
        }
        let (crashes, prunes) = (random.below(4) == 0, random.below(4) == 0);
        cluster.pages_left.set(if crashes { random.below(60) } else { u64::MAX });
        let retention = Retention { count: 3, ..Retention::default() };
        let meanwhile = async || {
            if prunes {
                drop(tokio::time::timeout(Duration::from_millis(5), prune(&rival, &retention, &Silent)).await);
                rival.unlock().await;
            }
        };
        match back_up_with(&cluster, &repository, LEASE, meanwhile).await {
            Ok(summary) => drop(expected.insert(summary.id, cluster.contents())),
            Err(error) if !crashes => return Err(error),
            Err(_) => {}
        }
        if random.below(4) == 0 {
            prune(&rival, &retention, &Silent).await?;
        }
    }
    let listed = ids(&repository).await?;
    check(expected.keys().rev().take(3).all(|id| listed.contains(id)), "a backup that was to be kept is gone")?;
    for id in listed {
        check(expected.contains_key(&id), "a backup that failed is listed")?;
        check_restores(&repository, &id, &expected[&id], &cluster, random).await?;
    }
    Ok(())
}

fn address(number: u64) -> Address {
    let (bucket, group) = [("plain", None), ("plain", Some(&b"group"[..])), (STRONG, None)][number as usize % 3];
    Address::named(bucket, group, number.to_string().into())
}

fn write(cluster: &Model, random: &mut Random, hints: &mut Vec<(Address, Object)>) {
    let (address, kind) = (address(random.below(KEYS)), random.below(10));
    if kind < 2 {
        cluster.reap(&address);
    }
    let expires = *random.choose(&[0, hlc::clock_of(cluster.tick() + 1_000_000)]);
    let object = cluster.mint(&address, (kind != 2).then(|| (random.bytes(8).into(), expires)), kind == 3);
    let nodes = random.shuffled(cluster.all().end as u32).into_iter().map(|node| node as usize);
    match kind {
        0 => {}
        // A proposal that is never decided, and a write that reaches its owners after the next backup.
        4 if address.bucket == STRONG => cluster.store(&address, &object, nodes.take(1)),
        4 => hints.push((address, object)),
        _ => cluster.store(&address, &object, nodes.take(cluster.all().end / 2 + 1 + random.index(3))),
    }
}

async fn check_restores(
    from: &Repository,
    id: &str,
    expected: &Contents,
    live: &Model,
    random: &mut Random,
) -> Result<()> {
    let empty = Model::new(1 + random.index(3), random.below(5) as u8);
    restore(from, id, &Selection::default(), &empty).await?;
    check(empty.nodes.borrow().iter().all(|node| contents(node) == *expected), "a restored node differs")?;
    let strong = || (0..KEYS).map(address).filter(|address| address.bucket == STRONG);
    strong().for_each(|address| empty.put(&address, "new"));
    let after = empty.contents();
    let is_new = |address: Address| after.get(&address.store_key).is_some_and(|values| values[0].0 == "new");
    check(strong().all(is_new), "a restored ballot outranks the new cluster's")?;

    let mut wanted = live.contents();
    wanted.extend(expected.clone());
    let selection = Selection { buckets: ["plain", STRONG].map(String::from).into(), ..Selection::default() };
    restore(from, id, &selection, live).await?;
    check(live.contents() == wanted, "a restore into a serving cluster differs")
}

pub(super) fn check(holds: bool, violation: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(AdminError::failed(violation)) }
}
