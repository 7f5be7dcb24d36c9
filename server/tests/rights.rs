//! Users and their rights over a node's port: every method refuses a caller who may not call it, rights hold at every node, and limits, tokens
//! and connections can be changed while clients work.

#[path = "support/cluster.rs"]
#[allow(dead_code, unreachable_pub)]
mod cluster;

use std::{cell::Cell, net::SocketAddr};

use bytes::Bytes;
use capnp::{any_pointer, capability::FromClientHook, traits::HasTypeId};
use cluster::{Client, Cluster, Options, code, delete, get, is_stored, local, put, until, values};
use dynamo::{
    access::{BucketLimits, Limits, Right, Role, Token, UserChange},
    operation::{Address, Basis, ErrorCode, Failure, Operation, Outcome},
};
use schema::{
    admin_capnp::{admin, refused_call},
    convert::{
        ClientsRequest, ConnectedClient, HelloRequest, Users, UsersRequest, decode_optional_failure, decode_scan_page,
    },
    kv_capnp::kv,
};

const TOKENS: [&str; 2] = ["root.operator", "ann.reads-and-writes"];

fn hello(token: &str) -> HelloRequest {
    let credentials = Bytes::copy_from_slice(token.as_bytes());
    HelloRequest { protocol_min: 1, protocol_max: 1, client: "test".into(), credentials, ..Default::default() }
}

async fn connect(address: SocketAddr, token: &str) -> Client {
    Client::introduce(address, &hello(token)).await.unwrap()
}

fn token(text: &str) -> Token {
    Token { hash: *blake3::hash(text.as_bytes()).as_bytes(), expires_ms: 0 }
}

fn user(token_text: &str, rights: &[(Role, &str)]) -> UserChange {
    let grant = rights.iter().map(|(role, buckets)| Right { role: *role, buckets: (*buckets).to_owned() });
    let name = token_text.split('.').next().unwrap().to_owned();
    UserChange { name, grant: grant.collect(), add_token: Some(token(token_text)), ..UserChange::default() }
}

async fn users(client: &Client, request: UsersRequest) -> Result<Users, Failure> {
    let mut call = client.admin.users_request();
    request.encode(call.get().init_request());
    let response = call.send().promise.await.unwrap();
    Users::decode(response.get().unwrap().get_reply().unwrap())
}

async fn change(client: &Client, change: UserChange) {
    users(client, UsersRequest::User(change)).await.unwrap();
}

async fn clients(client: &Client, request: ClientsRequest) -> Vec<ConnectedClient> {
    let mut call = client.admin.clients_request();
    request.encode(call.get().init_request());
    let response = call.send().promise.await.unwrap();
    ConnectedClient::decode_all(response.get().unwrap().get_reply().unwrap()).unwrap()
}

/// An operation in another bucket than the default one.
fn within(bucket: &'static str, mut operation: Operation) -> Operation {
    operation.address = Address::new(Bytes::from_static(bucket.as_bytes()), operation.address.key);
    operation
}

/// A cluster with an operator, and a user who reads `carts` and writes to all buckets that begin with `log`.
fn guarded(nodes: usize) -> Cluster {
    let cluster = Cluster::start_with(Options { nodes, replicas: 3, settings: Vec::new() });
    local(async {
        let anybody = cluster.client(0).await;
        change(&anybody, user(TOKENS[0], &[(Role::Operator, "*")])).await;
        let root = connect(cluster.addresses[0], TOKENS[0]).await;
        change(&root, user(TOKENS[1], &[(Role::Read, "carts"), (Role::Write, "log*")])).await;
    });
    cluster
}

/// How many methods an interface has.
fn methods(schema: &str) -> u16 {
    let lines = schema.lines().skip_while(|line| !line.starts_with("interface ")).take_while(|line| *line != "}");
    u16::try_from(lines.filter(|line| line.contains("(request :")).count()).unwrap()
}

