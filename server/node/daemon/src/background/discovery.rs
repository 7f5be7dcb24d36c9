//! Peer discovery: probes the seed addresses in `join.through` for members whose address has changed. This lets a ring
//! reconnect and commit the new addresses even after all of its members have moved.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use dynamo::{layout::MemberState, operation::Failure};
use schema::convert::{HelloReply, Role};
use server::{
    config::Secret,
    membership::{PeerGauge, PeerHealth, founding::random_id},
    peer::{
        Connector,
        connecting::{ConnectError, hello_as_outsider, open_to},
    },
};
use tokio::time::{sleep, timeout};
use wire::Resolver;

const LOG: &str = "server::peer::discovery";

/// The interval between probes while a member is unreachable.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Timeouts for the TCP connection, and for the whole probe, which allows for a peer that is short of CPU.
const TCP_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a starting node waits for a peer to confirm its restart. It serves nothing meanwhile.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// How many names a starting node looks up meanwhile. Each lookup takes a thread.
const LOOKUPS_MAX: usize = 64;

/// Probes for unreachable members. Never returns.
pub(crate) async fn discover_peers(connector: Arc<Connector>) {
    let Connector { config, membership, .. } = &*connector;
    let mut of_other_rings = BTreeSet::new();
    loop {
        let known = membership.ring_snapshot();
        let is_missing = |gauge: &PeerGauge| matches!(gauge.health(), PeerHealth::Down | PeerHealth::Unknown);
        let (missing, reached): (Vec<_>, Vec<_>) =
            known.others().partition(|(index, _)| known.gauges(*index).any(is_missing));
        if !missing.is_empty() {
            // Also probe the addresses of unreachable members, because nodes can swap addresses.
            let taken: BTreeSet<String> =
                reached.iter().flat_map(|(_, member)| membership.addresses_of(member)).collect();
            let own = [config.own_address(), config.listen.to_string()];
            let others =
                config.join.through.iter().filter(|address| !taken.contains(*address) && !own.contains(address));
            for address in others {
                let secrets = membership.secrets.known();
                let Some(Ok(hello)) = probe(&connector, address, &secrets.current).await else { continue };
                let index = known.index_of(hello.node).filter(|_| hello.cluster == known.layout().cluster);
                let is_known = |index| {
                    known.layout().member(index).is_some_and(|member| membership.addresses_of(member).contains(address))
                };
                if let Some(index) = index.filter(|index| !is_known(*index)) {
                    tracing::info!(
                        target: LOG,
                        peer = known.name_of(hello.node),
                        address,
                        "found the node at an address that the ring does not list for it"
                    );
                    membership.peer_addresses.found(hello.node, address);
                    membership.note_peer_alive(&known, index);
                } else if hello.cluster != known.layout().cluster && of_other_rings.insert(address.clone()) {
                    tracing::warn!(
                        target: LOG,
                        "join.through lists {address}, but node {:?} at that address is in another ring",
                        hello.name
                    );
                }
            }
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Handshakes as a joining node, because a client would need a token. Returns `None` if no node responds.
pub(super) async fn probe(
    connector: &Connector,
    address: &str,
    secret: &Secret,
) -> Option<Result<HelloReply, Failure>> {
    Resolver::global().prefetch([address]).await;
    let handshake = async {
        let stream = connector.dial(address, TCP_TIMEOUT).await.ok()?;
        match hello_as_outsider(&connector.config, stream, secret, random_id().ok()?).await {
            Ok(handshake) => Some(Ok(handshake.hello)),
            Err(ConnectError::RejectedByPeer(failure)) => Some(Err(failure)),
            Err(_) => None,
        }
    };
    timeout(PROBE_TIMEOUT, handshake).await.ok()?
}

/// Whether a peer confirms that no other process has continued from this stopped directory. The choice of that peer
/// depends only on the directory, so all copies ask the same one, and it admits only the first. A peer that has
/// restarted meanwhile confirms nothing, because it may run on a copy too.
pub(crate) async fn is_restart_confirmed(connector: &Connector) -> bool {
    let membership = &connector.membership;
    let layout = membership.layout();
    let zone = layout.members.iter().find(|member| member.id == membership.id).map(|member| &member.zone);
    let peers =
        layout.members.iter().filter(|member| member.id != membership.id && member.state == MemberState::Active);
    // The nodes of one zone may restart together.
    let Some(peer) = peers.clone().min_by_key(|member| Some(&member.zone) == zone) else { return false };
    let Some(process) = membership.known_peers.process_of(peer.id) else { return false };
    // The workers need the other names next.
    let members = [peer].into_iter().chain(peers);
    members.flat_map(|member| &member.addresses).take(LOOKUPS_MAX).for_each(|name| Resolver::global().start(name));
    Resolver::global().prefetch(&peer.addresses).await;
    let opened = timeout(CONFIRMATION_TIMEOUT, open_to(connector, peer, Role::PeerBulk)).await;
    matches!(opened, Ok(Ok(_))) && membership.known_peers.process_of(peer.id) == Some(process)
}
