//! The outgoing connections of the cross-region replication thread: one to a *gateway* (the node that executes this
//! node's calls) in each other region, and one to each member of this ring that it has called recently.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use control::{
    ClusterState,
    regions::{Call, Codec, Region, RegionId, Response, Target},
};
use dynamo::{
    ident::NodeId,
    layout::{Member, MemberState},
    operation::{ErrorCode, Failure},
    upgrade::{ClusterVersion, FinalizeStep, NodeVersions},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use schema::{
    convert::{HelloReply, Role, read_reply},
    node_capnp::regions,
};
use server::{
    peer::{
        Connector,
        connecting::{CloseOnDrop, Handshake, hello_as_member, open_to},
    },
    process::clock::jitter,
};
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout, timeout_at},
};
use wire::Resolver;

/// The connection timeout: enough for the TCP, TLS and `hello` handshakes with the other side of the world.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before the next address is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(500);

/// While other responses keep arriving, a call to a region may take this many times its timeout: on a slow link, it
/// waits behind megabytes of records.
const BUSY_LINK_FACTOR: u32 = 8;

/// How long TCP keeps trying to deliver a call to another region. A forwarded strong write that arrived later, when a
/// partition heals, would overwrite what was written meanwhile. A ping gives up after the same silence.
const RETRANSMISSION_MAX: Duration = Duration::from_secs(5);

/// The timeout for finalizing an upgrade in another region: enough for its gateway to query all members twice.
const FINALIZE_TIMEOUT: Duration = Duration::from_secs(30);

