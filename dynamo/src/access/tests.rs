//! Tests for the access control table: permission checks, merging in any order, and encoding round trips.

use alloc::{format, string::ToString, vec, vec::Vec};

use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};

use super::{
    AccessError, AccessTable, ENTRIES_MAX, Limits, PER_USER_MAX, Right, Role, SHARED_MAX, SHARED_PER_USER_MAX, Token,
    User, UserChange,
};
use crate::ident::NodeId;

fn right(role: Role, buckets: &str) -> Right {
    Right { role, buckets: buckets.to_string() }
}

fn grant(name: &str, rights: &[(Role, &str)]) -> UserChange {
    let grant = rights.iter().map(|(role, buckets)| right(*role, buckets)).collect();
    UserChange { name: name.to_string(), grant, ..UserChange::default() }
}

fn change(table: &mut AccessTable, change: UserChange) -> Result<(), AccessError> {
    table.change_user(change, 1, NodeId(1))
}

#[test]
fn a_role_counts_in_the_buckets_it_names() {
    let user = User {
        rights: vec![right(Role::Read, "carts"), right(Role::Write, "logs-*"), right(Role::Owner, "own")],
        ..User::default()
    };
    for (role, bucket, may) in [
        (Role::Read, "carts", true),
        (Role::Write, "carts", false),
        (Role::Read, "carts2", false),
        (Role::Write, "logs-eu", true),
        (Role::Read, "logs-eu", false),
        (Role::Write, "log", false),
        (Role::Read, "own", true),
        (Role::Write, "own", true),
        (Role::Owner, "own", true),
        (Role::Operator, "own", false),
        (Role::Read, "*", false),
    ] {
        assert_eq!(user.may(role, bucket), may, "{role:?} {bucket}");
    }
    let all = User { rights: vec![right(Role::Operator, "*")], ..User::default() };
    assert!(all.may(Role::Operator, "*") && all.may(Role::Write, "carts") && all.is_operator());
}

#[test]
fn a_cluster_with_users_always_has_an_operator() {
    let mut table = AccessTable::default();
    assert!(table.is_open());
    assert_eq!(change(&mut table, grant("ann", &[(Role::Read, "*")])), Err(AccessError::LastOperator));
    change(&mut table, grant("root", &[(Role::Operator, "*")])).unwrap();
    change(&mut table, grant("ann", &[(Role::Read, "*")])).unwrap();
    let remove = |name: &str| UserChange { name: name.to_string(), is_removal: true, ..UserChange::default() };
    assert_eq!(change(&mut table, remove("root")), Err(AccessError::LastOperator));
    let revoke = UserChange { revoke: vec![right(Role::Operator, "*")], ..grant("root", &[]) };
    assert_eq!(change(&mut table, revoke), Err(AccessError::LastOperator));
    assert!(table.user("root").unwrap().is_operator(), "a refused change changes nothing");
    assert_eq!(change(&mut table, remove("bob")), Err(AccessError::Unknown("bob".to_string())));
    change(&mut table, remove("ann")).unwrap();
    assert_eq!(change(&mut table, remove("root")), Err(AccessError::LastUser));
    change(&mut table, grant("ann", &[(Role::Read, "*")])).unwrap();
    change(&mut table, remove(super::ALL_USERS)).unwrap();
    assert!(table.is_open());
}

#[test]
fn names_and_buckets_are_checked() {
    let mut table = AccessTable::default();
    for name in ["", "a b", &"x".repeat(65)] {
        assert!(matches!(change(&mut table, grant(name, &[(Role::Operator, "*")])), Err(AccessError::Name(_))));
    }
    for (role, buckets) in [(Role::Operator, "carts"), (Role::Read, "ca*rts"), (Role::Read, ""), (Role::Read, "a b*")] {
        let refused = change(&mut table, grant("ann", &[(role, buckets)]));
        assert!(matches!(refused, Err(AccessError::Buckets(_))), "{buckets}");
    }
}

