//! Chooses and validates a node's name in the ring. A node that restarts with an empty disk can't keep its identity,
//! because quorums rely on the writes that it acknowledged. It joins under a new name, and replaces its previous
//! identity.

use std::path::Path;

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member, MemberState},
};
use reports::names::is_later_name;
use server::config::Config;

const LOG: &str = "server::membership::naming";

/// Checks that the name of a joining node is free in the ring, and that the node it should replace is a member.
pub(crate) fn check_fit(config: &Config, layout: &Layout) -> Result<(), String> {
    if let Some(present) = present(layout, &config.name)
        && former_self(config, layout).is_none()
    {
        return Err(format!(
            "the ring already has a node named {0:?}, at {1}. Give this node a different name. If {0:?} has lost \
             its data directory, replace it: quorate serve --name NEW --join HOST:PORT --replace {0}",
            config.name,
            present.addresses.join(" and ")
        ));
    }
    let replaces = &config.join.replaces;
    if !replaces.is_empty() && present(layout, replaces).is_none() {
        return Err(format!("the ring has no node named {replaces:?} to replace; see `quorate ring show`"));
    }
    Ok(())
}

/// Adopts the node's name in the ring. A node that has lost its data takes the next free numeric suffix, and replaces
/// its previous identity.
pub(crate) fn resolve_name(config: &mut Config, layout: &Layout, me: NodeId) {
    if let Some(member) = layout.members.iter().find(|member| member.id == me) {
        if is_later_name(&member.name, &config.name) {
            rename(config, member.name.clone());
        }
        return;
    }
    if let Some(former) = former_self(config, layout) {
        let free = (2..).map(|number| format!("{}.{number}", config.name)).find(|name| present(layout, name).is_none());
        if config.join.replaces.is_empty() {
            config.join.replaces.clone_from(&former.name);
        }
        tracing::warn!(target: LOG, "the ring has {} at this address, but its data is not here; joining as a new node", former.name);
        rename(config, free.unwrap_or_default());
    }
    let replaces = &mut config.join.replaces;
    if !replaces.is_empty() && present(layout, replaces).is_none_or(|old| old.state != MemberState::Active) {
        tracing::warn!(target: LOG, "{replaces} is leaving or has left the ring; joining without replacing it");
        replaces.clear();
    }
}

/// Returns the commands that migrate data from an accidentally created ring into the intended one.
pub(crate) fn import_instructions(data: &Path, ring_at: &str) -> String {
    let (data, ring_at) = (data.display(), if ring_at.is_empty() { "HOST:PORT" } else { ring_at });
    format!(
        "Data written only to this node remains in {data}. To import it into the ring at {ring_at}: (1) quorate kv \
         dump --data {data} --to apart.jsonl, (2) move {data} aside and restart this node with --join {ring_at}, \
         (3) quorate kv load apart.jsonl --as-sibling --endpoints {ring_at}"
    )
}

/// Whether this is the node's configured name, with or without the numeric suffix of a replacement.
pub(crate) fn is_called(config: &Config, name: &str) -> bool {
    name == config.name || is_later_name(name, &config.name)
}

fn present<'l>(layout: &'l Layout, name: &str) -> Option<&'l Member> {
    layout.members.iter().find(|member| member.name == name && member.state != MemberState::Gone)
}

/// The member that this node was before it lost its data, identified by name and address. Prefers the active one if
/// there are several.
fn former_self<'l>(config: &Config, layout: &'l Layout) -> Option<&'l Member> {
    let own = config.own_address();
    let is_one = |member: &&Member| {
        member.state != MemberState::Gone && is_called(config, &member.name) && member.addresses.contains(&own)
    };
    let at_address = layout.members.iter().filter(is_one).max_by_key(|member| member.state == MemberState::Active);
    // A node that has left may return at any address.
    let is_taken = |member: &Member| member.state == MemberState::Active && is_called(config, &member.name);
    at_address.or_else(|| present(layout, &config.name).filter(|_| !layout.members.iter().any(is_taken)))
}

fn rename(config: &mut Config, name: String) {
    // `cluster.members` may have the address under the old name.
    config.join.address = config.own_address();
    config.name = name;
}

#[cfg(test)]
mod tests {
    use dynamo::{
        ident::NodeId,
        layout::{Member, MemberState},
    };
    use server::{
        config::Config,
        membership::founding::{first_layout, new_id},
    };

    use super::{check_fit, resolve_name};

    fn at(name: &str, port: u16) -> Config {
        let mut config = Config { name: name.into(), ..Config::default() };
        config.listen.set_port(port);
        config
    }

    #[test]
    fn a_node_that_returns_without_its_data_takes_its_own_place_under_another_name() {
        let first = at("n1", 7001);
        let me = new_id(&first).unwrap();
        let mut layout = first_layout(&first, me).unwrap();
        let (mut again, newcomer) = (at("n1", 7001), NodeId(7));
        check_fit(&again, &layout).unwrap();
        resolve_name(&mut again, &layout, newcomer);
        assert_eq!((&*again.name, &*again.join.replaces, &*again.own_address()), ("n1.2", "n1", "127.0.0.1:7001"));
        // Once it is a member it keeps that name, whatever its configuration says.
        layout.members[0].id = newcomer;
        layout.members[0].name = "n1.2".into();
        let mut later = at("n1", 7001);
        resolve_name(&mut later, &layout, newcomer);
        assert_eq!(later.name, "n1.2");
    }

    #[test]
    fn a_node_that_loses_its_data_again_takes_the_place_of_the_one_that_it_was_last() {
        let first = at("n1", 7001);
        let mut layout = first_layout(&first, new_id(&first).unwrap()).unwrap();
        let later = Member { id: NodeId(7), name: "n1.2".into(), ..layout.members[0].clone() };
        layout.members[0].state = MemberState::Leaving;
        layout.members.insert(0, later);
        // In whatever order the ring lists them.
        for _ in 0..2 {
            let mut again = at("n1", 7001);
            check_fit(&again, &layout).unwrap();
            resolve_name(&mut again, &layout, NodeId(8));
            assert_eq!((&*again.name, &*again.join.replaces), ("n1.3", "n1.2"));
            layout.members.reverse();
        }
        // A leaving node can't be replaced any more.
        layout.members.iter_mut().for_each(|member| member.state = MemberState::Leaving);
        let mut again = at("n1", 7001);
        resolve_name(&mut again, &layout, NodeId(8));
        assert_eq!((&*again.name, &*again.join.replaces), ("n1.3", ""));
        layout.members.iter_mut().for_each(|member| member.state = MemberState::Active);
        // The first has left the ring, and its name is free.
        layout.members.retain(|member| member.name == "n1.2");
        let mut again = at("n1", 7001);
        resolve_name(&mut again, &layout, NodeId(8));
        assert_eq!((&*again.name, &*again.join.replaces), ("n1.3", "n1.2"));
    }

    #[test]
    fn a_name_that_another_node_has_elsewhere_stays_that_ones() {
        let first = at("n1", 7001);
        let layout = first_layout(&first, new_id(&first).unwrap()).unwrap();
        let mut other = at("n1", 7002);
        assert!(check_fit(&other, &layout).unwrap_err().contains("already has a node named \"n1\""));
        resolve_name(&mut other, &layout, NodeId(7));
        assert_eq!((&*other.name, &*other.join.replaces), ("n1", ""));
        let mut unlike = at("n", 7001);
        resolve_name(&mut unlike, &layout, layout.members[0].id);
        assert_eq!(unlike.name, "n", "n1 is no later name of n");
    }
}
