//! Tests for authorization: every RPC method rejects unauthorized callers, permissions apply on every node, and limits,
//! tokens and connections can be changed while clients are active.

use std::{cell::Cell, net::SocketAddr, time::Instant};

use bytes::Bytes;
use capnp::{any_pointer, capability::FromClientHook, traits::HasTypeId};
use dynamo::{
    access::{Limits, Right, Role, Token, UserChange},
    layout::{BucketProperties, Level},
    operation::{Address, Basis, ErrorCode, Failure, Operation, Outcome},
};
use schema::{
    admin_capnp::{admin, refused_call},
    convert::{
        ChangesRequest, ClientsRequest, CommitResult, ConnectedClient, HelloRequest, SetBucket, Users, UsersRequest,
        decode_changes_page, decode_optional_failure, decode_scan_page, read_reply, write_request,
    },
    kv_capnp::kv,
};

use crate::cluster::{Client, Cluster, Options, code, context, delete, get, is_stored, local, put, until, values};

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
    write_request(&request, call.get().init_request());
    let response = call.send().promise.await.unwrap();
    read_reply::<Users>(response.get().unwrap().get_reply().unwrap())
}

async fn change(client: &Client, change: UserChange) {
    users(client, UsersRequest::User(change)).await.unwrap();
}

async fn set_level(client: &Client, bucket: &str, level: Level) -> Result<CommitResult, Failure> {
    let mut call = client.admin.set_bucket_request();
    let properties = BucketProperties { level, ..BucketProperties::default() };
    write_request(
        &SetBucket { bucket: bucket.to_owned(), properties, ..SetBucket::default() },
        call.get().init_request(),
    );
    let response = call.send().promise.await.unwrap();
    read_reply::<CommitResult>(response.get().unwrap().get_reply().unwrap())
}

