//! The benchmark's etcd client, built on the gRPC library `tonic`. The few messages that it needs are declared here,
//! because etcd's own Rust client can only be built where `protoc` is installed.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::sleep;
use tonic::{
    Request, Status,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

use crate::{
    Outcome,
    failover::Member,
    store::{Item, Slot, Store},
};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// How long the members may take to elect a leader: many election timeouts of one second each.
const ELECTION: Duration = Duration::from_secs(30);

/// How often the members are polled for the leader.
const ASK_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    end: Bytes,
    #[prost(int64, tag = "3")]
    limit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    found: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    /// 0 while there is none.
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member: u64,
}

/// A connection to the leader, which saves each put the way through another member.
pub(crate) struct Etcd(Grpc<Channel>);

impl Etcd {
    /// Waits until one of the members, whose addresses have commas between them, is the leader, and connects to it.
    pub(crate) async fn connect(endpoints: &str, in_flight: usize) -> Outcome<Self> {
        let mut members = Vec::new();
        for endpoint in endpoints.split(',') {
            members.push(Self::open(endpoint, in_flight).await?);
        }
        let began = Instant::now();
        while began.elapsed() < ELECTION {
            for member in &members {
                if member.is_leader().await? {
                    return Ok(Self(member.0.clone()));
                }
            }
            sleep(ASK_EVERY).await;
        }
        Err(format!("{endpoints}: no leader after {} s", ELECTION.as_secs()).into())
    }

    async fn range(&self, request: RangeRequest, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        let response: RangeResponse = self.call(RANGE, request).await?;
        response.found.iter().for_each(|pair| found(&pair.value));
        Ok(())
    }

    async fn call<Q, A>(&self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let mut client = self.0.clone();
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<Q, A>::new();
        Ok(client.unary(Request::new(request), PathAndQuery::from_static(path), codec).await?.into_inner())
    }
}

impl Member for Etcd {
    async fn open(endpoint: &str, in_flight: usize) -> Outcome<Self> {
        let channel = Endpoint::from_shared(format!("http://{endpoint}"))?.buffer_size(in_flight).connect().await?;
        Ok(Self(Grpc::new(channel)))
    }

    async fn is_leader(&self) -> Outcome<bool> {
        let status: StatusResponse = self.call(STATUS, StatusRequest {}).await?;
        Ok(status.leader != 0 && status.header.is_some_and(|header| header.member == status.leader))
    }
}

impl Store for Etcd {
    async fn get(&self, _slot: Slot, key: Bytes, found: impl FnMut(&[u8])) -> Outcome<()> {
        self.range(RangeRequest { key, ..RangeRequest::default() }, found).await
    }

    async fn put(&self, _slot: Slot, key: Bytes, value: Bytes) -> Outcome<()> {
        let PutResponse {} = self.call(PUT, PutRequest { key, value }).await?;
        Ok(())
    }

    async fn insert(&self, slot: Slot, item: Item, value: Bytes) -> Outcome<()> {
        self.put(slot, path(&item.group, &item.sort_key), value).await
    }

    async fn scan(&self, _slot: Slot, start: Item, limit: u32, found: impl FnMut(&[u8])) -> Outcome<()> {
        let (key, end) = (path(&start.group, &start.sort_key), path(&start.group, b"\xff"));
        self.range(RangeRequest { key, end, limit: limit.into() }, found).await
    }
}

fn path(group: &[u8], sort_key: &[u8]) -> Bytes {
    [group, b"/", sort_key].concat().into()
}
