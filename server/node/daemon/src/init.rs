//! The client side of `quorate init`, which creates (*founds*) a new ring exactly once (`docs/design/membership.md`).
//! The nodes' side is in `node/waiting.rs`.
//!
//! 1. Probe the endpoints, and every address in their `--join` lists. All must answer, and none may have a ring.
//! 2. Have each node reserve its random id.
//! 3. Tell one node, the same for every caller, to create the first layout. The others fetch it as if they joined.
//!
//! The caller keeps no state: before step 3 nothing is decided, and after it the nodes finish by themselves.

pub(crate) mod messages;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::operation::{ErrorCode, Failure};
use futures_util::future::join_all;
use reports::{autopilot::AutopilotAction, names::list};
use schema::{convert::read_reply, node_capnp::node};
use server::{config::Secret, peer::connecting::CloseOnDrop};
use tokio::time::{sleep, timeout};
use wire::{Resolver, Tls};

use self::messages::{Candidate, Reply, Request, malformed};

/// How long a node may take for one step: a TLS handshake and a few flushes of a busy disk.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The memory budget for a message. The largest lists a few hundred initial members (founders).
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;

pub struct Init {
    pub endpoints: Vec<String>,
    pub tls: Option<Arc<Tls>>,
    pub secret: Secret,
    /// The minimum number of founders; `None` for the replication factor.
    pub nodes_min: Option<u32>,
    /// Turns the autopilot on. Its `min_nodes` defaults to the number of replicas.
    pub autopilot: Option<AutopilotAction>,
    pub wait: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Founded {
        names: Vec<String>,
        /// Whether any founder refuses remote clients until the cluster has users.
        needs_users: bool,
    },
    /// The node at this address has a ring.
    Exists {
        address: String,
        /// Whether this run may have founded it without getting a response, among nodes that need users.
        needs_users: bool,
    },
}

/// The nodes that are waiting for a ring, keyed by each address at which they were reached.
type Candidates = BTreeMap<String, Candidate>;

/// Why an attempt ended without founding a ring.
enum Interruption {
    Exists(String),
    Failed(Failure),
}