#[test]
fn tokens_expire_and_are_removed_by_name() {
    let token = |byte, expires_ms| Token { hash: [byte; 32], expires_ms };
    let mut table = AccessTable::default();
    for token in [token(1, 0), token(2, 100)] {
        let change_user = UserChange { add_token: Some(token), ..grant("root", &[(Role::Operator, "*")]) };
        change(&mut table, change_user).unwrap();
    }
    let accepts = |table: &AccessTable, byte, now| table.user("root").unwrap().accepts(&[byte; 32], now);
    assert!(
        accepts(&table, 1, 1 << 60) && accepts(&table, 2, 99) && !accepts(&table, 2, 100) && !accepts(&table, 3, 0)
    );
    let name = token(1, 0).name();
    assert_eq!(name, "01010101");
    change(&mut table, UserChange { remove_tokens: vec![name], ..grant("root", &[]) }).unwrap();
    assert!(!accepts(&table, 1, 0) && accepts(&table, 2, 0));
}

#[test]
fn a_removed_token_stays_removed_whatever_another_node_changes_meanwhile() {
    let token = Token { hash: [1; 32], expires_ms: 0 };
    let mut here = AccessTable::default();
    let root = UserChange { add_token: Some(token.clone()), ..grant("root", &[(Role::Operator, "*")]) };
    change(&mut here, root).unwrap();
    let mut there = here.clone();
    change(&mut here, UserChange { remove_tokens: vec![token.name()], ..grant("root", &[]) }).unwrap();
    let limits = Some(Limits { operations: 1, bytes: 0, stored_bytes: 0 });
    there.change_user(UserChange { limits, ..grant("root", &[]) }, 1 << 40, NodeId(2)).unwrap();
    assert!(there.user("root").unwrap().accepts(&token.hash, 0), "it has not heard of that");
    let told = there.clone();
    there.join(&here);
    here.join(&told);
    assert_eq!(here, there);
    assert_eq!(AccessTable::decode(&here.encode()), Ok(here.clone()));
    let root = here.user("root").unwrap();
    assert!(!root.accepts(&token.hash, 0) && root.limits.operations == 1);
}

#[test]
fn two_changes_of_one_user_on_two_nodes_both_count() {
    let mut here = AccessTable::default();
    change(&mut here, grant("root", &[(Role::Operator, "*")])).unwrap();
    change(&mut here, grant("ann", &[(Role::Read, "carts"), (Role::Write, "carts")])).unwrap();
    let mut there = here.clone();
    let revoke = UserChange { revoke: vec![right(Role::Write, "carts")], ..grant("ann", &[]) };
    change(&mut here, revoke).unwrap();
    let token = Token { hash: [1; 32], expires_ms: 0 };
    let more = UserChange { add_token: Some(token.clone()), ..grant("ann", &[(Role::Read, "logs")]) };
    there.change_user(more, 1 << 40, NodeId(2)).unwrap();
    here.join(&there);
    let ann = here.user("ann").unwrap();
    assert_eq!(
        (&ann.rights, &ann.tokens),
        (&vec![right(Role::Read, "carts"), right(Role::Read, "logs")], &vec![token])
    );
}

#[test]
fn a_deleted_user_stays_deleted_and_begins_anew_without_old_rights() {
    let mut here = AccessTable::default();
    change(&mut here, grant("root", &[(Role::Operator, "*")])).unwrap();
    change(&mut here, grant("ann", &[(Role::Read, "carts")])).unwrap();
    let mut there = here.clone();
    change(&mut here, UserChange { name: "ann".to_string(), is_removal: true, ..UserChange::default() }).unwrap();
    there.change_user(grant("ann", &[(Role::Read, "logs")]), 1 << 40, NodeId(2)).unwrap();
    here.join(&there);
    assert_eq!(here.user("ann"), None);
    change(&mut here, grant("ann", &[(Role::Write, "own")])).unwrap();
    assert_eq!(here.user("ann").unwrap().rights, [right(Role::Write, "own")]);
}

