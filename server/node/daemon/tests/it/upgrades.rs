//! Tests for how nodes agree on the cluster version and settings during upgrades. The tests impersonate peers that run
//! other releases.

use std::net::SocketAddr;

use dynamo::{
    custody::{Custody, SETTING_FALLBACKS},
    ident::NodeId,
    layout::{BucketProperties, ConflictRule, NodeIndex},
    operation::{ErrorCode, Failure},
    record,
    replica::{MergeKind, ReplicaAction, ReplicaReply, ReplicaRequest},
    settings::Settings,
    upgrade::{ClusterVersion, NodeVersions},
    version::Object,
};
use schema::convert::{
    CommitResult, HelloReply, HelloRequest, PeerIntroduction, RequestHeader, Role, SETTINGS_BYTES_MAX, SetBucket,
    SettingsReply, SettingsRequest, decode_peer_results, encode_peer_operations, read_reply, write_request,
};
use server::{first_layout, membership::founding::new_id};
use wire::ConnectionHandle;

use crate::cluster::{Client, Cluster, Options, address, local, open, until, versions};

const STRANGER: NodeId = NodeId(77);
/// This release, before finalization.
const PENDING: NodeVersions = NodeVersions { supported: ClusterVersion::NEWEST, ..PREVIOUS };
const PREVIOUS: NodeVersions = NodeVersions {
    supported: ClusterVersion::OLDEST,
    prepared: ClusterVersion::OLDEST,
    cluster: ClusterVersion::OLDEST,
};

#[derive(Clone, Copy)]
enum Release {
    /// It reports no versions.
    Ancient,
    /// Release 0.3.0, which reports the same versions as the previous release.
    BeforePrevious,
    /// A joining node of the previous release, which has no data directory yet.
    OldJoining,
    Reporting(NodeVersions),
}

struct Peer {
    peer: schema::peer_capnp::peer::Client,
    connection: ConnectionHandle,
}

impl Peer {
    async fn connect(cluster: &Cluster, to: usize, node: NodeId, release: Release) -> Result<Self, Failure> {
        Self::connect_at_epoch(cluster, to, node, release, 0).await
    }

    async fn connect_at_epoch(
        cluster: &Cluster,
        to: usize,
        node: NodeId,
        release: Release,
        epoch: u64,
    ) -> Result<Self, Failure> {
        let ring = cluster.client(to).await.hello.cluster;
        Self::introduce(cluster.addresses[to], ring, node, release, epoch).await
    }

    async fn introduce(
        to: SocketAddr,
        ring: u128,
        node: NodeId,
        release: Release,
        epoch: u64,
    ) -> Result<Self, Failure> {
        let (directory, address, reported) = match release {
            Release::Ancient => (1, "127.0.0.1:1", None),
            Release::BeforePrevious => (1, "127.0.0.1:1", Some(PREVIOUS)),
            Release::OldJoining => (0, "", Some(PREVIOUS)),
            Release::Reporting(versions) => (1, "127.0.0.1:1", Some(versions)),
        };
        let key = blake3::derive_key("quorate 2026-11 peer introduction key, version 1", b"a secret for tests only");
        let proof = blake3::keyed_hash(&key, &[ring, node.0, directory].map(u128::to_be_bytes).concat());
        let peer = PeerIntroduction {
            cluster: ring,
            node,
            directory,
            epoch,
            layout_hash: [0; 16],
            positions: Vec::new(),
            process: 0,
            expected: String::new(),
            address: address.to_owned(),
            versions: reported,
        };
        let software = if matches!(release, Release::BeforePrevious) { "quorate/0.3.0+5880542b" } else { "test" };
        let (client, credentials) = (software.to_owned(), proof.as_bytes().to_vec().into());
        let hello = HelloRequest { role: Role::PeerBulk, peer: Some(peer), client, credentials, ..versions(1, 1) };
        let (node, connection) = open(to).await;
        let mut request = node.hello_request();
        hello.encode(request.get().init_request());
        let response = request.send().promise.await.unwrap();
        let reply = response.get().unwrap().get_reply().unwrap();
        HelloReply::decode(reply).map(|_| Self { peer: reply.get_peer().unwrap(), connection })
    }