impl Init {
    /// Creates the ring unless it exists. `waiting` is called with each new reason to wait. Needs a local runtime.
    pub async fn run(&self, mut waiting: impl FnMut(&str)) -> Result<Outcome, Failure> {
        let (started, mut reason, mut maybe_applied) = (Instant::now(), String::new(), false);
        let mut unconfirmed = None;
        let (candidates, found_at) = loop {
            let failure = match self.attempt(&mut unconfirmed).await {
                Ok(candidates) => break (candidates, None),
                Err(Interruption::Exists(address)) => match unconfirmed {
                    // A concurrent run may be the founder, so this one does not claim to be.
                    Some(candidates) => break (candidates, Some(address)),
                    None => return Ok(Outcome::Exists { address, needs_users: false }),
                },
                Err(Interruption::Failed(failure)) => failure,
            };
            maybe_applied |= failure.maybe_applied;
            if failure.code != ErrorCode::Unavailable || started.elapsed() >= self.wait {
                let effect = if maybe_applied { "the ring may have been founded" } else { "no ring was founded" };
                return Err(Failure {
                    maybe_applied,
                    message: format!("{}; {effect}", failure.message).into(),
                    ..failure
                });
            }
            if reason != failure.message {
                reason = failure.message.into_owned();
                waiting(&reason);
            }
            sleep(RETRY_INTERVAL).await;
        };
        for address in candidates.keys() {
            while !matches!(self.call(address, &Request::Probe).await, Ok(Reply::InRing { is_ready: true })) {
                if started.elapsed() >= self.wait {
                    let failure = unavailable(format!("founding has begun, but {address} is not serving yet"));
                    return Err(Failure { maybe_applied: true, ..failure });
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        let needs_users = candidates.values().any(|node| node.needs_users);
        Ok(match found_at {
            Some(address) => Outcome::Exists { address, needs_users },
            None => Outcome::Founded { names: names(&distinct(&candidates)), needs_users },
        })
    }

    /// If the request to found the ring gets no response, its founders are left in `unconfirmed`.
    async fn attempt(&self, unconfirmed: &mut Option<Candidates>) -> Result<Candidates, Interruption> {
        let candidates = self.probe().await?;
        let nodes = distinct(&candidates);
        let (address, first) = coordinator(&candidates)?;
        self.check(&nodes, first)?;
        for (address, node) in &nodes {
            self.call_waiting(address, &Request::Reserve { id: node.founder.id }).await?;
        }
        let mut autopilot = self.autopilot.clone();
        if let Some(AutopilotAction::Set { min_nodes, .. }) = &mut autopilot {
            min_nodes.get_or_insert(first.cluster.replicas.into());
        }
        let founders = nodes.iter().map(|(_, node)| node.founder.clone()).collect();
        match self.call_waiting(address, &Request::Found { id: first.founder.id, founders, autopilot }).await {
            Err(Interruption::Failed(failure)) if failure.maybe_applied => {
                *unconfirmed = Some(candidates);
                Err(failure.into())
            }
            founded => founded.map(|_| candidates),
        }
    }

    /// A node that does not answer may have a ring, so there is no majority rule.
    async fn probe(&self) -> Result<Candidates, Interruption> {
        let (mut candidates, mut failures) = (Candidates::new(), Vec::new());
        let mut seen: BTreeSet<String> = self.endpoints.iter().cloned().collect();
        let mut next: Vec<String> = seen.iter().cloned().collect();
        while !next.is_empty() {
            let replies = join_all(next.iter().map(|address| self.call_waiting(address, &Request::Probe))).await;
            for (address, reply) in std::mem::take(&mut next).into_iter().zip(replies) {
                match reply {
                    Ok(node) => {
                        next.extend(node.through.iter().filter(|other| seen.insert((*other).clone())).cloned());
                        candidates.insert(address, node);
                    }
                    Err(Interruption::Failed(failure)) => failures.push(failure),
                    Err(exists @ Interruption::Exists(_)) => return Err(exists),
                }
            }
        }
        if let Some(permanent) = failures.iter().find(|failure| failure.code != ErrorCode::Unavailable) {
            return Err(permanent.clone().into());
        }
        let reasons: Vec<&str> = failures.iter().map(|failure| &*failure.message).collect();
        match reasons.is_empty() {
            true => Ok(candidates),
            false => Err(unavailable(format!("not every node is waiting for a ring ({})", reasons.join("; "))).into()),
        }
    }

    fn check(&self, nodes: &[(&String, &Candidate)], first: &Candidate) -> Result<(), Failure> {
        if let Some((_, other)) = nodes.iter().find(|(_, node)| node.cluster != first.cluster) {
            return Err(invalid(format!(
                "{} and {} differ in cluster.name, cluster.replicas or cluster.version",
                first.founder.name, other.founder.name
            )));
        }
        let wanted = self.nodes_min.unwrap_or(first.cluster.replicas.into());
        if nodes.len() < wanted as usize {
            return Err(invalid(format!(
                "{wanted} nodes are required, but --endpoints and the --join lists lead only to {}. List every \
                 founder in --endpoints, or lower --nodes",
                list(&names(nodes))
            )));
        }
        Ok(())
    }

    async fn call_waiting(&self, address: &str, request: &Request) -> Result<Candidate, Interruption> {
        match self.call(address, request).await {
            Ok(Reply::Waiting(node)) => Ok(node),
            Ok(Reply::InRing { .. }) => Err(Interruption::Exists(address.to_owned())),
            Err(failure) => {
                Err(Failure { message: format!("{address}: {}", failure.message).into(), ..failure }.into())
            }
        }
    }

    async fn call(&self, address: &str, request: &Request) -> Result<Reply, Failure> {
        let maybe_applied = matches!(request, Request::Found { .. });
        let unanswered = |why: String| Failure { maybe_applied, ..unavailable(why) };
        let exchange = async {
            let stream = wire::open(address, self.tls.as_deref()).await.map_err(unavailable)?;
            let (client, connection): (node::Client, _) =
                wire::connect(stream, wire::Limits::client(MESSAGE_BYTES_MAX), wire::Budget::new(MESSAGE_BYTES_MAX));
            let _connection = CloseOnDrop(connection);
            let mut call = client.init_request();
            call.get().init_request().set_json(&request.sign(&self.secret)?);
            let response = call.send().promise.await.map_err(|error| unanswered(error.to_string()))?;
            let json: bytes::Bytes =
                read_reply(response.get().and_then(|results| results.get_reply()).map_err(unavailable)?)?;
            serde_json::from_slice(&json).map_err(malformed)
        };
        Resolver::global().prefetch([address]).await;
        let timed_out = || Resolver::global().problem([address]).unwrap_or_else(|| "timed out".to_owned());
        timeout(CALL_TIMEOUT, exchange).await.map_err(|_| unanswered(timed_out()))?
    }
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The first of the nodes to which the `--join` lists lead from every node. Callers that have any node in common choose
/// the same one, whatever their endpoints are, and its layout reaches all founders.
fn coordinator(candidates: &Candidates) -> Result<(&String, &Candidate), Failure> {
    let mut common = distinct(candidates);
    for start in candidates.values() {
        let (mut reached, mut next) = (BTreeSet::new(), vec![start]);
        while let Some(node) = next.pop() {
            if reached.insert(node.founder.id) {
                next.extend(node.through.iter().filter_map(|address| candidates.get(address)));
            }
        }
        common.retain(|(_, node)| reached.contains(&node.founder.id));
    }
    common
        .first()
        .copied()
        .ok_or_else(|| invalid("the --join lists have no node in common; give all nodes the same list"))
}

/// Each node once, ordered by name.
fn distinct(candidates: &Candidates) -> Vec<(&String, &Candidate)> {
    let mut nodes: Vec<_> = candidates.iter().collect();
    nodes.sort_by_key(|&(_, node)| (&node.founder.name, node.founder.id));
    nodes.dedup_by_key(|(_, node)| node.founder.id);
    nodes
}

fn names(nodes: &[(&String, &Candidate)]) -> Vec<String> {
    nodes.iter().map(|(_, node)| node.founder.name.clone()).collect()
}

fn unavailable(why: impl Display) -> Failure {
    Failure::new(ErrorCode::Unavailable, why.to_string())
}

fn invalid(why: impl Display) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, why.to_string())
}
