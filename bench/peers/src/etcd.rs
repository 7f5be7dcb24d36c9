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
const TXN: &str = "/etcdserverpb.KV/Txn";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// The target of a comparison with the revision of a key's last change.
const TARGET_MOD: i32 = 2;

/// etcd's default limit.
const TXN_OPERATIONS_MAX: usize = 128;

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
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<RequestOp>,
}

/// A test for equality.
#[derive(Clone, PartialEq, Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

/// Exactly one field is set.
#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeResponse>,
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

    pub(crate) async fn open_accounts(&self, accounts: &[String], balance: i64) -> Outcome<()> {
        for accounts in accounts.chunks(TXN_OPERATIONS_MAX) {
            let success = accounts.iter().map(|account| put_balance(account.clone().into(), balance)).collect();
            let _: TxnResponse = self.call(TXN, TxnRequest { success, ..TxnRequest::default() }).await?;
        }
        Ok(())
    }

    /// Moves one unit from the first account to the second.
    pub(crate) async fn transfer(&self, accounts: [String; 2]) -> Outcome<()> {
        let keys = accounts.map(Bytes::from);
        let read = |key| RequestOp { range: Some(RangeRequest { key, ..RangeRequest::default() }), put: None };
        let reads = keys.clone().map(read).to_vec();
        let mut response: TxnResponse =
            self.call(TXN, TxnRequest { success: reads.clone(), ..TxnRequest::default() }).await?;
        loop {
            let mut request = TxnRequest { failure: reads.clone(), ..TxnRequest::default() };
            for ((key, by), read) in keys.iter().zip([-1, 1]).zip(response.responses) {
                let found = read.range.and_then(|mut range| range.found.pop()).ok_or("an account is missing")?;
                let (key, mod_revision) = (key.clone(), Some(found.mod_revision));
                request.success.push(put_balance(key.clone(), str::from_utf8(&found.value)?.parse::<i64>()? + by));
                request.compare.push(Compare { target: TARGET_MOD, key, mod_revision });
            }
            response = self.call(TXN, request).await?;
            if response.succeeded {
                return Ok(());
            }
        }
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

fn put_balance(key: Bytes, balance: i64) -> RequestOp {
    RequestOp { range: None, put: Some(PutRequest { key, value: balance.to_string().into() }) }
}

fn path(group: &[u8], sort_key: &[u8]) -> Bytes {
    [group, b"/", sort_key].concat().into()
}
