//! Tests that every kind of call works as the first call of a lazy client (one that connects on first use), against
//! real nodes.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use quorate::{
    Client, ConflictRule, Level, NodeIndex, Session,
    bridge::{Answer, CallOptions, Request, ScanOptions, Waiter},
    testing::LocalCluster,
};
use quorate_tests::{TEST_TIMEOUT, run};

#[test]
fn every_first_call_sees_the_real_layout() {
    let builder = LocalCluster::builder().set("buckets", r#"{safe={level="quorum"}}"#);
    let cluster = builder.bucket("strong", ConflictRule::Strong).start().expect("a cluster");
    // A strong bucket rejects the URL's level `one`, and the bucket `safe` has its own default level.
    let url = format!("{}/strong?level=one", cluster.url());
    let lazy =
        || Client::builder().url(&url).timeout(TEST_TIMEOUT).connect_timeout(TEST_TIMEOUT).lazy().expect("a URL");
    let bucket = |name: &str| lazy().bucket(name);
    run(async {
        lazy().put("key", "value").if_absent().await.expect("a conditional put");
        assert_eq!(bucket("strong").get("key").await.expect("a get").expect("a value").text().unwrap(), "value");
        assert_eq!(bucket("safe").put("key", "value").await.expect("a put").receipt.need, 2);
        assert_eq!(bucket("other").put("key", "value").await.expect("a put").receipt.need, 1);
        assert_eq!(bucket("strong").increment("count", 2).await.expect("an increment"), 2);
        bucket("strong").compare_and_set("count", "2", "3").await.expect("a compare-and-set");
        assert_eq!(bucket("other").update("key", |_| "next").await.expect("an update").receipt.need, 1);
        assert_eq!(bucket("safe").update("key", |_| "next").await.expect("an update").receipt.need, 2);
        bucket("strong").lock("lock", TEST_TIMEOUT).await.expect("a lock").release().await.expect("a release");
        assert!(
            lazy().get_many(["key", "count"]).return_errors().await.iter().all(|found| matches!(found, Ok(Some(_))))
        );
        assert_eq!(lazy().scan().map(|scanned| scanned.expect("a key")).count().await, 2);
        assert!(bucket("strong").max_staleness(TEST_TIMEOUT).get("key").await.expect("a get").is_some());

        let session = Session::new();
        bucket("other").session(&session).put("own", "write").await.expect("a put");
        assert!(bucket("other").session(&session).get("own").await.expect("a get").is_some());

        let mut watch = bucket("safe").watch();
        watch.start().await.expect("a watch");
        bucket("safe").put("watched", "value").await.expect("a put");
        while watch.next().await.expect("it goes on").expect("a change").key != "watched" {}

        assert_eq!(lazy().stats().await.expect("statistics").nodes.len(), 3);
        assert_eq!(lazy().explain("key").await.expect("an explanation").owners.len(), 3);
        assert_eq!(lazy().ping().await.len(), 3);
        assert_eq!(lazy().status(NodeIndex(2)).await.expect("a status").name, "n3");
        assert_eq!(lazy().buckets().await.expect("a list").len(), 2);

        // The request is built before the client connects, and sent afterward.
        let db = lazy();
        let early = db.bucket("other").put("key", "value");
        db.ready().await.expect("a connection");
        assert_eq!(early.await.expect("a put").receipt.need, 1);
    });
    assert!(lazy().ring().is_strong("strong"));

    let ask = |bucket: &quorate::Bucket, request: Request| {
        let waiter = Waiter::new();
        bucket.call(request, &CallOptions::default(), 0, &waiter).expect("it is accepted");
        waiter.wait(Instant::now() + TEST_TIMEOUT + Duration::from_secs(1)).expect("an answer").expect("a success")
    };
    let first = |ask_for: Request| ask(&bucket("strong"), ask_for);
    let increment = Request::Increment {
        key: "count".into(),
        by: 1,
        bounds: (None, None),
        ttl_if_new: None,
        bucket_ttl: None,
        magnitude_max: None,
    };
    assert!(matches!(first(increment), Answer::Values(sum) if sum == ["4"]));
    assert!(matches!(first(Request::GetMany { keys: vec!["key".into()] }), Answer::Reads(reads) if reads[0].is_ok()));
    assert!(matches!(first(Request::Ping), Answer::Pings(pings) if pings.len() == 3));
    assert!(matches!(first(Request::Stats), Answer::Stats(stats) if stats.epoch > 0));
    let strong = bucket("strong");
    let update = strong.begin_update("count".into(), &CallOptions::default());
    assert!(matches!(ask(&strong, Request::UpdateRead(update)), Answer::Values(values) if values == ["4"]));
    let safe = bucket("safe").level(Level::All);
    let pages = safe.scan_pages(ScanOptions::default());
    assert!(matches!(ask(&safe, Request::ScanPage(pages)), Answer::Page(page) if !page.is_empty()));
}