#[test]
fn a_change_comes_after_earlier_ones_that_its_node_has_not_heard_of() {
    let mut here = AccessTable::default();
    change(&mut here, grant("root", &[(Role::Operator, "*")])).unwrap();
    change(&mut here, grant("ann", &[(Role::Read, "carts")])).unwrap();
    let mut there = here.clone();
    there.change_user(grant("ann", &[(Role::Write, "carts")]), 10, NodeId(2)).unwrap();
    let revoke = UserChange { revoke: vec![right(Role::Write, "carts")], ..grant("ann", &[]) };
    here.change_user(revoke, 20, NodeId(1)).unwrap();
    here.join(&there);
    assert_eq!(here.user("ann").unwrap().rights, [right(Role::Read, "carts")]);
    // Granted again where it was never taken away.
    there.change_user(grant("ann", &[(Role::Write, "carts")]), 30, NodeId(2)).unwrap();
    here.join(&there);
    assert!(here.user("ann").unwrap().may(Role::Write, "carts"));
    let unknown = UserChange { remove_tokens: vec!["00000000".to_string()], ..grant("ann", &[]) };
    assert_eq!(change(&mut here, unknown), Err(AccessError::UnknownToken("00000000".to_string())));
}

/// A table of version 1: root, an operator, and ann, who has one token and lost another; bob was deleted, and a bucket is
/// limited.
const FIRST_VERSION: &str = "\
    010000000300000003616e6e000000000bb800000000000000000000000000000000000201000000010100000005636172747300000001\
    03030303030303030303030303030303030303030303030303030303030303030000000000000000000000000000000000000000000000\
    03626f62000000000bb80002000000000000000000000000000000020000000004726f6f740000000003e8000000000000000000000000\
    000000000001010000000200000000026c2a03000000012a00000001010101010101010101010101010101010101010101010101010101\
    0101010101000000000000000000000007000001000000000000000001000000046c6f6773000000000fa0000000000000000000000000\
    00000000000301000000050000000000000006000000010000001030303030303030303030303030303034000000001388000000000000\
    0000000000000000000000010100000004726f6f7400000001020202020202020202020202020202020202020202020202020202020202\
    0202";

