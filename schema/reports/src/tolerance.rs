//! Warnings for a planned ring change that reduces fault tolerance, because it lowers the replication factor or leaves
//! no fallback nodes to store hints.

use dynamo::{
    layout::{Layout, MemberState},
    quorum::majority,
};

/// The warnings for a plan, as sentences.
pub fn warnings(old: Option<&Layout>, new: &Layout) -> Vec<String> {
    let (owners, nodes) = (owners(new), active(new));
    let before = old.map_or(0, self::owners);
    let mut warnings = Vec::new();
    if owners < before || owners == nodes && nodes <= 2 {
        warnings.extend(one_down(owners, nodes, before));
    }
    if let Some(old) = old.filter(|old| new.replicas < old.replicas) {
        let (now, then) = (new.replicas, old.replicas);
        warnings.push(format!(
            "with {now} owners per key, requests that set r, w or n to {} are refused",
            if now + 1 == then { then.to_string() } else { format!("{} to {then}", now + 1) }
        ));
    }
    warnings
}

/// Describes what fails while one node is down. `None` if fault tolerance does not decrease.
fn one_down(owners: usize, nodes: usize, before: usize) -> Option<String> {
    let spare = |owners: usize| owners - majority(owners, 0);
    Some(match (owners, nodes) {
        (0, _) => return None,
        // No warning for a ring that always had one node.
        (1, 1) if before <= 1 => return None,
        (1, 1) => {
            "one node holds all data: while it is down nothing can be read or written, and a disk failure loses data"
                .to_owned()
        }
        (1, _) => format!(
            "each key has one owner: with one node down, reads and writes at quorum fail for the keys that it owns \
             ({}), and reads at available don't find them; a disk failure loses data",
            share(owners, nodes)
        ),
        (2, 2) => {
            "with two nodes, a majority means both: with one of them down, reads and writes at available, quorum \
             and all fail, and only those at consistency one succeed"
                .to_owned()
        }
        (2, _) => format!(
            "with two owners per key, a majority means both: with one node down, reads and writes at quorum fail \
             for the keys that it owns ({}); at available, fallback nodes take over",
            share(owners, nodes)
        ),
        _ if spare(owners) < spare(before) => format!(
            "reads and writes at quorum will tolerate {} of a key's owners being down, instead of {}",
            spare(owners),
            spare(before)
        ),
        _ => return None,
    })
}

/// The approximate share of keys that one node owns.
fn share(owners: usize, nodes: usize) -> String {
    format!("about {} % of all keys", (100 * owners + nodes / 2) / nodes)
}

fn owners(layout: &Layout) -> usize {
    usize::from(layout.replicas).min(active(layout))
}

fn active(layout: &Layout) -> usize {
    layout.members.iter().filter(|member| member.state == MemberState::Active).count()
}

#[cfg(test)]
mod tests {
    use super::one_down;

    fn warning(owners: usize, nodes: usize, before: usize) -> String {
        one_down(owners, nodes, before).unwrap_or_default()
    }

    #[test]
    fn whoever_lowers_n_or_leaves_two_nodes_reads_what_stops_with_one_down() {
        assert!(warning(2, 5, 3).contains("quorum fail for the keys that it owns (about 40 % of all"));
        assert!(warning(2, 2, 3).contains("only those at consistency one succeed"));
        assert!(warning(2, 2, 1).contains("both"), "also on the way up");
        assert!(warning(1, 4, 2).contains("about 25 % of all"));
        assert!(warning(1, 1, 2).contains("nothing can be read or written"));
        assert!(warning(3, 6, 5).contains("tolerate 1 of a key's owners being down, instead of 2"));
        assert_eq!(warning(3, 4, 4), "", "four need three, and so do three but one");
        assert_eq!(warning(1, 1, 1), "");
    }
}
