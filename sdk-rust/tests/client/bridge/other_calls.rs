//! Tests for the language binding calls other than single key operations: connecting, scans, pings and event
//! subscriptions.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use quorate::{
    Client, Error,
    bridge::{self, Answer, Event, Request, ScanOptions, Waiter},
};

use super::{ask, ask_by_outbox, drain, entry, outbox, put, within};
use crate::support::{Cluster, run};

#[test]
fn an_endpoint_that_does_not_answer_is_not_waited_for() {
    let cluster = Cluster::start(1);
    // Accepts connections and never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let builder =
        || Client::builder().endpoints(&cluster.endpoints()).endpoints(&silent.local_addr().unwrap().to_string());
    // Endpoints are tried in random order. A client is connected before its attempt at the silent one would time out.
    let (timeout, waiters) = (Duration::from_secs(20), [(); 6].map(|()| Waiter::new()));
    let deadline = Instant::now() + timeout;
    waiters
        .iter()
        .for_each(|waiter| bridge::connect(builder().connect_timeout(timeout).timeout(timeout), 0, waiter).unwrap());
    assert!(waiters.iter().all(|waiter| matches!(waiter.wait(deadline), Some(Ok(Answer::Connected(_))))));
    cluster.node(0).kill();
    let (outbox, _) = outbox();
    bridge::connect(builder(), 0, &outbox).unwrap();
    let Err(error) = drain(&outbox, 1).remove(0).result else { panic!("nobody answers") };
    assert!(error.message().contains("no answer within") && error.message().contains("refused"), "{error}");
}

#[test]
fn a_scan_comes_page_by_page_and_ends_with_an_empty_one() {
    let cluster = Cluster::start(3);
    let client = run(cluster.client());
    let entries = (0..700).map(|at| entry(&format!("key-{at:03}"), "value")).collect();
    ask(&client, Request::PutMany { entries }).unwrap();
    for values in [false, true] {
        let pages = client.default_bucket().scan_pages(ScanOptions { values, ..ScanOptions::default() });
        let mut keys = Vec::new();
        loop {
            let Ok(Answer::Page(page)) = ask(&client, Request::ScanPage(Arc::clone(&pages))) else { panic!() };
            if page.is_empty() {
                break;
            }
            assert!(page.iter().all(|scanned| scanned.found.is_some() == values && scanned.value_bytes == 5));
            keys.extend(page.into_iter().map(|scanned| scanned.key));
        }
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 700);
    }
    cluster.nodes.iter().for_each(|node| *node.control.scan_fails.lock().unwrap() = true);
    let pages = client.default_bucket().scan_pages(ScanOptions::default());
    assert!(matches!(ask(&client, Request::ScanPage(Arc::clone(&pages))), Err(Error::Unavailable(_))));
    assert!(matches!(ask(&client, Request::ScanPage(pages)), Ok(Answer::Page(page)) if page.is_empty()));
}

#[test]
fn subscribers_are_told_of_nodes_that_go_and_come_and_of_new_layouts() {
    let cluster = Cluster::start(1);
    let client = run(cluster.client());
    let (outbox, _) = outbox();
    client.subscribe(42, &outbox);
    let event = || {
        let ended = drain(&outbox, 1);
        assert!(ended.iter().all(|ended| ended.token == 42));
        match &ended[0].result {
            Ok(Answer::Event(event)) => event.clone(),
            other => panic!("{other:?}"),
        }
    };
    ask(&client, put("k", "v")).unwrap();
    assert!(matches!(event(), Event::NodeUp { name, .. } if name == "n0"));
    cluster.node(0).kill();
    assert!(matches!(event(), Event::NodeDown { name, .. } if name == "n0"));
    cluster.node(0).restart();
    assert!(matches!(event(), Event::NodeUp { .. }));
    let next = crate::support::layout(&[cluster.node(0).address.clone()], 2);
    cluster.publish(&next);
    ask(&client, put("k", "v")).unwrap();
    assert_eq!(event(), Event::Topology { epoch: 2, generation: 0 });
}

#[test]
fn a_page_survives_an_owner_that_does_not_answer_and_ends_in_time_when_none_does() {
    let cluster = Cluster::start(3);
    let client = run(cluster.client());
    let entries = (0..100).map(|at| entry(&format!("key-{at:03}"), "value")).collect();
    ask(&client, Request::PutMany { entries }).unwrap();
    *cluster.node(0).control.silent.lock().unwrap() = true;
    let options = ScanOptions { call: within(10_000), ..ScanOptions::default() };
    let pages = client.default_bucket().scan_pages(options.clone());
    let mut keys = 0;
    loop {
        let Ok(Answer::Page(page)) = ask(&client, Request::ScanPage(Arc::clone(&pages))) else {
            panic!("it has two more owners")
        };
        if page.is_empty() {
            break;
        }
        keys += page.len();
    }
    assert_eq!(keys, 100);
    *cluster.node(0).control.silent.lock().unwrap() = false;
    let client = run(cluster.builder_without_timeouts().connect()).unwrap();
    cluster.nodes.iter().for_each(|node| *node.control.silent.lock().unwrap() = true);
    let pages = client.default_bucket().scan_pages(ScanOptions { call: within(300), ..options });
    assert!(matches!(ask(&client, Request::ScanPage(pages)), Err(Error::Timeout(_))));
}

#[test]
fn a_ping_tells_of_each_node_also_when_one_is_silent_and_one_is_gone() {
    let cluster = Cluster::start(3);
    let client = run(cluster.builder_without_timeouts().connect()).unwrap();
    *cluster.node(1).control.silent.lock().unwrap() = true;
    cluster.node(2).kill();
    let Ok(Answer::Pings(pings)) = ask_by_outbox(&client, Request::Ping, &within(5_000)) else {
        panic!("it has an answer")
    };
    assert!(pings[0].took.is_ok());
    assert!(matches!(pings[1].took, Err(Error::Timeout(_))), "{:?}", pings[1].took);
    assert!(matches!(pings[2].took, Err(Error::Connection(_))), "{:?}", pings[2].took);
}