    async fn execute(&self, operation: &ReplicaRequest, epoch: u64, custody_changed_at: u64) -> Option<ErrorCode> {
        let mut request = self.peer.execute_request();
        let mut wire = request.get().init_request();
        RequestHeader { epoch, ..RequestHeader::default() }.encode(wire.reborrow().init_header());
        wire.set_custody_changed_at(custody_changed_at);
        encode_peer_operations(wire.init_operations(1), [operation]);
        let response = request.send().promise.await.unwrap();
        let results = response.get().unwrap().get_reply().unwrap().get_results().unwrap();
        let reply = decode_peer_results(results, 1, 1 << 20).unwrap().remove(0);
        if let ReplicaReply::Failed(failure) = reply { Some(failure.code) } else { None }
    }

    async fn exchange(&self, settings: &Settings, prepare: Option<u16>) -> Result<Settings, Failure> {
        let mut request = self.peer.settings_request();
        let question = SettingsRequest { settings: settings.clone(), prepare: prepare.map(ClusterVersion) };
        schema::convert::write_call(&RequestHeader::default(), &question, request.get().init_request());
        let response = request.send().promise.await.unwrap();
        read_reply::<SettingsReply>(response.get().unwrap().get_reply().unwrap()).map(|reply| reply.settings)
    }
}

fn options(nodes: usize, version: u16) -> Options {
    Options { nodes, replicas: 3, settings: vec![("cluster.version", version.to_string())] }
}

async fn settings_of(cluster: &Cluster, node: usize) -> Settings {
    let peer = Peer::connect(cluster, node, STRANGER, Release::Reporting(PENDING)).await.unwrap();
    peer.exchange(&Settings::default(), None).await.unwrap()
}

async fn make_strong(client: &Client) -> Result<CommitResult, Failure> {
    let mut request = client.admin.set_bucket_request();
    let properties = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
    write_request(
        &SetBucket { bucket: "names".to_owned(), properties, before: BucketProperties::default() },
        request.get().init_request(),
    );
    read_reply::<CommitResult>(request.send().promise.await.unwrap().get().unwrap().get_reply().unwrap())
}

async fn finalize(client: &Client) -> Result<ClusterVersion, Failure> {
    let response = client.admin.finalize_upgrade_request().send().promise.await.unwrap();
    read_reply(response.get().unwrap().get_reply().unwrap())
}

/// Two of three founders, which are connected, and the identity of the third, which was never started.
async fn without_last_founder(version: u16) -> (Cluster, NodeId) {
    let mut cluster = Cluster::plan(options(3, version));
    (0..2).for_each(|node| cluster.start_node(node));
    let client = cluster.client(0).await;
    until(async || client.status().await.peers[0].state == "up").await;
    let last = first_layout(&cluster.source(0).load().unwrap(), client.hello.node).unwrap().members[2].id;
    (cluster, last)
}

#[test]
fn a_fallback_serves_only_under_its_callers_layout_and_custodians() {
    local(async {
        let mut cluster = Cluster::plan(Options { replicas: 1, ..options(3, 4) });
        (0..2).for_each(|node| cluster.start_node(node));
        let layout = first_layout(&cluster.source(0).load().unwrap(), cluster.client(0).await.hello.node).unwrap();
        let release = Release::Reporting(NodeVersions { prepared: ClusterVersion::NEWEST, ..PENDING });
        let peer = Peer::connect(&cluster, 0, layout.members[2].id, release).await.unwrap();
        let mut settings = Settings::default();
        settings.raise(ClusterVersion::NEWEST);
        assert_eq!(Custody::of(&peer.exchange(&settings, None).await.unwrap()), Custody::DEFAULT);
        settings.set(SETTING_FALLBACKS, b"1", 1_000, STRANGER);
        Custody::enforce(&mut settings, &layout, |_| true);
        peer.exchange(&settings, None).await.unwrap();
        let [mine, other] = [[1, 0], [1, 2]].map(|custodians| {
            let mut hints = (0..1_000).map(|key| address(&key.to_string())).map(|address| {
                let (store_key, record) = (address.store_key, record::encode(&address, &Object::new()).into());
                let action = ReplicaAction::Hint { target: layout.members[1].id, record };
                ReplicaRequest { view: layout.view(layout.partition(&store_key.id())), store_key, action }
            });
            let wanted = Some(custodians.map(NodeIndex).to_vec());
            hints.find(|hint| Custody::of(&settings).custodians(&layout, hint.view.prefix) == wanted)
        });
        let (mine, changed_at) = (mine.unwrap(), Custody::changed_at(&settings));
        assert_eq!(peer.execute(&mine, 1, changed_at).await, None);
        assert_eq!(peer.execute(&mine, 1, 0).await, Some(ErrorCode::Unavailable));
        assert_eq!(peer.execute(&other.unwrap(), 1, changed_at).await, Some(ErrorCode::StaleView));
        let read = ReplicaRequest { action: ReplicaAction::ReadHint, ..mine };
        assert_eq!(peer.execute(&read, 1, changed_at).await, None);
        assert_eq!(peer.execute(&read, 2, changed_at).await, Some(ErrorCode::StaleView), "no node has that layout");
    });
}

