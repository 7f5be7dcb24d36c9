//! Discovers the cluster from the seed addresses (endpoints) that the application supplies.
//!
//! The first layout received binds the client to that cluster, unless it fails over to another region. The other
//! endpoints are therefore checked too. One of them may have been reassigned to another cluster, and a client that
//! trusted whichever responds first would write to one cluster today and to another tomorrow.

use std::time::Duration;

use dynamo::{ident::NodeId, layout::Layout};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use wire::{Budget, Resolver};

use super::{
    refresh::fetch,
    regions::Region,
    shared::{Config, REPLY_BYTES_MAX},
};
use crate::{
    Error,
    random::Random,
    transport::{self, Connection},
};

/// Staggers connection attempts: the next endpoint is tried in parallel after at most `connect_timeout / STAGGERS_MIN`.
const STAGGERS_MIN: u32 = 4;

/// The initial delay before retrying an endpoint that timed out. It doubles each time.
const PAUSE_FIRST: Duration = Duration::from_millis(50);

/// The cluster that was found.
pub(crate) struct DiscoveredCluster {
    pub(crate) layout: Layout,
    pub(crate) region: Region,
    /// Nodes that responded at an address that is not in the layout, because of port mapping or a recent address
    /// change.
    pub(crate) observed_addresses: Vec<(NodeId, String)>,
    /// The value size limit of the first node that responded.
    pub(crate) value_bytes_max: u32,
    /// The first node that responded, and its round-trip time to its farthest peer.
    pub(crate) node: NodeId,
    pub(crate) distance_ms: u32,
}

/// The reply of one endpoint.
struct EndpointReply {
    endpoint: String,
    node: NodeId,
    layout: Layout,
    region: Region,
    value_bytes_max: u32,
    distance_ms: u32,
}

/// Discovers the cluster, and looks up the names of its nodes. The first operations would otherwise spend their
/// timeouts waiting for a slow name server.
pub(crate) async fn find_cluster(config: &Config, followed: Option<&Layout>) -> Result<DiscoveredCluster, Error> {
    config.endpoints.iter().for_each(|endpoint| config.resolver.start(endpoint));
    let found = discover(config, followed).await?;
    let is_observed = |id: NodeId| found.observed_addresses.iter().any(|(node, _)| *node == id);
    let members = found.layout.members.iter().filter(|member| !is_observed(member.id));
    let addresses: Vec<String> = members.flat_map(|member| member.addresses.clone()).collect();
    config.resolver.prefetch(addresses).await;
    Ok(found)
}

/// Requests the layout from the endpoints, in random order with staggered parallel attempts, until one responds. Then
/// checks that the others belong to the same cluster. If the client already has a layout (`followed`), endpoints of
/// other clusters are ignored.
async fn discover(config: &Config, followed: Option<&Layout>) -> Result<DiscoveredCluster, Error> {
    let first = first_told(config, followed).await?;
    let mut observed_addresses = Vec::new();
    let is_at_home = is_at(&first.layout, first.node, &first.endpoint);
    if !is_at_home {
        observed_addresses.push((first.node, first.endpoint.clone()));
    }
    // Endpoints that are in the layout are not checked now, because each connection is verified when it opens. The
    // exception is if the first node responded at another node's address: all nodes may have swapped addresses.
    let is_unknown = |one: &&String| **one != first.endpoint && !(is_at_home && has_address(&first.layout, one));
    let unknown = config.endpoints.iter().filter(is_unknown);
    let mut greeted: FuturesUnordered<_> = unknown.map(|endpoint| connect_to(config, endpoint)).collect();
    // An unresponsive endpoint costs this wait once, whereas missing one of another cluster could lose writes.
    let until = Instant::now() + config.connect_timeout / 2;
    while let Ok(Some((endpoint, greeted))) = timeout_at(until, greeted.next()).await {
        let Ok(connection) = greeted else { continue };
        if !is_of_another(config, &first.layout, &connection).await {
            observed_addresses.push((connection.hello.node, endpoint.to_owned()));
        } else if followed.is_none() && !has_address(&first.layout, endpoint) {
            return one_of_two(config, first, endpoint, &connection).await;
        }
    }
    Ok(DiscoveredCluster {
        layout: first.layout,
        region: first.region,
        observed_addresses,
        value_bytes_max: first.value_bytes_max,
        node: first.node,
        distance_ms: first.distance_ms,
    })
}

