//! Tests the resolver against a name server whose answers the test sends by hand.

use std::sync::mpsc;

use super::{Arc, Duration, FRESH_FOR, Mutex, Resolver, SocketAddr, io};

const NAME: &str = "n1.db.test:7601";
const SHORT: Duration = Duration::from_millis(10);

fn resolver() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
    let (server, answers) = mpsc::channel();
    let answers = Mutex::new(answers);
    let look_up = move |_: &str| answers.lock().unwrap().recv().unwrap_or_else(|_| Ok(Vec::new()));
    (Resolver { names: Arc::default(), look_up: Arc::new(look_up) }, server)
}

fn at(host: u8) -> Vec<SocketAddr> {
    vec![SocketAddr::from(([127, 0, 0, host], 7601))]
}

#[tokio::test]
async fn a_lookup_outlives_callers_that_time_out() {
    let (resolver, server) = resolver();
    for _ in 0..3 {
        let error = resolver.resolve(NAME, SHORT).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(error.to_string().contains("DNS lookup of n1.db.test has not been answered"), "{error}");
        assert_eq!(resolver.problem(["127.0.0.1:1", NAME]), Some(error.to_string()));
    }
    server.send(Ok(at(1))).unwrap();
    assert_eq!(resolver.resolve(NAME, Resolver::TIMEOUT).await.unwrap(), at(1));
    assert_eq!(resolver.problem([NAME]), None);
}

#[tokio::test]
async fn the_previous_answer_is_used_only_until_the_next_one_arrives() {
    let (resolver, server) = resolver();
    server.send(Ok(at(1))).unwrap();
    resolver.prefetch([NAME]).await;
    tokio::time::sleep(FRESH_FOR).await;
    assert_eq!(resolver.resolve(NAME, Resolver::TIMEOUT).await.unwrap(), at(1));
    let mut name = resolver.begin(NAME);
    server.send(Ok(at(2))).unwrap();
    drop(name.wait_for(|name| name.began.is_none()).await);
    assert_eq!(resolver.resolve(NAME, Resolver::TIMEOUT).await.unwrap(), at(2));
}

#[tokio::test]
async fn a_failure_names_the_lookup_and_is_not_kept() {
    let (resolver, server) = resolver();
    server.send(Err(io::Error::other("no such name"))).unwrap();
    let error = resolver.resolve(NAME, Resolver::TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("DNS lookup of n1.db.test failed (no such name)"), "{error}");
    server.send(Ok(at(1))).unwrap();
    assert_eq!(resolver.resolve(NAME, Resolver::TIMEOUT).await.unwrap(), at(1));
}

#[tokio::test]
async fn an_ip_address_needs_no_name_server() {
    let (resolver, _server) = resolver();
    assert_eq!(resolver.resolve("127.0.0.1:7601", Duration::ZERO).await.unwrap(), at(1));
}