#[test]
#[ignore = "long"]
fn an_unlisted_peers_record_waits_for_the_layout_that_shows_whether_it_was_removed() {
    local(async {
        let cluster = Cluster::start(1);
        let client = cluster.client(0).await;
        let layout = first_layout(&cluster.source(0).load().unwrap(), client.hello.node).unwrap();
        let peer = Peer::connect(&cluster, 0, STRANGER, Release::Reporting(PENDING)).await.unwrap();
        let (store_key, record) = (address("k").store_key, record::encode(&address("k"), &Object::new()).into());
        let action = ReplicaAction::Merge { record, kind: MergeKind::Repair };
        let merge = ReplicaRequest { view: layout.view(layout.partition(&store_key.id())), store_key, action };
        assert_eq!(peer.execute(&merge, 2, 0).await, Some(ErrorCode::StaleView), "no node has that layout");
        assert_eq!(make_strong(&client).await.unwrap().epoch, 2);
        assert_eq!(peer.execute(&merge, 2, 0).await, Some(ErrorCode::Unavailable));
    });
}

#[test]
fn unknown_settings_are_stored_and_passed_on_and_lower_no_version() {
    local(async {
        let mut cluster = Cluster::start(2);
        cluster.settle(0).await;
        let mut theirs = Settings::default();
        theirs.set("of a later release", b"\xff\0", u64::from(u32::MAX) << 12, STRANGER);
        let peer = Peer::connect(&cluster, 0, STRANGER, Release::Reporting(PENDING)).await.unwrap();
        let merged = peer.exchange(&theirs, None).await.unwrap();
        assert_eq!(
            (merged.version(), merged.get("of a later release")),
            (ClusterVersion::NEWEST, Some(&b"\xff\0"[..]))
        );
        until(async || settings_of(&cluster, 1).await == merged).await;
        (0..2).for_each(|node| cluster.end_node(node));
        cluster.start_node(1);
        assert_eq!(settings_of(&cluster, 1).await, merged);
    });
}

#[test]
fn every_node_treats_a_bucket_as_strong_once_that_is_reported() {
    local(async {
        let cluster = Cluster::start(3);
        cluster.settle(0).await;
        let clients = [cluster.client(0).await, cluster.client(1).await, cluster.client(2).await];
        make_strong(&clients[0]).await.unwrap();
        for client in clients.iter().rev() {
            assert_eq!(client.status().await.epoch, 2);
        }
    });
}

#[test]
fn settings_past_their_limits_change_nothing() {
    local(async {
        let cluster = Cluster::start_with(options(1, 4));
        let peer = Peer::connect(&cluster, 0, STRANGER, Release::Reporting(PENDING)).await.unwrap();
        let [first, second] = ["first", "second"].map(|name| {
            let mut settings = Settings::default();
            settings.set(name, &vec![0; SETTINGS_BYTES_MAX / 2], 0, STRANGER);
            settings
        });
        let before = peer.exchange(&first, None).await.unwrap();
        assert_eq!(peer.exchange(&second, Some(5)).await.unwrap_err().code, ErrorCode::TooLarge);
        let mut later = Settings::default();
        assert_eq!(peer.exchange(&later, Some(6)).await.unwrap_err().code, ErrorCode::Unsupported);
        later.raise(ClusterVersion(6));
        assert_eq!(peer.exchange(&later, None).await.unwrap_err().code, ErrorCode::Unsupported);
        assert_eq!(settings_of(&cluster, 0).await, before);
        assert_eq!(cluster.client(0).await.counter("cluster_version_prepared").await, 4);
    });
}

