//! Tests that merging two access control tables grants no access that neither of them granted.

use alloc::{collections::BTreeSet, format, vec, vec::Vec};

use super::{AccessTable, Credential, ENTRIES_MAX, Entry, Limits, PER_USER_MAX, Right, Role, Token, UserChange};
use crate::{
    bug::{Bug, assert_noticed},
    ident::NodeId,
    random::Random,
};

fn of(name: &str) -> UserChange {
    UserChange { name: name.into(), ..UserChange::default() }
}

fn removal(name: &str) -> UserChange {
    UserChange { is_removal: true, ..of(name) }
}

fn token(number: u8) -> Option<Token> {
    Some(Token { hash: [number; 32], expires_ms: 0 })
}

fn operate() -> Vec<Right> {
    vec![Right { role: Role::Operator, buckets: "*".into() }]
}

fn read(bucket: &str) -> Vec<Right> {
    vec![Right { role: Role::Read, buckets: bucket.into() }]
}

/// The clocks of nodes with higher numbers are far ahead.
fn changed(table: &AccessTable, node: u8, change: UserChange) -> AccessTable {
    let mut table = table.clone();
    table.track_causality(0, NodeId(node.into()));
    table.change_user(change, u64::from(node) << 30, NodeId(node.into())).unwrap();
    table
}

fn joined(one: &AccessTable, other: &AccessTable) -> AccessTable {
    let mut table = one.clone();
    table.join(other);
    AccessTable::decode(&table.encode()).ok().filter(|decoded| *decoded == table).unwrap()
}

fn operator(name: &str) -> UserChange {
    UserChange { grant: operate(), add_token: token(0), ..of(name) }
}

fn two_operators() -> AccessTable {
    changed(&changed(&AccessTable::default(), 0, operator("ann")), 0, operator("bob"))
}

/// Every right of every credential. `None` stands for connecting.
fn access(table: &AccessTable) -> BTreeSet<(&str, Credential, Option<&Right>)> {
    let mut all = BTreeSet::new();
    for (name, user) in table.users() {
        for credential in user.tokens.iter().map(|it| Some(it.hash)).chain((!user.is_token_only).then_some(None)) {
            let rights = &table.authenticated(name, &credential).unwrap().rights;
            all.extend(rights.iter().map(Some).chain([None]).map(|right| (name, credential, right)));
        }
    }
    all
}

/// Applies a random change. A rejected change leaves the table unmodified.
fn change_at_random(table: &mut AccessTable, node: NodeId, step: u8, random: &mut Random) {
    let (name, wall_ms) = (["ann", "bob", "carl"][random.below(5) as usize / 2], random.below(1_000));
    let rights = if random.below(2) == 0 { operate() } else { read("carts") };
    let tokens = table.user(name).and_then(|user| user.tokens.first()).map(Token::name).into_iter().collect();
    let change = match random.below(9) {
        0 if table.users().count() == 1 => removal(super::ALL_USERS),
        0 | 1 => removal(name),
        2 => UserChange { grant: rights, ..of(name) },
        3 => UserChange { revoke: rights, ..of(name) },
        4 => UserChange { add_token: token(step), ..of(name) },
        5 => UserChange { remove_tokens: tokens, ..of(name) },
        6 => UserChange { limits: Some(Limits { operations: step.into(), ..Limits::default() }), ..of(name) },
        7 => UserChange { grant: rights, add_token: token(step), ..of(name) },
        _ => return drop(table.set_token_only(name, random.below(2) == 0, wall_ms, node)),
    };
    drop(table.change_user(change, wall_ms, node));
}

#[test]
fn no_merge_grants_access_that_neither_side_granted() {
    for seed in 0..300 {
        let (mut random, mut tables) = (Random::new(seed), [two_operators(), two_operators(), two_operators()]);
        for step in 1..30 {
            let at = random.below(3) as usize;
            if random.below(3) > 0 {
                change_at_random(&mut tables[at], NodeId(at as u128), step, &mut random);
                continue;
            }
            let (one, other) = (&tables[at], &tables[random.below(3) as usize]);
            let merged = joined(one, other);
            assert!(!merged.is_open() || one.is_open() || other.is_open(), "seed {seed}");
            assert!(access(&merged).is_subset(&(&access(one) | &access(other))), "seed {seed}");
            tables[at] = merged;
        }
        let [a, b, c] = &tables;
        let mut restored = AccessTable::default();
        restored.restore(a, 0, NodeId(9)).unwrap();
        assert_eq!((restored.is_open(), access(&restored)), (a.is_open(), access(a)), "seed {seed}");
        assert_eq!(joined(&joined(a, b), c), joined(&joined(c, b), &joined(a, a)), "seed {seed}");
    }
}