async fn clients(client: &Client, request: ClientsRequest) -> Vec<ConnectedClient> {
    let mut call = client.admin.clients_request();
    write_request(&request, call.get().init_request());
    let response = call.send().promise.await.unwrap();
    read_reply::<Vec<ConnectedClient>>(response.get().unwrap().get_reply().unwrap()).unwrap()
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

/// `bucketUsage`, `dropBucket`, `bucketOptions` and `indexes`, which check the rights to the bucket in their request,
/// and `load`, which every user may read.
const FOR_USERS: [u16; 5] = [22, 23, 29, 31, 33];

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
        let count = methods(include_str!("../../../../../schema/admin.capnp"));
        assert!(count >= 17);
        for method in 0..count {
            let refused = call(&admin_of(&ann), admin::Client::TYPE_ID, method).await.unwrap_err();
            let expected = if FOR_USERS.contains(&method) { ErrorCode::InvalidRequest } else { ErrorCode::Forbidden };
            assert_eq!(refused.code, expected, "method {method}: {}", refused.message);
            let refused = call(&admin_of(&stranger), admin::Client::TYPE_ID, method).await.unwrap_err();
            assert_eq!(refused.code, ErrorCode::Unauthenticated, "method {method}: {}", refused.message);
        }
        // An unknown method does not bypass authorization either.
        assert_eq!(
            call(&admin_of(&ann), admin::Client::TYPE_ID, count).await.unwrap_err().code,
            ErrorCode::Unsupported
        );

        assert_eq!(methods(include_str!("../../../../../schema/kv.capnp")), 11, "a new method needs a case here");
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
            for bucket in ["default", "*"] {
                let mut feed = client.kv.feed_request();
                feed.get().init_request().set_bucket(bucket);
                let response = feed.send().promise.await.unwrap();
                let reply = response.get().unwrap().get_reply().unwrap();
                assert_eq!(decode_optional_failure(reply.has_error(), reply.get_error()).unwrap_err().code, expected);
            }
            let mut query = client.kv.query_request();
            query.get().init_request().init_range().set_bucket("default");
            let response = query.send().promise.await.unwrap();
            let reply = response.get().unwrap().get_reply().unwrap();
            assert_eq!(decode_optional_failure(reply.has_error(), reply.get_error()).unwrap_err().code, expected);
            let mut list = client.kv.list_request();
            let mut request = list.get().init_request();
            request.set_bucket("default");
            request.set_group(b"g");
            let response = list.send().promise.await.unwrap();
            let reply = response.get().unwrap().get_reply().unwrap();
            assert_eq!(decode_optional_failure(reply.has_error(), reply.get_error()).unwrap_err().code, expected);
        }
        // All users may call the methods that clients need to discover the nodes.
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

        // A granted permission applies to existing connections, including those to other nodes.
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
        let limits = Limits { operations: 2, bytes: 0, stored_bytes: 0 };
        change(&root, UserChange { name: "ann".to_owned(), limits: Some(limits), ..UserChange::default() }).await;
        let batch = vec![within("carts", get("k")); 300];
        let began = Instant::now();
        assert_eq!(ann.execute(&batch).await.len(), 300);
        let Outcome::Failed(failure) = ann.one(within("carts", get("k"))).await.outcome else { panic!("no limit") };
        assert_eq!(failure.code, ErrorCode::Overloaded);
        // The 298 operations beyond the limit take 149 s to earn, and some of that time has passed.
        let wait_ms = 149_000 - began.elapsed().as_millis() as u32..=149_000;
        assert!(wait_ms.contains(&failure.retry_after_ms) && failure.retryable, "{failure:?}");
        // Others do not wait, unless the bucket has a limit, too.
        assert!(code(&root.one(within("carts", get("k"))).await).is_none());
        let limits = Limits { operations: 0, bytes: 1, stored_bytes: 0 };
        users(&root, UsersRequest::Bucket { bucket: "carts".to_owned(), limits }).await.unwrap();
        assert!(code(&root.one(within("carts", get("k"))).await).is_none());
        assert_eq!(code(&root.one(within("carts", get("k"))).await), Some(ErrorCode::Overloaded));
        assert!(code(&root.one(get("k")).await).is_none());
        // The same with the operations of a bucket, and the bytes of a user.
        let limits = Limits { operations: 1, bytes: 0, stored_bytes: 0 };
        users(&root, UsersRequest::Bucket { bucket: "logs".to_owned(), limits }).await.unwrap();
        assert_eq!(root.execute(&vec![within("logs", get("k")); 300]).await.len(), 300);
        assert_eq!(code(&root.one(within("logs", get("k"))).await), Some(ErrorCode::Overloaded));
        let limits = Some(Limits { operations: 0, bytes: 10, stored_bytes: 0 });
        change(&root, UserChange { name: "root".to_owned(), limits, ..UserChange::default() }).await;
        assert!(is_stored(&root.one(put("k", &[7; 1_000], Basis::Local)).await));
        assert_eq!(code(&root.one(get("k")).await), Some(ErrorCode::Overloaded));
    });
}

