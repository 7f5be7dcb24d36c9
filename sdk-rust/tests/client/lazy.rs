//! Tests for calls made while a lazy client (one that connects on first use) is still connecting: timeouts, ordering,
//! cancellation, failed connection attempts and closing.

use std::{
    io::{self, ErrorKind},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use dynamo::operation::Action;
use futures_util::{FutureExt, StreamExt};
use quorate::{
    Builder, Client, Error,
    bridge::{Answer, CallOptions, Ended, Outbox, PutEntry, Request, Ticket},
};

use crate::support::{Cluster, NEVER, TEST_TIMEOUT, run};

/// A seed address that accepts connections but does not respond, which keeps a client connecting as long as a test
/// needs.
struct Seed(TcpListener);

impl Seed {
    fn new() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").unwrap())
    }

    fn builder(&self) -> Builder {
        let builder = Client::builder().url(&format!("quorate://{}", self.0.local_addr().unwrap()));
        builder.timeout(NEVER).attempt_timeout(NEVER).connect_timeout(NEVER)
    }

    /// Proxies the pending connection to a node.
    fn answer(&self, cluster: &Cluster) {
        let client = self.0.accept().unwrap().0;
        let node = TcpStream::connect(cluster.endpoints().split(',').next().unwrap()).unwrap();
        for (mut from, mut to) in [(client.try_clone().unwrap(), node.try_clone().unwrap()), (node, client)] {
            thread::spawn(move || io::copy(&mut from, &mut to));
        }
    }
}

fn put(client: &Client, outbox: &Arc<Outbox>, token: u64) -> Result<Ticket, Error> {
    let put = Request::Put(PutEntry::new(token.to_string(), "value"));
    client.default_bucket().call(put, &CallOptions::default(), token, outbox)
}

fn answers(outbox: &Outbox, count: usize) -> Vec<Ended> {
    let (mut ended, began) = (Vec::new(), Instant::now());
    while ended.len() < count {
        assert!(began.elapsed() < TEST_TIMEOUT, "only {ended:?}");
        thread::sleep(Duration::from_millis(1));
        outbox.drain(&mut ended);
    }
    ended
}

/// The keys of the puts that reached a node, in their order.
fn written(cluster: &Cluster) -> Vec<String> {
    let operations = cluster.seen().into_iter().map(|seen| seen.operation);
    let puts = operations.filter(|operation| matches!(operation.action, Action::Put { .. }));
    puts.map(|put| String::from_utf8_lossy(&put.address.key).into_owned()).collect()
}