async fn is_of_another(config: &Config, layout: &Layout, connection: &Connection) -> bool {
    if connection.hello.cluster != layout.cluster {
        return true;
    }
    // A node sends no layout if its own is the same.
    let answer = timeout(config.timeout, fetch(&connection.kv, Some(layout), config.timeout)).await;
    matches!(answer, Ok(Ok(Some(its))) if !is_same_cluster(layout, &its))
}

/// Resolves a conflict between endpoints of two clusters. If all endpoints are among one cluster's addresses, that is
/// the intended cluster: the address of one of its nodes was reassigned to the other.
async fn one_of_two(
    config: &Config,
    first: EndpointReply,
    endpoint: &str,
    other: &Connection,
) -> Result<DiscoveredCluster, Error> {
    if let Ok((layout, region)) = layout_of(config, other).await
        && config.endpoints.iter().all(|one| has_address(&layout, one))
    {
        return Ok(DiscoveredCluster {
            layout,
            region,
            observed_addresses: Vec::new(),
            value_bytes_max: other.hello.limits.value_bytes_max,
            node: other.hello.node,
            distance_ms: other.hello.header.distance_ms,
        });
    }
    Err(Error::wrong_cluster(format!(
        "the endpoints belong to two clusters: {} to the cluster with {}, and {endpoint} to the cluster with {}; nothing was sent. Use endpoints from a single cluster",
        first.endpoint,
        first.layout.members.iter().map(|member| &*member.name).take(3).collect::<Vec<_>>().join(", "),
        other.hello.name
    )))
}

async fn first_told(config: &Config, followed: Option<&Layout>) -> Result<EndpointReply, Error> {
    let mut endpoints = config.endpoints.clone();
    let mut random = Random::from_system();
    for at in (1..endpoints.len()).rev() {
        endpoints.swap(at, random.below(at as u64 + 1) as usize);
    }
    let stagger = stagger(config);
    // The remaining time is reserved for checking the other endpoints.
    let until = Instant::now() + connect_within(config) - config.connect_timeout / 2;
    let (mut asked, mut problems, mut refused) = (FuturesUnordered::new(), Vec::new(), None);
    let mut waiting = endpoints.into_iter();
    loop {
        asked.extend(waiting.next().map(|endpoint| fetch_from(config, endpoint, until)));
        // The next endpoint is tried when one fails or is slow to respond.
        let limit = match (waiting.len(), &refused) {
            (1.., _) => stagger,
            // A frozen node must not turn the refusal into a timeout.
            (0, Some(_)) => config.connect_timeout,
            (0, None) => connect_within(config),
        };
        let is_last_wait = waiting.len() == 0 && refused.is_some();
        match timeout(limit, asked.next()).await {
            Ok(Some(Ok(answer))) if followed.is_none_or(|followed| is_same_cluster(followed, &answer.layout)) => {
                return Ok(answer);
            }
            Ok(Some(Ok(answer))) => problems.push(format!("{}: it belongs to another cluster", answer.endpoint)),
            // Another node may already have received a new token.
            Ok(Some(Err(problem @ Error::Unauthenticated(_)))) => refused = Some(problem),
            // Another node may already have been upgraded.
            Ok(Some(Err(problem))) if problem.code() == "unsupported" => refused = Some(problem),
            Ok(Some(Err(problem))) => problems.push(problem.message().to_owned()),
            Ok(None) => break,
            Err(_) if is_last_wait => break,
            Err(_) => {}
        }
    }
    if let Some(refused) = refused {
        return Err(refused);
    }
    let problems = problems.join("; ");
    Err(Error::connection(format!(
        "no node could be reached ({problems}); check that a node is running and that the address is correct"
    )))
}

/// The maximum duration of cluster discovery: the time to reach the last endpoint, get its response, fetch the layout
/// and check the other endpoints. DNS lookups do not count.
pub(crate) fn connect_within(config: &Config) -> Duration {
    config.connect_timeout.saturating_mul(3).saturating_add(config.timeout)
}