/// Calls a method by its number, and returns its error as every reply has it.
async fn call(client: &capnp::capability::Client, interface: u64, method: u16) -> Result<(), Failure> {
    let request = client.new_call::<any_pointer::Owned, refused_call::Owned>(interface, method, None);
    let response = request.send().promise.await.unwrap();
    let reply = response.get().unwrap().get_reply().unwrap();
    decode_optional_failure(reply.has_error(), reply.get_error())
}

#[test]
fn every_method_refuses_who_may_not_call_it() {
    let cluster = guarded(1);
    local(async {
        let (ann, stranger) = (connect(cluster.addresses[0], TOKENS[1]).await, cluster.client(0).await);
        let admin_of = |client: &Client| capnp::capability::Client::new(client.admin.clone().into_client_hook());
        let count = methods(include_str!("../../schema/admin.capnp"));
        assert!(count >= 17);
        for method in 0..count {
            let refused = call(&admin_of(&ann), admin::Client::TYPE_ID, method).await.unwrap_err();
            assert_eq!(refused.code, ErrorCode::Forbidden, "method {method}: {}", refused.message);
            let refused = call(&admin_of(&stranger), admin::Client::TYPE_ID, method).await.unwrap_err();
            assert_eq!(refused.code, ErrorCode::Unauthenticated, "method {method}: {}", refused.message);
        }
        // A method that the node does not know is no way around the rules either.
        assert_eq!(
            call(&admin_of(&ann), admin::Client::TYPE_ID, count).await.unwrap_err().code,
            ErrorCode::Unsupported
        );

        assert_eq!(methods(include_str!("../../schema/kv.capnp")), 8, "a new method needs a case here");
        for (client, expected) in [(&ann, ErrorCode::Forbidden), (&stranger, ErrorCode::Unauthenticated)] {
            for operation in [get("k"), put("k", b"v", Basis::Local), delete("k", Basis::Local)] {
                assert_eq!(code(&client.alone(&operation).await), Some(expected));
                assert_eq!(code(&client.one(operation).await), Some(expected));
            }
            let response = client.kv.scan_request().send().promise.await.unwrap();
            let page = decode_scan_page(response.get().unwrap().get_reply().unwrap());
            assert_eq!(page.unwrap_err().code, expected);
            let kv = capnp::capability::Client::new(client.kv.clone().into_client_hook());
            let changes = call(&kv, kv::Client::TYPE_ID, 7).await;
            assert_eq!(changes.unwrap_err().code, expected, "the changes of all buckets");
        }
        // What clients need for finding the nodes is for all users.
        let kv = capnp::capability::Client::new(stranger.kv.clone().into_client_hook());
        for method in [4, 6] {
            assert_eq!(call(&kv, kv::Client::TYPE_ID, method).await.unwrap_err().code, ErrorCode::Unauthenticated);
        }
        ann.status().await;
    });
}

