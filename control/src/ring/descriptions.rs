//! Describes the changes of a layout in words, for `quorate ring history`.

use dynamo::layout::{BucketProperties, ConflictRule, Layout, Member, MemberState};

/// Describes the changes from `old` to `new`. Without `old`, they are unknown.
pub fn changes(old: Option<&Layout>, new: &Layout) -> Vec<String> {
    let Some(old) = old else { return first(new) };
    let mut words = Vec::new();
    for (at, member) in new.members.iter().enumerate() {
        match old.members.get(at).filter(|before| before.id == member.id) {
            Some(before) => changed(before, member, &mut words),
            None => words.push(joined(member)),
        }
    }
    if old.replicas != new.replicas {
        words.push(format!("replication factor set to {} (was {})", new.replicas, old.replicas));
    }
    if old.partition_bits != new.partition_bits {
        words.push(format!("2^{} partitions instead of 2^{}", new.partition_bits, old.partition_bits));
    }
    for (name, properties) in &new.buckets {
        if old.buckets.get(name) != Some(properties) {
            words.push(bucket(name, properties));
        }
    }
    for name in old.buckets.keys().filter(|name| !new.buckets.contains_key(*name)) {
        words.push(format!("bucket {name} was reset to the default properties"));
    }
    if acceptor_names(old) != acceptor_names(new) {
        words.push(format!("the acceptors for the next change are {}", acceptor_names(new).join(", ")));
    }
    if words.is_empty() {
        // A plan may be committed without staged changes, to give new owners to partitions that lost theirs when nodes
        // were force-removed.
        words.push(match changed_partitions(new) {
            0 if old.slots == new.slots => "no user-visible change".to_owned(),
            0 if new.shares_first_owners() => "partitions with the same owners now share a first owner".to_owned(),
            0 => "first owners are spread, because nodes are far apart".to_owned(),
            _ => "new owners for partitions whose owners had been force-removed".to_owned(),
        });
    }
    words
}

/// The new properties of a bucket.
pub fn bucket(name: &str, BucketProperties { level, r, w, conflict_rule }: &BucketProperties) -> String {
    let counts = [("r", r), ("w", w)].into_iter().filter(|(_, count)| **count > 0);
    let level = format!("{level:?}").to_lowercase()
        + &counts.map(|(what, count)| format!(" {what}={count}")).collect::<String>();
    let properties = match conflict_rule {
        ConflictRule::Siblings => format!("level {level}, siblings"),
        ConflictRule::LastWriterWins => format!("level {level}, last writer wins"),
        ConflictRule::Strong => "strong".to_owned(),
    };
    format!("bucket {name} has new properties: {properties}")
}

/// The number of partitions whose owners changed in this layout.
pub fn changed_partitions(layout: &Layout) -> u32 {
    let changed = (0..layout.partitions()).filter(|partition| layout.spans.of(*partition).since == layout.epoch);
    u32::try_from(changed.count()).unwrap_or(u32::MAX)
}

/// The number of members that have not left.
pub fn nodes(layout: &Layout) -> u32 {
    let present = layout.members.iter().filter(|member| member.state != MemberState::Gone);
    u32::try_from(present.count()).unwrap_or(u32::MAX)
}

fn first(layout: &Layout) -> Vec<String> {
    let names: Vec<&str> = layout.members.iter().map(|member| member.name.as_str()).collect();
    match layout.epoch {
        1 => vec![format!("founded with {}", names.join(", "))],
        _ => vec!["this node no longer has the previous layout".to_owned()],
    }
}

fn joined(member: &Member) -> String {
    let Member { name, zone, weight, addresses, .. } = member;
    format!("{name} joined in zone {zone} with weight {weight}, at {}", addresses.join(" and "))
}

fn changed(before: &Member, after: &Member, words: &mut Vec<String>) {
    let name = &after.name;
    if before.state != after.state {
        words.push(match after.state {
            MemberState::Active => format!("{name} is no longer leaving"),
            MemberState::Leaving => format!("{name} leaves"),
            MemberState::Lost => format!("{name} was force-removed"),
            MemberState::Gone => format!("{name} has left"),
        });
    }
    if before.name != after.name {
        words.push(format!("{} was renamed to {name}", before.name));
    }
    if before.weight != after.weight {
        words.push(format!("{name} now has weight {} (was {})", after.weight, before.weight));
    }
    if before.zone != after.zone {
        words.push(format!("{name} is now in zone {} (was {})", after.zone, before.zone));
    }
    // A node that has left has no address.
    if before.addresses != after.addresses && after.state != MemberState::Gone {
        words.push(format!("{name} listens at {}", after.addresses.join(" and ")));
    }
}

fn acceptor_names(layout: &Layout) -> Vec<&str> {
    let mut names: Vec<&str> = layout.acceptors().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    names
}

#[cfg(test)]
mod tests {
    use dynamo::layout::MemberState;

    use super::{changed_partitions, changes, nodes};

    #[test]
    fn each_change_of_a_layout_is_described() {
        let old = super::Layout::round_robin(1, 8, 3);
        assert_eq!(changes(None, &old), [format!("founded with {}", old.members[0].name)]);
        let mut new = old.clone();
        new.epoch = 2;
        let mut newcomer = old.members[0].clone();
        newcomer.id.0 += 1;
        newcomer.name = "n9".to_owned();
        new.members.push(newcomer);
        new.members[0].state = MemberState::Leaving;
        new.members[0].weight += 1;
        new.replicas = 5;
        let lines = changes(Some(&old), &new).join("\n");
        for words in ["leaves", "n9 joined in zone", "now has weight", "replication factor set to 5"] {
            assert!(lines.contains(words), "{words}: {lines}");
        }
        assert_eq!((nodes(&new), changed_partitions(&new)), (2, 0));
        let mut gone = new.clone();
        gone.epoch = 3;
        gone.members[0].state = MemberState::Gone;
        gone.members[0].addresses.clear();
        assert_eq!(changes(Some(&new), &gone), [format!("{} has left", old.members[0].name)]);
        assert!(changes(Some(&gone), &gone).iter().all(|words| !words.is_empty()));
    }
}