#[test]
fn tables_of_the_first_version_are_read() {
    // The version, and no users, buckets and commits.
    let earliest = [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(AccessTable::decode(&earliest), Ok(AccessTable::default()));
    let digits = FIRST_VERSION.as_bytes().as_chunks().0;
    let byte = |digits: &[u8; 2]| u8::from_str_radix(core::str::from_utf8(digits).unwrap(), 16).unwrap();
    let table = AccessTable::decode(&digits.iter().map(byte).collect::<Vec<u8>>()).unwrap();
    let token = |byte| Token { hash: [byte; 32], expires_ms: 0 };
    let rates = Limits { operations: 7, bytes: 1 << 40, stored_bytes: 0 };
    let root = vec![right(Role::Read, "l*"), right(Role::Operator, "*")];
    let ann = User { rights: vec![right(Role::Write, "carts")], tokens: vec![token(3)], ..User::default() };
    assert_eq!(
        table.user("root"),
        Some(&User { rights: root, tokens: vec![token(1)], limits: rates, is_token_only: false })
    );
    assert_eq!((table.user("ann"), table.user("bob")), (Some(&ann), None));
    let logs = Limits { operations: 5, bytes: 6, stored_bytes: 0 };
    assert_eq!((table.bucket_limits("logs"), table.author(4)), (logs, Some("root")));
    assert_eq!(AccessTable::decode(&table.encode()), Ok(table));
}

#[test]
fn only_what_a_user_owns_counts_as_stored_and_older_nodes_read_tables_without_such_limits() {
    let mut table = AccessTable::default();
    change(&mut table, grant("root", &[(Role::Operator, "*")])).unwrap();
    change(&mut table, grant("ann", &[(Role::Write, "carts")])).unwrap();
    assert_eq!(table.encode()[0], 2);
    let limits = Some(Limits { stored_bytes: 9, ..Limits::default() });
    for name in ["root", "ann"] {
        let refused = change(&mut table, UserChange { limits, ..grant(name, &[]) });
        assert_eq!(refused, Err(AccessError::OwnsNothing(name.into())));
    }
    let owned = ["lo", "log", "log*", "log-eu", "log-us*"].map(|buckets| (Role::Owner, buckets));
    change(&mut table, UserChange { limits, ..grant("ann", &owned) }).unwrap();
    let ann = table.user("ann").unwrap();
    assert!(ann.owned_once().eq(["lo", "log*"]));
    assert!(ann.owns("logs") && !ann.owns("carts") && Some(ann.limits) == limits);
    assert_eq!((table.encode()[0], AccessTable::decode(&table.encode())), (3, Ok(table)));
}

#[test]
fn owners_let_users_read_and_write_and_change_nothing_else() {
    let mut table = AccessTable::default();
    change(&mut table, grant("root", &[(Role::Operator, "*")])).unwrap();
    change(&mut table, grant("ann", &[(Role::Owner, "log-*"), (Role::Owner, "carts"), (Role::Write, "*")])).unwrap();
    let ann = table.user("ann").unwrap();
    let may = |change: &UserChange| {
        change.is_sharing()
            && change.rights().all(|right| ann.owns(&right.buckets))
            && table.check_sharing(ann, change).is_ok()
    };
    let sharing = || grant("root", &[(Role::Read, "log-eu*"), (Role::Write, "carts"), (Role::Read, "log-*")]);
    assert!(may(&sharing()));
    for refused in [
        grant("root", &[]),
        grant("root", &[(Role::Read, "log*")]),
        grant("root", &[(Role::Read, "carts"), (Role::Read, "carts*")]),
        grant("root", &[(Role::Owner, "carts")]),
        grant("ann", &[(Role::Operator, "*")]),
        grant("nobody", &[(Role::Read, "carts")]),
        UserChange { revoke: vec![right(Role::Write, "other")], ..sharing() },
        UserChange { is_removal: true, ..sharing() },
        UserChange { add_token: Some(Token { hash: [1; 32], expires_ms: 0 }), ..sharing() },
        UserChange { remove_tokens: vec!["01010101".into()], ..sharing() },
        UserChange { limits: Some(Limits::default()), ..sharing() },
    ] {
        assert!(!may(&refused), "{refused:?}");
    }
}

#[test]
fn owners_can_fill_neither_the_table_nor_the_rights_of_a_user() {
    let mut table = AccessTable::default();
    change(&mut table, grant("root", &[(Role::Operator, "*")])).unwrap();
    let mut share = |owner: usize, bucket: usize, is_given: bool| {
        let rights = vec![right(Role::Read, &format!("{owner}-{bucket}"))];
        let (grant, revoke) = if is_given { (rights, Vec::new()) } else { (Vec::new(), rights) };
        let wanted = UserChange { name: "root".into(), grant, revoke, ..UserChange::default() };
        let owner = User { rights: vec![right(Role::Owner, &format!("{owner}-*"))], ..User::default() };
        table.check_sharing(&owner, &wanted).is_ok() && change(&mut table, wanted).is_ok()
    };
    assert_eq!((0..100).filter(|bucket| share(0, *bucket, false)).count(), SHARED_MAX);
    assert!(share(0, 0, true) && share(0, 0, false), "what it has named before");
    assert_eq!((1..1_000).filter(|owner| share(*owner, 0, true)).count(), SHARED_PER_USER_MAX - 1);
    assert!(share(1, 0, false));
    change(&mut table, grant("root", &[(Role::Read, "a"), (Role::Read, "b")])).unwrap();
    let revoke = vec![right(Role::Read, "no name")];
    assert!(matches!(change(&mut table, UserChange { revoke, ..grant("root", &[]) }), Err(AccessError::Buckets(_))));
}

#[test]
fn a_table_and_its_users_have_limits() {
    let mut table = AccessTable::default();
    change(&mut table, grant("root", &[(Role::Operator, "*")])).unwrap();
    let add_token = |number: usize| {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&number.to_be_bytes());
        UserChange { add_token: Some(Token { hash, expires_ms: 0 }), ..grant("root", &[]) }
    };
    for number in 0..PER_USER_MAX {
        change(&mut table, add_token(number)).unwrap();
    }
    assert_eq!(change(&mut table, add_token(PER_USER_MAX)), Err(AccessError::TooMany));
    assert_eq!(table.user("root").unwrap().tokens.len(), PER_USER_MAX, "a refused change changes nothing");

    let one = Limits { operations: 1, bytes: 0, stored_bytes: 0 };
    let mut limit = |number: usize| table.limit_bucket(format!("b{number}"), one, 1, NodeId(1));
    for number in 0..ENTRIES_MAX {
        limit(number).unwrap();
    }
    assert_eq!((limit(ENTRIES_MAX), limit(0)), (Err(AccessError::TooMany), Ok(())));
}

