//! Sample members and plans for the tests of layouts and of the planner.

use dynamo::{
    layout::{Layout, Member},
    planner::{Desired, Plan, plan},
};

/// Node weights, assigned in rotation.
pub(crate) const EQUAL: &[u32] = &[1];
pub(crate) const MIXED: &[u32] = &[1, 2, 4];

/// The percentage of nodes in each zone.
pub(crate) const EVEN: &[usize] = &[20, 20, 20, 20, 20];
pub(crate) const UNEVEN: &[usize] = &[40, 25, 15, 12, 8];

/// An active member with this number; see [`Member::numbered`].
pub(crate) fn member(number: u16, zone: u16, weight: u32) -> Member {
    Member { zone: format!("z{zone}"), weight, ..Member::numbered(number) }
}

/// A member of a ring with these weights and zones.
pub(crate) fn spread(number: usize, weights: &[u32], zones: &[usize]) -> Member {
    // The stride is coprime to 100, so every run of nodes has every zone.
    let percent = number * 47 % 100;
    let sums = zones.iter().scan(0, |sum, &zone| {
        *sum += zone;
        Some(*sum)
    });
    let zone = sums.take_while(|&sum| sum <= percent).count();
    member(number as u16, zone as u16, weights[number / 3 % weights.len()])
}

pub(crate) fn planned(old: Option<&Layout>, members: Vec<Member>) -> Plan {
    plan(old, &Desired::of(members)).expect("what is desired keeps every rule")
}

/// The plan for a change of the members.
pub(crate) fn after(old: &Layout, change: impl FnOnce(&mut Vec<Member>)) -> Plan {
    let mut members = old.members.clone();
    change(&mut members);
    planned(Some(old), members)
}