#[test]
fn finalizing_disconnects_and_refuses_old_releases() {
    local(async {
        let cluster = Cluster::start_with(options(1, 4));
        let refusal =
            async |release| Peer::connect(&cluster, 0, STRANGER, release).await.err().map(|failure| failure.code);
        assert_eq!(refusal(Release::Ancient).await, Some(ErrorCode::Corrupt));
        assert_eq!(refusal(Release::BeforePrevious).await, Some(ErrorCode::Corrupt));
        assert_eq!(refusal(Release::OldJoining).await, None);
        let connected = Peer::connect(&cluster, 0, STRANGER, Release::Reporting(PREVIOUS)).await.unwrap();
        assert_eq!(finalize(&cluster.client(0).await).await, Ok(ClusterVersion::NEWEST));
        connected.connection.closed().await;
        assert_eq!(refusal(Release::Reporting(PREVIOUS)).await, Some(ErrorCode::Corrupt));
        assert_eq!(refusal(Release::OldJoining).await, Some(ErrorCode::Unsupported));
    });
}

#[test]
fn listed_founders_have_the_newest_version_once_they_have_met() {
    local(async {
        let (mut cluster, _) = without_last_founder(5).await;
        let client = cluster.client(0).await;
        assert_eq!(client.counter("cluster_version").await, 4);
        cluster.start_node(2);
        until(async || client.counter("cluster_version").await == 5).await;
    });
}

#[test]
fn a_late_founder_that_reaches_nobody_does_not_finalize() {
    local(async {
        let (mut cluster, _) = without_last_founder(4).await;
        (0..2).for_each(|node| cluster.end_node(node));
        cluster.options.settings.clear();
        cluster.sets_version = false;
        [2, 0, 1].into_iter().for_each(|node| cluster.start_node(node));
        let client = cluster.client(0).await;
        until(async || client.status().await.peers.iter().all(|peer| peer.state == "up")).await;
        assert_eq!(client.counter("cluster_version_prepared").await, 4);
    });
}

#[test]
fn a_late_founder_keeps_the_version_of_its_ring() {
    local(async {
        let (mut cluster, _) = without_last_founder(4).await;
        cluster.options.settings.clear();
        cluster.sets_version = false;
        cluster.start_node(2);
        assert_eq!(cluster.client(2).await.counter("cluster_version_prepared").await, 4);
    });
}

#[test]
fn a_founder_that_has_met_no_member_stops_none() {
    local(async {
        let mut cluster = Cluster::plan(options(2, 5));
        cluster.start_node(0);
        // It serves no client yet, so its identity comes from its configuration.
        let config = cluster.source(0).load().unwrap();
        let layout = first_layout(&config, new_id(&config).unwrap()).unwrap();
        let refused =
            Peer::introduce(cluster.addresses[0], layout.cluster, layout.members[1].id, Release::Ancient, 0).await;
        assert_eq!(refused.err().map(|failure| failure.code), Some(ErrorCode::Unavailable));
    });
}

#[test]
fn a_member_that_knows_a_later_layout_does_not_raise_the_version() {
    local(async {
        let (mut cluster, last) = without_last_founder(4).await;
        let prepared = NodeVersions { prepared: ClusterVersion::NEWEST, ..PENDING };
        for node in 0..2 {
            // A node that prepares disconnects peers other than members, perhaps before it has replied.
            let member = Peer::connect(&cluster, node, last, Release::Reporting(PENDING)).await.unwrap();
            member.exchange(&Settings::default(), Some(5)).await.unwrap();
        }
        // Its handshake reports that it is prepared.
        cluster.end_node(1);
        cluster.start_node(1);
        let client = cluster.client(0).await;
        Peer::connect_at_epoch(&cluster, 0, last, Release::Reporting(prepared), 2).await.unwrap();
        assert_eq!(client.counter("cluster_version").await, 4);
        Peer::connect(&cluster, 0, last, Release::Reporting(prepared)).await.unwrap();
        until(async || client.counter("cluster_version").await == 5).await;
    });
}