#[test]
fn a_bucket_that_stores_as_much_as_it_may_takes_deletes_only() {
    let cluster = guarded(1);
    local(async {
        let root = connect(cluster.addresses[0], TOKENS[0]).await;
        let limit = async |stored_bytes: u64| {
            let limits = Limits { stored_bytes, ..Limits::default() };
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
        assert!(failure.message.contains("bucket carts has reached 20000 bytes"), "{failure:?}");
        // A tombstone for a key that never existed would grow the bucket, with or without a context.
        let absent = Basis::Context(context(&root.one(within("carts", get("never"))).await));
        for basis in [Basis::Local, absent] {
            assert_eq!(code(&root.one(within("carts", delete("never", basis))).await), Some(ErrorCode::StorageFull));
        }
        for _ in 0..2 {
            assert!(is_stored(&root.one(within("carts", delete("k1", Basis::Local))).await));
        }
        assert_eq!(values(&root.one(within("carts", get("k2"))).await), [[7; 1_000]]);
        assert!(is_stored(&root.one(within("logs", put("k", &[7; 1_000], Basis::Local))).await));
        limit(1 << 20).await;
        until(async || is_stored(&more().await)).await;
    });
}

const OWNER: &str = "shop.owns";

/// Makes a user who owns the buckets that begin with `log-`, and connects as that user to each node.
async fn owner(cluster: &Cluster, root: &Client) -> Vec<Client> {
    change(root, user(OWNER, &[(Role::Owner, "log-*"), (Role::Owner, "log-eu")])).await;
    let mut connected = Vec::new();
    for address in &cluster.addresses {
        let is_known = async || match Client::introduce(*address, &hello(OWNER)).await {
            Ok(client) => code(&client.one(get("k")).await) == Some(ErrorCode::Forbidden),
            Err(_) => false,
        };
        until(is_known).await;
        connected.push(connect(*address, OWNER).await);
    }
    connected
}

#[test]
fn owners_set_the_properties_of_their_buckets_at_the_same_time_and_at_any_node() {
    let cluster = guarded(3);
    local(async {
        let shop = owner(&cluster, &connect(cluster.addresses[0], TOKENS[0]).await).await;
        let set = async |at: usize| {
            let bucket = format!("log-{at}");
            // Proposers that outbid each other may both give up.
            until(async || match set_level(&shop[at], &bucket, Level::All).await {
                Ok(decided) => !decided.is_conflict,
                Err(failure) if failure.retryable => false,
                Err(failure) => panic!("{failure:?}"),
            })
            .await;
        };
        tokio::join!(set(0), set(1), set(2));
        for at in 0..3 {
            let again = set_level(&shop[0], &format!("log-{at}"), Level::All).await.unwrap();
            assert_eq!((again.epoch, again.changes), (4, Vec::new()), "each was decided once, and none undid another");
        }
        let outdated = set_level(&shop[2], "log-0", Level::One).await.unwrap_err();
        assert_eq!(outdated.code, ErrorCode::Conflict, "it would replace other properties than the caller knows");
        let refused = set_level(&shop[1], "carts", Level::One).await.unwrap_err();
        assert!(refused.code == ErrorCode::Forbidden && refused.message.contains("--owner carts"), "{refused:?}");
    });
}

#[test]
fn an_owner_shares_its_buckets_and_can_neither_see_nor_change_anything_else() {
    let cluster = guarded(1);
    local(async {
        let (root, ann) =
            (connect(cluster.addresses[0], TOKENS[0]).await, connect(cluster.addresses[0], TOKENS[1]).await);
        let shop = &owner(&cluster, &root).await[0];
        let limits = Limits { operations: 1_000, ..Limits::default() };
        let limit = |bucket: &str| UsersRequest::Bucket { bucket: bucket.to_owned(), limits };
        users(&root, limit("log-eu")).await.unwrap();
        users(&root, limit("carts")).await.unwrap();
        let of_ann = |role, buckets| UserChange { add_token: None, ..user(TOKENS[1], &[(role, buckets)]) };
        let sharing = of_ann(Role::Read, "log-eu");
        let seen = users(shop, UsersRequest::User(sharing.clone())).await.unwrap();
        assert_eq!(code(&ann.one(within("log-eu", get("k"))).await), None);
        assert_eq!(seen.buckets, [("log-eu".to_owned(), limits)]);
        let shown: Vec<_> = seen.users.iter().map(|user| (&*user.name, user.rights.len(), user.tokens.len())).collect();
        assert_eq!(shown, [("ann", 1, 0), ("root", 0, 0), ("shop", 2, 1)]);
        change(shop, UserChange { revoke: sharing.grant.clone(), grant: Vec::new(), ..sharing }).await;
        assert_eq!(code(&ann.one(within("log-eu", get("k"))).await), Some(ErrorCode::Forbidden));

        let changes =
            [of_ann(Role::Write, "carts"), of_ann(Role::Owner, "log-eu"), user("root.mine", &[(Role::Read, "log-eu")])];
        for request in changes.map(UsersRequest::User).into_iter().chain([limit("log-eu")]) {
            assert_eq!(users(shop, request).await.unwrap_err().code, ErrorCode::Forbidden);
        }
        let admin = capnp::capability::Client::new(shop.admin.clone().into_client_hook());
        let (of_users, of_buckets) = (15, 18);
        for method in (0..methods(include_str!("../../../../../schema/admin.capnp")))
            .filter(|at| ![of_users, of_buckets].contains(at) && !FOR_USERS.contains(at))
        {
            assert_eq!(call(&admin, admin::Client::TYPE_ID, method).await.unwrap_err().code, ErrorCode::Forbidden);
        }
    });
}

#[test]
fn the_buckets_of_an_owner_share_its_limit_whoever_writes_them() {
    let cluster = guarded(1);
    local(async {
        let (root, ann) =
            (connect(cluster.addresses[0], TOKENS[0]).await, connect(cluster.addresses[0], TOKENS[1]).await);
        let shop = &owner(&cluster, &root).await[0];
        let limit = async |stored_bytes| {
            let limits = Some(Limits { stored_bytes, ..Limits::default() });
            change(&root, UserChange { name: "shop".to_owned(), limits, ..UserChange::default() }).await;
        };
        let large = |bucket| within(bucket, put("k", &[7; 10_000], Basis::Local));
        for bucket in ["log-eu", "log-us", "logs"] {
            assert!(is_stored(&ann.one(large(bucket)).await));
        }
        // Not if `log-eu` counted twice, or `logs` at all.
        limit(25_000).await;
        assert!(is_stored(&shop.one(large("log-asia")).await));
        let small = || within("log-new", put("k", b"v", Basis::Local));
        until(async || code(&shop.one(small()).await) == Some(ErrorCode::StorageFull)).await;
        let Outcome::Failed(failure) = ann.one(small()).await.outcome else { panic!("it is full") };
        assert!(
            failure.message.contains("the buckets of shop, the owner of log-new, have reached 25000 bytes"),
            "{failure:?}"
        );
        assert!(is_stored(&ann.one(large("logs")).await));
        assert!(is_stored(&shop.one(within("log-us", delete("k", Basis::Local))).await));
        until(async || is_stored(&shop.one(small()).await)).await;
    });
}

#[test]
fn a_waiting_watch_delivers_nothing_after_its_right_was_revoked() {
    let cluster = guarded(1);
    local(async {
        let (root, ann) =
            (connect(cluster.addresses[0], TOKENS[0]).await, connect(cluster.addresses[0], TOKENS[1]).await);
        let ask = |log, after| {
            let mut call = ann.kv.changes_request();
            let bucket = Some("carts".to_owned());
            ChangesRequest { bucket, log, after, wait_ms: 30_000, ..Default::default() }
                .encode(call.get().init_request());
            let sent = call.send().promise;
            async move { decode_changes_page(sent.await.unwrap().get().unwrap().get_reply().unwrap(), 1 << 20) }
        };
        let first = ask(0, 0).await.unwrap().page;
        let waiting = ask(first.log, first.next);
        // The calls of a connection begin in order.
        ann.status().await;
        let revoke = vec![Right { role: Role::Read, buckets: "carts".to_owned() }];
        change(&root, UserChange { name: "ann".to_owned(), revoke, ..UserChange::default() }).await;
        assert!(is_stored(&root.one(within("carts", put("k", b"v", Basis::Local))).await));
        assert_eq!(waiting.await.unwrap_err().code, ErrorCode::Forbidden);
    });
}

#[test]
fn a_node_on_an_empty_disk_serves_no_client_while_its_peers_are_away() {
    let mut cluster = guarded(3);
    (0..3).for_each(|node| cluster.end_node(node));
    std::fs::remove_dir_all(cluster.directory.path().join("n0")).unwrap();
    // The second start finds a data directory, and still knows nothing.
    for _ in 0..2 {
        let config = cluster.source(0).set("deadlines.default_ms", "20").load().unwrap();
        let node = daemon::RunningNode::start(config).unwrap();
        local(async {
            for token in ["", TOKENS[0]] {
                let refused = Client::introduce(node.address(), &hello(token)).await.map(drop).unwrap_err();
                assert_eq!(refused.code, ErrorCode::Unavailable, "{}", refused.message);
            }
        });
        node.end().unwrap();
    }
}

#[test]
fn a_majority_of_founders_serves_and_each_of_them_remembers_that() {
    let mut cluster = Cluster::plan(Options { nodes: 3, replicas: 3, settings: Vec::new() });
    (0..2).for_each(|node| cluster.start_node(node));
    local(async {
        cluster.client(0).await.status().await;
    });
    (0..2).for_each(|node| cluster.end_node(node));
    cluster.start_node(0);
    local(async {
        cluster.client(0).await.status().await;
    });
}

#[test]
fn a_single_founder_serves_if_it_is_told_that_the_cluster_is_new() {
    let settings = vec![("join.found", "true".to_owned())];
    let mut cluster = Cluster::plan(Options { nodes: 3, replicas: 3, settings });
    cluster.start_node(0);
    local(async {
        cluster.client(0).await.status().await;
    });
}