const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct RegionClient {
    connector: Arc<Connector>,
    slots: RefCell<BTreeMap<Callee, Rc<Slot>>>,
    /// The address of each region's last gateway. It is tried last.
    gateways: RefCell<BTreeMap<RegionId, String>>,
    /// The versions that this node reported in the handshakes of the open connections. Gateways check every call
    /// against them.
    versions: Cell<NodeVersions>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Callee {
    Node(NodeId),
    Region(RegionId),
}

/// A connection slot. Concurrent calls share one attempt to connect, and its error.
#[derive(Default)]
struct Slot {
    connection: OnceCell<Result<Connection, Failure>>,
    used: Cell<Option<Instant>>,
}

type Connection = (regions::Client, CloseOnDrop);

impl RegionClient {
    pub(crate) fn new(connector: Arc<Connector>) -> Self {
        let versions = Cell::new(connector.membership.own_versions());
        Self { connector, versions, slots: RefCell::default(), gateways: RefCell::default() }
    }

    pub(crate) async fn call(&self, to: Target<'_>, call: &Call, limit: Duration) -> Result<Response, Failure> {
        match to {
            Target::Region(region) => {
                // An operator's request to a ring that is not linked yet is not retried.
                if region.id == RegionId::default() {
                    Resolver::global().prefetch(addresses_of(region)).await;
                }
                let timed_out = || connecting_timed_out(addresses_of(region));
                self.send(Callee::Region(region.id), self.open_region(region), timed_out, call, limit).await
            }
            Target::Node(index) => {
                let layout = self.connector.membership.layout();
                let member = layout.member(index).ok_or_else(|| unavailable("the node is not in the ring"))?;
                let timed_out = || connecting_timed_out(&member.addresses);
                self.send(Callee::Node(member.id), self.open_member(member), timed_out, call, limit).await.map_err(
                    |failure| Failure {
                        message: format!("node {}: {}", member.name, failure.message).into(),
                        ..failure
                    },
                )
            }
        }
    }

    /// Asks a region to run one step of a finalization.
    pub(crate) async fn finalize(
        &self,
        region: &Region,
        step: FinalizeStep,
        target: ClusterVersion,
    ) -> Result<(), Failure> {
        let exchange = async {
            Resolver::global().prefetch(addresses_of(region)).await;
            let connecting = timeout(CONNECT_TIMEOUT, self.open_region(region)).await;
            let (client, _connection) = connecting.map_err(|_| connecting_timed_out(addresses_of(region)))??;
            let mut request = client.finalize_request();
            request.get().set_step(step.into());
            request.get().set_version(target.0);
            let sent = timeout(FINALIZE_TIMEOUT, request.send().promise).await;
            let response = sent.map_err(|_| unavailable("no response"))?.map_err(unavailable)?;
            read_reply::<ClusterVersion>(response.get().and_then(|response| response.get_reply()).map_err(unavailable)?)
        };
        exchange.await.map(drop).map_err(|failure| {
            // Other codes would describe the operator's own connection.
            let code = if failure.code == ErrorCode::Unsupported { failure.code } else { ErrorCode::Unavailable };
            let message = format!("all regions are finalized together; region {}: {}", region.name, failure.message);
            Failure::new(code, message)
        })
    }

    /// Calls in flight keep their connection.
    pub(crate) fn change_gateway(&self, region: RegionId) {
        self.slots.borrow_mut().remove(&Callee::Region(region));
    }

    pub(crate) fn close_idle(&self) {
        self.slots.borrow_mut().retain(|_, slot| slot.used.get().is_some_and(|used| used.elapsed() < IDLE_TIMEOUT));
    }

    async fn send(
        &self,
        callee: Callee,
        open: impl Future<Output = Result<Connection, Failure>>,
        timed_out: impl FnOnce() -> Failure,
        call: &Call,
        limit: Duration,
    ) -> Result<Response, Failure> {
        let (slot, began) = (self.slot(callee), Instant::now());
        let exchange = async {
            let connecting = timeout(CONNECT_TIMEOUT.min(limit), slot.connection.get_or_init(|| Box::pin(open)));
            let connected = connecting.await.map_err(|_| timed_out())?;
            let (client, CloseOnDrop(connection)) = connected.as_ref().map_err(Failure::clone)?;
            let mut request = client.call_request();
            request.get().set_request(&call.encode());
            let latest = began + limit * if matches!(callee, Callee::Region(_)) { BUSY_LINK_FACTOR } else { 1 };
            let deadline = || latest.min(began.max(connection.last_received_at().into()) + limit);
            let mut sent = request.send().promise;
            let reply = loop {
                match timeout_at(deadline(), &mut sent).await {
                    Ok(reply) => break reply,
                    Err(_) if Instant::now() >= deadline() => return Err(unanswered("no response")),
                    Err(_) => {}
                }
            };
            let bytes = reply.and_then(|reply| reply.get()?.get_response().map(Bytes::copy_from_slice));
            Response::decode(&bytes.map_err(unanswered)?).map_err(|_| unanswered("the response is malformed"))
        };
        exchange.await.inspect_err(|_| self.slots.borrow_mut().retain(|_, other| !Rc::ptr_eq(other, &slot)))
    }

    fn slot(&self, callee: Callee) -> Rc<Slot> {
        // Rings that are not regions yet share an id.
        if callee == Callee::Region(RegionId::default()) {
            return Rc::default();
        }
        let mut slots = self.slots.borrow_mut();
        let versions = self.connector.membership.own_versions();
        if self.versions.replace(versions) != versions {
            slots.clear();
        }
        let slot = slots.entry(callee).or_default();
        if matches!(slot.connection.get(), Some(Ok((_, CloseOnDrop(handle)))) if handle.reason().is_some()) {
            *slot = Rc::default();
        }
        slot.used.set(Some(Instant::now()));
        Rc::clone(slot)
    }

    async fn open_member(&self, member: &Member) -> Result<Connection, Failure> {
        let peer = open_to(&self.connector, member, Role::PeerBulk).await.map_err(|it| unavailable(it.explain().1))?;
        Ok((peer.regions, peer.connection))
    }

    async fn open_region(&self, region: &Region) -> Result<Connection, Failure> {
        let mut addresses = candidates(region, &self.connector.membership.layout().members, jitter() as usize);
        addresses.sort_by_key(|address| self.gateways.borrow().get(&region.id) == Some(address));
        let (mut addresses, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
        let mut failure = unavailable("its nodes have the same addresses as the nodes here, so it needs endpoints");
        loop {
            attempts.extend(addresses.next().map(async |address| (address, self.open_gateway(region, address).await)));
            match timeout(HEAD_START, attempts.next()).await {
                Ok(Some((address, Ok(connection)))) => {
                    self.gateways.borrow_mut().insert(region.id, address.clone());
                    return Ok(connection);
                }
                // A node's refusal explains more than a failed connection.
                Ok(Some((address, Err(error)))) if failure.code == ErrorCode::Unavailable => {
                    failure = Failure { message: format!("{address}: {}", error.message).into(), ..error };
                }
                Ok(None) => return Err(failure),
                Ok(Some(_)) | Err(_) => {}
            }
        }
    }

    async fn open_gateway(&self, region: &Region, address: &str) -> Result<Connection, Failure> {
        let socket = self.connector.dial(address, Duration::MAX).await.map_err(unavailable)?;
        wire::limit_retransmission(&socket, RETRANSMISSION_MAX).map_err(unavailable)?;
        let Handshake { hello, connection, response, .. } =
            hello_as_member(&self.connector, socket, Role::Region, "").await?;
        if region.id != RegionId::default() && hello.cluster != region.ring.id {
            return Err(Failure::new(ErrorCode::WrongCluster, "the node belongs to a different ring"));
        }
        self.check_value_limit(region, &hello)?;
        Ok((response.get().and_then(|it| it.get_reply()?.get_regions()).map_err(unavailable)?, connection))
    }

    /// A ring with a lower limit may be unable to receive the other's records. Linked regions only get a warning,
    /// because their limits differ while a new one is rolled out.
    fn check_value_limit(&self, region: &Region, hello: &HelloReply) -> Result<(), Failure> {
        let (there, here) = (hello.limits.value_bytes_max, self.connector.config.value_bytes_max);
        if there == here {
            return Ok(());
        }
        let known = self.connector.membership.regions.get();
        if known.is_some_and(|known| known.list.regions.iter().any(|listed| listed.ring.id == hello.cluster)) {
            tracing::warn!(target: "server::peer::region_client", region = region.name, there, here, "value_bytes_max differs between regions");
            return Ok(());
        }
        let message = format!(
            "value_bytes_max is {there} there and {here} here, but must be the same in all regions; nothing was changed"
        );
        Err(Failure::new(ErrorCode::InvalidRequest, message))
    }
}

/// Interleaves endpoints and member addresses, because either kind may be unreachable. `offset` spreads the load.
///
/// Separate networks, such as two Kubernetes clusters, may use the same addresses. Those lead to this ring's `own` members.
fn candidates<'r>(region: &'r Region, own: &[Member], offset: usize) -> Vec<&'r String> {
    let (lists, mut addresses) = ([&region.endpoints, &region.ring.addresses], Vec::new());
    for at in 0..lists[0].len().max(lists[1].len()) {
        for list in lists.into_iter().filter(|list| at < list.len()) {
            let address = &list[(offset % list.len() + at) % list.len()];
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
    }
    let is_own = |address: &String| {
        own.iter().any(|member| member.state == MemberState::Active && member.addresses.contains(address))
    };
    addresses.retain(|address| region.endpoints.contains(address) || !is_own(address));
    addresses
}

pub(crate) fn addresses_of(region: &Region) -> impl Iterator<Item = &String> {
    region.endpoints.iter().chain(&region.ring.addresses)
}

fn connecting_timed_out<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Failure {
    match Resolver::global().problem(addresses) {
        Some(problem) => unavailable(format!("connecting timed out: {problem}")),
        None => unavailable("connecting timed out"),
    }
}

fn unavailable(why: impl ToString) -> Failure {
    Failure::new(ErrorCode::Unavailable, why.to_string())
}

fn unanswered(why: impl ToString) -> Failure {
    unavailable(why).after_another()
}

#[cfg(test)]
mod tests {
    use control::regions::RingInfo;
    use server::{config::Config, membership::founding::first_layout};

    use super::{NodeId, Region, candidates};

    #[test]
    fn an_address_that_both_rings_use_is_not_tried() {
        let own = first_layout(&Config::default(), NodeId(1)).unwrap();
        let mut region = Region { endpoints: vec!["public:1".into()], ring: RingInfo::of(&own), ..Region::default() };
        region.ring.addresses.push("private:1".into());
        assert_eq!(candidates(&region, &[], 0).len(), 3);
        assert_eq!(candidates(&region, &own.members, 0), ["public:1", "private:1"]);
    }
}