/// How long an endpoint is tried alone before the next one is tried in parallel.
fn stagger(config: &Config) -> Duration {
    let endpoints = u32::try_from(config.endpoints.len()).unwrap_or(u32::MAX);
    config.connect_timeout / endpoints.max(STAGGERS_MIN)
}

/// Whether a layout belongs to the client's cluster. Clusters of the first version derive their IDs from the cluster
/// and node names, so equal IDs are not enough: the layouts must have a member in common, and must be equal if their
/// epochs are.
fn is_same_cluster(followed: &Layout, layout: &Layout) -> bool {
    let is_same_epoch = (followed.generation, followed.epoch) == (layout.generation, layout.epoch);
    followed.cluster == layout.cluster
        && layout.members.iter().any(|member| followed.index_of(member.id).is_some())
        && (!is_same_epoch || followed.hash() == layout.hash())
}

fn is_at(layout: &Layout, node: NodeId, endpoint: &str) -> bool {
    let member = layout.index_of(node).and_then(|index| layout.member(index));
    member.is_some_and(|member| member.addresses.iter().any(|address| address == endpoint))
}

fn has_address(layout: &Layout, endpoint: &str) -> bool {
    layout.members.iter().any(|member| member.addresses.iter().any(|address| address == endpoint))
}

/// Fetches the layout from an endpoint. Timeouts are retried, because a node that is up may be slow under load. Other
/// errors are final.
async fn fetch_from(config: &Config, endpoint: String, until: Instant) -> Result<EndpointReply, Error> {
    let began = Instant::now();
    let resolved = config.resolver.resolve(&endpoint, Resolver::TIMEOUT).await;
    resolved.map_err(|error| transport::unresolved(&endpoint, &error))?;
    let until = until + began.elapsed();
    let ask = async |timeouts| -> Result<_, Error> {
        let (caller, budget) = (transport::Caller { timeouts, ..config.caller() }, Budget::new(REPLY_BYTES_MAX));
        let (connection, ..) = transport::connect(caller, std::slice::from_ref(&endpoint), None, &budget).await?;
        let layout = layout_of(config, &connection).await?;
        let hello = &connection.hello;
        Ok((hello.node, layout, hello.limits.value_bytes_max, hello.header.distance_ms))
    };
    let (mut answer, mut pause, mut timeouts) = (ask(0).await, PAUSE_FIRST, 0);
    while matches!(answer, Err(Error::Timeout(_))) && !config.fail_fast && Instant::now() + pause < until {
        sleep(pause).await;
        (pause, timeouts) = (pause * 2, timeouts + 1);
        // An attempt that is cut short provides no new information.
        let Ok(again) = timeout_at(until, ask(timeouts)).await else { break };
        answer = again;
    }
    match answer {
        Ok((node, (layout, region), value_bytes_max, distance_ms)) => {
            Ok(EndpointReply { endpoint, node, layout, region, value_bytes_max, distance_ms })
        }
        // The transport's messages begin with the address already.
        Err(error) if error.message().starts_with(&endpoint) || matches!(error, Error::Unauthenticated(_)) => {
            Err(error)
        }
        Err(error) => Err(Error::connection(format!("{endpoint}: {}", error.message()))),
    }
}

async fn connect_to<'e>(config: &Config, endpoint: &'e str) -> (&'e str, Result<Connection, Error>) {
    let (addresses, budget) = ([endpoint.to_owned()], Budget::new(REPLY_BYTES_MAX));
    (endpoint, transport::connect(config.caller(), &addresses, None, &budget).await.map(|(connection, ..)| connection))
}

async fn layout_of(config: &Config, connection: &Connection) -> Result<(Layout, Region), Error> {
    let fetched = timeout(config.timeout, fetch(&connection.kv, None, config.timeout));
    let layout = fetched.await.map_err(|_| Error::timeout("the node did not send its layout in time"))??;
    let layout = layout.ok_or_else(|| Error::internal("the node sent no layout"))?;
    if layout.cluster != connection.hello.cluster {
        return Err(Error::wrong_cluster("the node sent the layout of a different cluster"));
    }
    let region = match connection.hello.header.region_term {
        0 => Region::default(),
        _ => Region::fetch(&connection.kv, &layout, config.timeout).await?,
    };
    Ok((layout, region))
}