#[test]
fn rights_are_checked_for_each_operation_and_at_every_node() {
    let mut cluster = guarded(3);
    local(async {
        for address in &cluster.addresses {
            until(async || {
                let client = Client::introduce(*address, &hello(TOKENS[1])).await;
                match client {
                    Ok(client) => code(&client.one(get("k")).await) == Some(ErrorCode::Forbidden),
                    Err(_) => false,
                }
            })
            .await;
        }
        let ann = connect(cluster.addresses[2], TOKENS[1]).await;
        let batch = [
            within("carts", get("k")),
            within("carts", put("k", b"v", Basis::Local)),
            within("log-eu", put("k", b"v", Basis::Local)),
            within("log-eu", get("k")),
            get("k"),
        ];
        let replies = ann.execute(&batch).await;
        let codes: Vec<Option<ErrorCode>> = replies.iter().map(code).collect();
        let forbidden = Some(ErrorCode::Forbidden);
        assert_eq!(codes, [None, forbidden, None, forbidden, forbidden]);
        let Outcome::Failed(failure) = &replies[1].outcome else { panic!("{replies:?}") };
        assert!(failure.message.contains("quorate auth grant ann --write carts"), "{}", failure.message);

        // A right that is given counts for connections that there are, also at other nodes.
        let root = connect(cluster.addresses[0], TOKENS[0]).await;
        let grant = vec![Right { role: Role::Owner, buckets: "carts".to_owned() }];
        change(&root, UserChange { name: "ann".to_owned(), grant, ..UserChange::default() }).await;
        until(async || is_stored(&ann.one(within("carts", put("k", b"v", Basis::Local))).await)).await;
        assert_eq!(values(&ann.one(within("carts", get("k"))).await), [b"v"]);
    });
    // Users are still known after a restart, also where they were not changed.
    cluster.stop_node(1);
    cluster.start_node(1);
    local(async {
        assert_eq!(code(&cluster.client(1).await.one(get("k")).await), Some(ErrorCode::Unauthenticated));
        assert!(code(&connect(cluster.addresses[1], TOKENS[1]).await.one(within("carts", get("k"))).await).is_none());
    });
}

#[test]
fn tokens_are_replaced_and_connections_ended_while_clients_work() {
    let cluster = guarded(1);
    local(async {
        let (address, again) = (cluster.addresses[0], "ann.another");
        let root = connect(address, TOKENS[0]).await;
        let before = connect(address, TOKENS[1]).await;
        let of_ann = || UserChange { name: "ann".to_owned(), ..UserChange::default() };
        change(&root, UserChange { add_token: Some(token(again)), ..of_ann() }).await;
        let after = connect(address, again).await;
        let read = || within("carts", get("k"));
        assert!(code(&before.one(read()).await).is_none() && code(&after.one(read()).await).is_none());
        change(&root, UserChange { remove_tokens: vec![token(TOKENS[1]).name()], ..of_ann() }).await;
        assert_eq!(code(&before.one(read()).await), Some(ErrorCode::Unauthenticated));
        assert!(code(&after.one(read()).await).is_none());
        let refused = Client::introduce(address, &hello(TOKENS[1])).await.map(drop).unwrap_err();
        assert_eq!(refused.code, ErrorCode::Unauthenticated);

        let listed = clients(&root, ClientsRequest::default()).await;
        let ann: Vec<_> = listed.iter().filter(|client| client.user == "ann").collect();
        assert_eq!(ann.len(), 2, "{listed:?}");
        assert!(ann.iter().any(|client| client.operations == 2) && ann.iter().all(|client| !client.is_encrypted));
        clients(&root, ClientsRequest { end_user: "ann".to_owned(), ..Default::default() }).await;
        after.connection.closed().await;
        assert!(root.connection.reason().is_none());
        until(async || clients(&root, ClientsRequest::default()).await.iter().all(|client| client.user != "ann")).await;
    });
}