#[test]
fn operators_who_remove_each_other_stay_removed_until_a_new_one_is_added() {
    let base = changed(&two_operators(), 0, of("carl"));
    let demotion = UserChange { revoke: operate(), ..of("bob") };
    for change in [removal("bob"), demotion] {
        let merged = joined(&changed(&base, 1, removal("ann")), &changed(&base, 2, change));
        assert!(merged.lacks_operator());
        assert!(changed(&merged, 1, UserChange { revoke: read("carts"), ..of("carl") }).lacks_operator());
        assert!(!joined(&merged, &changed(&merged, 1, operator("root"))).lacks_operator());
    }
}

#[test]
fn an_operator_that_was_rescued_in_an_older_table_survives_its_conversion() {
    let old = |mut table: AccessTable, node: u8, change| {
        table.change_user(change, node.into(), NodeId(node.into())).unwrap();
        table
    };
    let base = [operator("ann"), operator("bob"), of("carl")]
        .into_iter()
        .fold(AccessTable::default(), |table, change| old(table, 0, change));
    for change in [removal("bob"), UserChange { revoke: operate(), ..of("bob") }] {
        let merged = joined(&old(base.clone(), 1, removal("ann")), &old(base.clone(), 2, change));
        assert_eq!((merged.user("ann"), merged.user("bob")), (None, base.user("bob")));
        assert_eq!(access(&joined(&merged, &changed(&merged, 1, of("carl")))), access(&merged));
    }
}

#[test]
fn removing_all_users_opens_every_table_that_has_no_other_news() {
    let base = changed(&two_operators(), 2, removal("ann"));
    let opened = changed(&base, 1, removal(super::ALL_USERS));
    for other in [AccessTable::default(), two_operators(), changed(&base, 3, removal(super::ALL_USERS))] {
        assert!(joined(&other, &opened).is_open());
    }
    assert!(!joined(&opened, &changed(&base, 0, of("carl"))).is_open());
}

#[test]
fn a_revocation_beats_a_concurrent_grant_with_a_later_clock() {
    assert_noticed(Bug::GrantBeatsRevocation, || {
        let grant = UserChange { grant: read("carts"), ..of("carl") };
        let base = changed(&two_operators(), 0, of("carl"));
        let revoked = changed(&changed(&base, 1, grant.clone()), 1, UserChange { revoke: read("carts"), ..of("carl") });
        let merged = joined(&revoked, &changed(&base, 2, grant.clone()));
        assert_eq!(merged.user("carl").unwrap().rights, []);
        assert_eq!(joined(&revoked, &changed(&merged, 0, grant)).user("carl").unwrap().rights, read("carts"));
    });
}

#[test]
fn a_token_gets_a_concurrently_granted_right_when_the_grant_is_repeated() {
    let base = changed(&two_operators(), 0, UserChange { grant: read("a"), add_token: token(1), ..of("carl") });
    let grant = UserChange { grant: [read("a"), read("b")].concat(), ..of("carl") };
    let added = changed(&base, 1, UserChange { add_token: token(2), ..of("carl") });
    let merged = joined(&added, &changed(&base, 2, grant.clone()));
    let rights = |number| merged.authenticated("carl", &Some([number; 32])).unwrap().rights.clone();
    assert_eq!((rights(1), rights(2)), (grant.grant.clone(), read("a")));
    assert!(merged.restricted_users().eq(["carl"]));
    assert_eq!(joined(&merged, &changed(&merged, 0, grant)).restricted_users().count(), 0);
}

#[test]
fn a_table_that_merges_have_grown_past_its_bounds_still_takes_revocations() {
    let full = |node: u8| {
        let grant = (1..PER_USER_MAX).flat_map(|at| read(&format!("{node}-{at}"))).collect();
        let mut table = changed(&two_operators(), node, UserChange { grant, ..of("ann") });
        let entry = Entry { timestamp: table.next_timestamp(0, NodeId(node.into())), value: None };
        table.buckets.extend((0..ENTRIES_MAX).map(|at| (format!("{node}-{at}"), entry.clone())));
        table
    };
    let mut merged = joined(&joined(&full(1), &full(2)), &full(3));
    assert!(merged.change_user(UserChange { grant: read("more"), ..of("ann") }, 0, NodeId(1)).is_err());
    let revoked = changed(&merged, 1, UserChange { remove_tokens: vec!["00000000".into()], ..of("ann") });
    assert_eq!(joined(&merged, &revoked).user("ann").unwrap().tokens, []);
}
