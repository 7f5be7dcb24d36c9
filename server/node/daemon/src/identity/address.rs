//! Chooses the advertised address of a node that listens on a wildcard address, which peers can't connect to.

use std::net::{IpAddr, SocketAddr};

use dynamo::layout::Member;
use server::config::Config;

/// Picks an interface address, unless the configuration or the ring already has an address for this node.
pub(crate) fn choose_own_address(config: &mut Config, member: Option<&Member>) {
    let is_listed = config.cluster.members.iter().any(|member| member.name == config.name);
    if !config.listen.ip().is_unspecified() || !config.join.address.is_empty() || is_listed {
        return;
    }
    // Prefer the address in the ring, which an operator may have corrected.
    if let Some(known) = member.and_then(|member| member.addresses.iter().find(|address| !is_unspecified(address))) {
        config.join.address.clone_from(known);
        return;
    }
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let usable = choose(config.listen.ip(), interfaces.iter().map(if_addrs::Interface::ip));
    let at = |ip: &IpAddr| SocketAddr::new(*ip, config.listen.port()).to_string();
    let chosen = usable.first().map_or_else(|| at(&IpAddr::from([127, 0, 0, 1])), &at);
    let others: Vec<String> = usable.iter().skip(1).map(at).collect();
    tracing::warn!(
        target: "server::membership::reachable",
        "other nodes can't reach {}, so this node advertises {chosen}{}. To choose another address, use --address",
        config.listen,
        if others.is_empty() { String::new() } else { format!(" (this machine also has {})", others.join(", ")) }
    );
    config.join.address = chosen;
}

/// Whether this is a wildcard address.
pub(crate) fn is_unspecified(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

/// The routable addresses, IPv4 first.
fn choose(listen: IpAddr, all: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        // Link-local addresses need the name of their interface, and a socket on 0.0.0.0 accepts no IPv6.
        IpAddr::V6(ip) => listen.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let mut usable: Vec<IpAddr> = all.filter(is_usable).collect();
    usable.sort_by_key(IpAddr::is_ipv6);
    usable
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use server::{
        config::Config,
        membership::founding::{first_layout, new_id},
    };

    use super::{choose, choose_own_address, is_unspecified};

    #[test]
    fn what_others_can_reach_is_chosen() {
        let ips = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpAddr>>();
        let all = ips(&["127.0.0.1", "::1", "fe80::1", "fd00::1", "169.254.1.1", "10.0.0.5", "172.17.0.1"]);
        assert_eq!(choose("0.0.0.0".parse().unwrap(), all.iter().copied()), ips(&["10.0.0.5", "172.17.0.1"]));
        assert_eq!(choose("::".parse().unwrap(), all.into_iter()), ips(&["10.0.0.5", "172.17.0.1", "fd00::1"]));
    }

    #[test]
    fn a_node_that_listens_on_all_addresses_tells_one_and_what_the_ring_has_is_believed() {
        let everywhere = || Config { listen: "0.0.0.0:7601".parse().unwrap(), insecure: true, ..Config::default() };
        let mut first = everywhere();
        choose_own_address(&mut first, None);
        let address = first.own_address();
        assert!(!is_unspecified(&address) && address.ends_with(":7601"), "{address}");
        let mut member = first_layout(&first, new_id(&first).unwrap()).unwrap().members.remove(0);
        member.addresses = vec!["corrected.example:7601".into()];
        let mut later = everywhere();
        choose_own_address(&mut later, Some(&member));
        assert_eq!(later.own_address(), "corrected.example:7601");
        // An unspecified address in the ring is ignored.
        member.addresses = vec!["0.0.0.0:7601".into()];
        let mut healed = everywhere();
        choose_own_address(&mut healed, Some(&member));
        assert_eq!(healed.own_address(), address);
    }
}