#[test]
fn who_has_used_its_limits_is_told_how_long_to_wait() {
    let cluster = guarded(1);
    local(async {
        let root = connect(cluster.addresses[0], TOKENS[0]).await;
        let ann = connect(cluster.addresses[0], TOKENS[1]).await;
        let limits = Limits { operations: 100, bytes: 0 };
        change(&root, UserChange { name: "ann".to_owned(), limits: Some(limits), ..UserChange::default() }).await;
        let batch = vec![within("carts", get("k")); 300];
        assert_eq!(ann.execute(&batch).await.len(), 300);
        let Outcome::Failed(failure) = ann.one(within("carts", get("k"))).await.outcome else { panic!("no limit") };
        assert_eq!(failure.code, ErrorCode::Overloaded);
        assert!((1_000..=2_000).contains(&failure.retry_after_ms) && failure.retryable, "{failure:?}");
        // Others do not wait, unless the bucket has a limit, too.
        assert!(code(&root.one(within("carts", get("k"))).await).is_none());
        let limits = BucketLimits { rates: Limits { operations: 0, bytes: 1 }, stored_bytes: 0 };
        users(&root, UsersRequest::Bucket { bucket: "carts".to_owned(), limits }).await.unwrap();
        assert!(code(&root.one(within("carts", get("k"))).await).is_none());
        assert_eq!(code(&root.one(within("carts", get("k"))).await), Some(ErrorCode::Overloaded));
        assert!(code(&root.one(get("k")).await).is_none());
        // The same with the operations of a bucket, and the bytes of a user.
        let limits = BucketLimits { rates: Limits { operations: 1, bytes: 0 }, stored_bytes: 0 };
        users(&root, UsersRequest::Bucket { bucket: "logs".to_owned(), limits }).await.unwrap();
        assert_eq!(root.execute(&vec![within("logs", get("k")); 300]).await.len(), 300);
        assert_eq!(code(&root.one(within("logs", get("k"))).await), Some(ErrorCode::Overloaded));
        let limits = Some(Limits { operations: 0, bytes: 10 });
        change(&root, UserChange { name: "root".to_owned(), limits, ..UserChange::default() }).await;
        assert!(is_stored(&root.one(put("k", &[7; 1_000], Basis::Local)).await));
        assert_eq!(code(&root.one(get("k")).await), Some(ErrorCode::Overloaded));
    });
}

#[test]
fn bulk_writes_wait_for_single_ones_of_others_and_all_are_stored() {
    let cluster = Cluster::start(3);
    local(async {
        cluster.settle(0).await;
        let (single, bulk, is_over) = (cluster.client(0).await, cluster.client(0).await, Cell::new(false));
        let write_some = async || {
            for number in 0..20 {
                assert!(is_stored(&single.one(put(&format!("one {number}"), b"v", Basis::Local)).await));
            }
            single.counter("writes_paced").await
        };
        assert_eq!(write_some().await, 0);
        let write_much = async |name: &str| {
            let batch: Vec<_> = (0..1_000).map(|at| put(&format!("{name} {at}"), &[7; 500], Basis::Local)).collect();
            while !is_over.get() {
                assert_eq!(bulk.execute(&batch).await.iter().filter(|reply| is_stored(reply)).count(), batch.len());
            }
        };
        let write_beside = async {
            until(async || write_some().await > 0).await;
            is_over.set(true);
        };
        tokio::join!(write_much("many"), write_much("more"), write_beside);
    });
}

#[test]
fn a_bucket_that_stores_as_much_as_it_may_takes_deletes_only() {
    let cluster = guarded(1);
    local(async {
        let root = connect(cluster.addresses[0], TOKENS[0]).await;
        let limit = async |stored_bytes: u64| {
            let limits = BucketLimits { stored_bytes, ..BucketLimits::default() };
            users(&root, UsersRequest::Bucket { bucket: "carts".to_owned(), limits }).await.unwrap();
        };
        limit(20_000).await;
        let next = Cell::new(0);
        let more = async || {
            next.set(next.get() + 1);
            root.one(within("carts", put(&format!("k{}", next.get()), &[7; 1_000], Basis::Local))).await
        };
        until(async || code(&more().await) == Some(ErrorCode::StorageFull)).await;
        assert!(next.get() >= 18, "{} values fit", next.get());
        let Outcome::Failed(failure) = more().await.outcome else { panic!("it is full") };
        assert!(failure.message.contains("bucket carts stores 20000 bytes"), "{failure:?}");
        assert!(is_stored(&root.one(within("carts", delete("k1", Basis::Local))).await));
        assert_eq!(values(&root.one(within("carts", get("k2"))).await), [[7; 1_000]]);
        assert!(is_stored(&root.one(within("logs", put("k", &[7; 1_000], Basis::Local))).await));
        limit(1 << 20).await;
        until(async || is_stored(&more().await)).await;
    });
}