#[test]
fn an_unused_client_opens_no_connection_and_no_file_and_can_be_closed() {
    let seed = Seed::new();
    let client = seed.builder().tls_ca("/nowhere/ca.crt").io_threads(3).lazy().unwrap();
    let _unsent =
        (client.bucket("b").max_staleness(NEVER).get("key"), client.scan(), client.watch(), format!("{client:?}"));
    assert_eq!(client.close().now_or_never(), Some(()), "there is no thread to wait for");
    assert!(matches!(run(client.get("key")), Err(Error::ClientClosed(_))));
    assert!(matches!(run(client.stats()), Err(Error::ClientClosed(_))));
    assert!(client.ring().members.is_empty());
    drop(seed.builder().lazy().unwrap());
    seed.0.set_nonblocking(true).unwrap();
    assert_eq!(seed.0.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    let error = run(seed.builder().tls_ca("/nowhere/ca.crt").lazy().unwrap().get("key")).unwrap_err();
    assert!(error.message().contains("/nowhere/ca.crt"), "{error}");
}

#[test]
fn waiting_calls_keep_their_order_and_cancelled_ones_are_not_sent() {
    let (cluster, seed, outbox) = (Cluster::start(1), Seed::new(), Outbox::new(|| {}));
    let client = seed.builder().lazy().unwrap();
    let tickets: Vec<Ticket> = (0..50).map(|token| put(&client, &outbox, token).unwrap()).collect();
    client.withdraw(tickets[7]);
    assert!(client.put("dropped", "value").now_or_never().is_none());
    seed.answer(&cluster);
    (50..100).for_each(|token| _ = put(&client, &outbox, token).unwrap());
    assert!(answers(&outbox, 99).iter().all(|ended| ended.result.is_ok()));
    assert_eq!(written(&cluster), (0..100).filter(|key| *key != 7).map(|key| key.to_string()).collect::<Vec<_>>());
}

#[test]
fn a_ticket_from_before_the_connection_cancels_its_operation_afterward() {
    let (cluster, seed, outbox) = (Cluster::start(1), Seed::new(), Outbox::new(|| {}));
    let (client, gate) = (seed.builder().lazy().unwrap(), cluster.block_node(0));
    let ticket = put(&client, &outbox, 0).unwrap();
    seed.answer(&cluster);
    gate.wait_until_reached();
    client.withdraw(ticket);
    assert_eq!(run(client.stats()).unwrap().cancelled, 1);
}

#[test]
fn each_call_times_out_by_itself_and_the_attempt_continues() {
    let (cluster, seed, outbox) = (Cluster::start(1), Seed::new(), Outbox::new(|| {}));
    let client = seed.builder().lazy().unwrap();
    put(&client, &outbox, 0).unwrap();
    let hasty = client.bucket("b").timeout(Duration::from_millis(10));
    let errors = run(async {
        [
            hasty.put("late", "value").await.unwrap_err(),
            hasty.get_many(["key"]).return_errors().await.remove(0).unwrap_err(),
            hasty.increment("key", 1).await.unwrap_err(),
            hasty.update("key", |_| "value").await.unwrap_err(),
            hasty.scan().next().await.unwrap().unwrap_err(),
            hasty.watch().start().await.unwrap_err(),
            hasty.explain("key").await.unwrap_err(),
        ]
    });
    for error in errors {
        assert!(
            error.code() == "timeout" && error.message().contains("connecting") && !error.maybe_applied(),
            "{error}"
        );
    }
    seed.answer(&cluster);
    assert!(answers(&outbox, 1)[0].result.is_ok());
    assert_eq!(written(&cluster), ["0"]);
}

#[test]
fn a_failed_attempt_fails_its_calls_and_the_next_call_tries_again() {
    let (cluster, seed, outbox) = (Cluster::start(1), Seed::new(), Outbox::new(|| {}));
    let client = seed.builder().io_threads(2).lazy().unwrap();
    put(&client, &outbox, 0).unwrap();
    client.default_bucket().call(Request::Ready, &CallOptions::default(), 1, &outbox).unwrap();
    drop(seed.0.accept().unwrap());
    let failed = answers(&outbox, 1).remove(0).result.unwrap_err();
    assert!(failed.code() == "connection" && failed.message().contains("no node could be reached"), "{failed}");
    assert!(failed.retryable() && !failed.maybe_applied());
    put(&client, &outbox, 2).unwrap();
    seed.answer(&cluster);
    while !answers(&outbox, 1).iter().any(|ended| ended.token == 2 && ended.result.is_ok()) {}
    assert_eq!(written(&cluster), ["2"]);
}

#[test]
fn one_call_more_than_may_wait_is_refused_and_so_is_an_invalid_one() {
    let (seed, outbox) = (Seed::new(), Outbox::new(|| {}));
    let client = seed.builder().waiting(2).lazy().unwrap();
    assert!(matches!(run(client.get("")), Err(Error::InvalidRequest(_))));
    let tickets = [0, 1].map(|token| put(&client, &outbox, token).unwrap());
    assert!(matches!(put(&client, &outbox, 2), Err(Error::Overloaded(_))));
    client.withdraw(tickets[0]);
    put(&client, &outbox, 3).unwrap();
}

#[test]
fn closing_during_the_attempt_finishes_accepted_writes() {
    let (cluster, seed, outbox) = (Cluster::start(1), Seed::new(), Outbox::new(|| {}));
    let client = seed.builder().lazy().unwrap();
    put(&client, &outbox, 0).unwrap();
    client.default_bucket().call(Request::Close, &CallOptions::default(), 1, &outbox).unwrap();
    assert!(matches!(put(&client, &outbox, 2), Err(Error::ClientClosed(_))));
    drop(client);
    seed.answer(&cluster);
    let results: Vec<_> = answers(&outbox, 2).into_iter().map(|ended| ended.result).collect();
    assert!(matches!(results[..], [Ok(Answer::Stored(_)), Ok(Answer::Closed)]), "{results:?}");
}

#[test]
fn closing_ends_an_attempt_that_no_operation_waits_for() {
    let (seed, outbox) = (Seed::new(), Outbox::new(|| {}));
    let client = seed.builder().io_threads(2).lazy().unwrap();
    assert!(client.put("dropped", "value").now_or_never().is_none());
    client.default_bucket().call(Request::Stats, &CallOptions::default(), 0, &outbox).unwrap();
    let _connection = seed.0.accept().unwrap();
    run(client.close());
    assert!(matches!(answers(&outbox, 1)[0].result, Err(Error::ClientClosed(_))));
}
