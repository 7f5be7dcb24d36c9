//! Tests that a language binding's batch delivers one answer, with a result for each entry, even if its entries
//! complete on several I/O threads at the same time.

use bytes::Bytes;
use quorate::{
    Error, Lookup,
    bridge::{Answer, Request, Waiter},
};

use super::{ask, entry, far, within};
use crate::support::{Cluster, block_io_thread, run};

/// The number of batches of each kind. Each is another chance for two threads to complete a batch at the same moment.
const ROUNDS: usize = 1500;

/// Entries per batch: a few for each thread, so that they complete at about the same time.
const ENTRIES: usize = 6;

#[test]
fn a_batch_that_several_threads_end_has_every_result() {
    let cluster = Cluster::start(3);
    let client = run(cluster.builder().io_threads(3).connect()).unwrap();
    let names: Vec<String> = (0..ENTRIES).map(|at| format!("key {at}")).collect();
    for round in 0..ROUNDS {
        let value = format!("value {round}");
        if round % 10 == 0 {
            let entries = names.iter().map(|name| entry(name, &value)).collect();
            let Ok(Answer::Writes(written)) = ask(&client, Request::PutMany { entries }) else {
                panic!("round {round}")
            };
            assert_eq!(written.len(), ENTRIES, "round {round}");
            written.into_iter().for_each(|stored| drop(stored.unwrap()));
        }
        // Invalid keys fail in the caller's thread, before, between and after the others.
        let mut keys: Vec<Bytes> = names.iter().map(|name| Bytes::copy_from_slice(name.as_bytes())).collect();
        keys.insert(round % (ENTRIES + 1), Bytes::new());
        let Ok(Answer::Reads(reads)) = ask(&client, Request::GetMany { keys }) else { panic!("round {round}") };
        assert_eq!(reads.len(), ENTRIES + 1, "round {round}");
        for (at, read) in reads.iter().enumerate() {
            match read {
                Ok(Lookup::Found(found)) => assert!(found.siblings()[0].value.starts_with(b"value "), "{round}"),
                Ok(Lookup::Absent(_)) => panic!("round {round}: entry {at} is missing"),
                Err(error) => assert_eq!(at, round % (ENTRIES + 1), "round {round}: {error}"),
            }
        }
    }
}

#[test]
fn a_batch_that_no_io_thread_answers_in_time_has_a_result_for_each_entry() {
    let cluster = Cluster::start(1);
    let client = run(cluster.client());
    let gate = block_io_thread(&client);
    let waiter = Waiter::new();
    let entries = vec![entry("a", "1"), entry("", "no key"), entry("b", "2")];
    // Entries are reported as `maybe_applied` only if this thread submits them before the deadline.
    client.default_bucket().call(Request::PutMany { entries }, &within(3_000), 1, &waiter).unwrap();
    let Some(Ok(Answer::Writes(written))) = waiter.wait(far()) else { panic!("the batch has no results") };
    let [Err(late), Err(wrong), Err(_)] = &written[..] else { panic!("{written:?}") };
    assert!(matches!(late, Error::Timeout(_)) && late.maybe_applied(), "{late}");
    assert!(matches!(wrong, Error::InvalidRequest(_)), "{wrong}");
    drop(gate);
    assert!(
        matches!(ask(&client, Request::Exists { key: "k".into() }), Ok(Answer::Exists(false))),
        "the client goes on"
    );
}