/// Names of a user and a bucket by their numbers, a role, whether it is a change of the bucket, a time, and buckets.
type Numbers = (u8, u8, bool, u64, &'static str);

/// Changes as different nodes take them, each on its own table.
fn tables() -> impl Strategy<Value = Vec<AccessTable>> {
    let one = (0..4_u8, 0..4_u8, any::<bool>(), 0..5_u64, prop_oneof![Just("carts"), Just("l*")]);
    let changes = proptest::collection::vec(one, 0..8);
    proptest::collection::vec(changes, 3).prop_map(|all| {
        let build = |(node, changes): (u128, Vec<Numbers>)| {
            let mut table = AccessTable::default();
            for (name, role, is_bucket, wall, buckets) in changes {
                let role = [Role::Read, Role::Write, Role::Owner, Role::Read][usize::from(role)];
                let user = grant(&format!("user{name}"), &[(Role::Operator, "*"), (role, buckets)]);
                let limits = Limits { operations: u32::from(name), bytes: wall, stored_bytes: wall };
                let user = UserChange { limits: (role == Role::Owner).then_some(limits), ..user };
                if is_bucket {
                    table.limit_bucket(format!("bucket{name}"), limits, wall, NodeId(node)).unwrap();
                } else {
                    table.change_user(user, wall, NodeId(node)).unwrap();
                }
            }
            table
        };
        (0..).zip(all).map(build).collect()
    })
}

proptest! {
    #[test]
    fn tables_join_in_any_order_and_survive_their_encoding(tables in tables()) {
        let join = |one: &AccessTable, other: &AccessTable| {
            let mut joined = one.clone();
            joined.join(other);
            joined
        };
        let [a, b, c] = &tables[..] else { unreachable!("there are three") };
        assert_eq!(join(a, b), join(b, a));
        assert_eq!(join(&join(a, b), c), join(a, &join(b, c)));
        assert_eq!(join(a, a), *a);
        let all = join(&join(a, b), c);
        let bytes = all.encode();
        assert_eq!(AccessTable::decode(&bytes).unwrap(), all);
        for cut in 0..bytes.len() {
            assert!(AccessTable::decode(&bytes[..cut]).is_err());
        }
    }
}

#[test]
fn token_only_survives_joins_and_encoding_and_ends_with_the_user() {
    let is_token_only = |table: &AccessTable| table.user("ann").unwrap().is_token_only;
    let mut here = AccessTable::default();
    change(&mut here, grant("root", &[(Role::Operator, "*")])).unwrap();
    assert_eq!(here.set_token_only("root", true, 1, NodeId(1)), Err(AccessError::NoToken("root".to_string())));
    assert_eq!(here.set_token_only("ann", true, 1, NodeId(1)), Err(AccessError::Unknown("ann".to_string())));
    let add_token = Some(Token { hash: [1; 32], expires_ms: 0 });
    change(&mut here, UserChange { add_token, ..grant("ann", &[]) }).unwrap();

    let mut there = here.clone();
    here.set_token_only("ann", true, 1, NodeId(1)).unwrap();
    there.change_user(grant("ann", &[(Role::Read, "carts")]), 1 << 40, NodeId(2)).unwrap();
    there.join(&AccessTable::decode(&here.encode()).unwrap());
    assert!(is_token_only(&there));
    there.set_token_only("ann", false, 1, NodeId(2)).unwrap();
    there.join(&here);
    assert!(!is_token_only(&there));

    change(&mut here, UserChange { is_removal: true, ..grant("ann", &[]) }).unwrap();
    change(&mut here, grant("ann", &[])).unwrap();
    assert!(!is_token_only(&here));
}
