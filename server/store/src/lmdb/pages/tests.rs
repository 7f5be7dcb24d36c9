//! Tests that scan tables with the validating page reader and compare the result with LMDB's, in intact, truncated and
//! corrupt files.

use std::{collections::BTreeMap, fs::File, ops::ControlFlow, os::unix::fs::FileExt};

use dynamo::random::Random;

use super::{MAIN_TREE_AT, Pages, TREE_BYTES};
use crate::{
    error::PageError,
    lmdb::{
        audit::{audit_file, is_truncated},
        header,
        schema::DATA_FILE,
        tables::Environment,
    },
};

/// Creates an environment whose table has entries of all kinds. Also returns those entries.
fn filled(directory: &std::path::Path) -> (Environment, BTreeMap<Vec<u8>, Vec<u8>>) {
    let environment = Environment::open(directory, 1 << 26).unwrap();
    let mut model = BTreeMap::new();
    for round in 0..8_u32 {
        let mut transaction = environment.env.write_txn().unwrap();
        for number in 0..900_u32 {
            let key = (number.wrapping_mul(2_654_435_761) ^ round).to_be_bytes().repeat(8);
            let value = vec![round as u8; if number % 50 == 0 { 9_000 } else { (number % 200) as usize }];
            environment.metadata.put(&mut transaction, &key, &value).unwrap();
            model.insert(key, value);
        }
        transaction.commit().unwrap();
    }
    (environment, model)
}

#[test]
fn a_walk_sees_what_lmdb_holds_from_any_key_on() {
    let directory = tempfile::tempdir().unwrap();
    let (environment, model) = filled(directory.path());
    let file = File::open(directory.path().join(DATA_FILE)).unwrap();
    let pages = Pages::of(&environment.env, &file).unwrap();
    let tree = pages.table("stamps").unwrap();
    assert_eq!(tree.entries, model.len() as u64);
    assert!(tree.depth >= 3, "a tree this low tests no branches of branches");
    let starts = [None, Some(vec![0; 32]), Some(vec![0x80; 32]), Some(vec![0xff; 32]), model.keys().nth(77).cloned()];
    for from in starts {
        let mut seen = Vec::new();
        let is_end = pages.walk(&tree, from.as_deref(), &mut |key, value| {
            seen.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        });
        assert_eq!(is_end, Ok(true));
        let expected: Vec<_> = model.iter().filter(|(key, _)| from.as_ref().is_none_or(|from| *key >= from)).collect();
        assert!(seen.iter().map(|(key, value)| (key, value)).eq(expected), "from {from:?}");
    }
    let mut count = 0;
    let stopped = pages.walk(&tree, None, &mut |_, _| {
        count += 1;
        if count == 10 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    assert_eq!((stopped, count), (Ok(false), 10));
}

#[test]
fn a_file_is_truncated_if_it_lacks_a_page_in_use_and_not_if_lmdb_left_free_ones_unwritten() {
    let directory = tempfile::tempdir().unwrap();
    let environment = Environment::open(directory.path(), 1 << 28).unwrap();
    let (path, mut short) = (directory.path().join(DATA_FILE), 0);
    // From the 256th transaction on, the free list's integer keys are no longer in byte order.
    for round in 0..260_u32 {
        let mut transaction = environment.env.write_txn().unwrap();
        environment.metadata.put(&mut transaction, &round.to_be_bytes(), &[1; 3_000]).unwrap();
        let longer_than_all_before = 4_000 << round.saturating_sub(250);
        environment.metadata.put(&mut transaction, b"passing", &vec![1; longer_than_all_before]).unwrap();
        environment.metadata.delete(&mut transaction, b"passing").unwrap();
        transaction.commit().unwrap();
        let (header, file) = (header::read(&path, &environment.file).unwrap(), &*environment.file);
        let length = file.metadata().unwrap().len();
        short += usize::from(length < header.end());
        assert!(!is_truncated(file, &header, length), "round {round}");
        let root = Pages::of(&environment.env, file).unwrap().table("stamps").unwrap().root;
        assert!(is_truncated(file, &header, (root + 1) * header.page_bytes - 1), "round {round}");
    }
    assert!(short > 5, "LMDB left the last page unwritten only {short} times");
}

#[test]
fn a_flipped_bit_in_any_page_changes_nothing_is_noticed_or_is_in_a_value_or_key() {
    let directory = tempfile::tempdir().unwrap();
    let (environment, model) = filled(directory.path());
    let file = File::options().read(true).write(true).open(directory.path().join(DATA_FILE)).unwrap();
    let (mut noticed, mut random) = (0, Random::new(9));
    for _ in 0..600 {
        // Half of them where a page describes its layout, which is a small part of it.
        let page = 2 + random.below(environment.env.info().last_page_number as u64 - 2);
        let part = *random.choose(&[64, 4_096]);
        let at = page * 4_096 + random.below(part);
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 1 << random.below(8)], at).unwrap();
        let mut different = 0;
        let pages = Pages::of(&environment.env, &file).map_err(|_| PageError::Content("no tables"));
        let walked = pages.and_then(|pages| {
            pages.walk(&pages.table("stamps")?, None, &mut |key, value| {
                different += usize::from(model.get(key).is_none_or(|expected| expected != value));
                ControlFlow::Continue(())
            })
        });
        noticed += usize::from(walked.is_err());
        assert!(different <= 1 || walked.is_err(), "one bit changed {different} entries and nothing was noticed");
        file.write_all_at(&byte, at).unwrap();
    }
    assert!(noticed > 10, "only {noticed} of 600 were noticed");
}

#[test]
fn an_audit_reads_the_leaves_of_a_table_up_to_its_limit() {
    let directory = tempfile::tempdir().unwrap();
    let (environment, _) = filled(directory.path());
    let file = File::options().read(true).write(true).open(directory.path().join(DATA_FILE)).unwrap();
    let pages = Pages::of(&environment.env, &file).unwrap();
    assert_eq!(pages.audit().unwrap().damage, None);
    let (tree, cursor) = (pages.table("stamps").unwrap(), pages.seek("stamps", &[0x80]).unwrap());
    let (branch, leaf) = (cursor.path[1].0.number, cursor.path[cursor.path.len() - 1].0.number);
    file.write_all_at(&[0; 16], leaf * 4_096).unwrap();
    assert!(pages.audit_within(tree.leaves).is_err() && pages.audit_within(tree.leaves - 1).is_ok());
    file.write_all_at(&[0; 16], branch * 4_096).unwrap();
    assert!(pages.audit_within(tree.branches).is_err() && pages.audit_within(tree.branches - 1).is_ok());
}

#[test]
fn a_root_that_is_an_old_copy_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    drop(filled(directory.path()));
    let path = directory.path().join(DATA_FILE);
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let header = header::read(&path, &file).unwrap();
    assert_eq!(audit_file(&file, &header).unwrap().damage, None);
    let mut older = [0; TREE_BYTES];
    file.read_exact_at(&mut older, (1 - header.in_use) * 4_096 + MAIN_TREE_AT as u64).unwrap();
    file.write_all_at(&older, header.in_use * 4_096 + MAIN_TREE_AT as u64).unwrap();
    assert!(audit_file(&file, &header).is_err());
}
