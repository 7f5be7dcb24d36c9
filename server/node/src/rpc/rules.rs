//! The permission that each RPC method requires. It is checked before the call is dispatched, so nobody can call a
//! method that has no rule here.

use std::rc::Rc;

use dynamo::{
    access::{BACKUPS, Role},
    operation::{ErrorCode, Failure},
};
use schema::{admin_capnp::refused_call, convert::encode_failure};
use wire::Gate;

use super::Arrival;
use crate::{
    access::{Caller, audit},
    worker::Driver,
};

/// The permission that a method requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The caller must be an authenticated user, if the cluster has users.
    User,
    /// The handler authorizes each operation according to its bucket.
    Buckets,
    /// Like `Backup`, but the error message asks for the operator role, since most administrative commands begin with
    /// this call.
    Overview,
    /// The caller must own a bucket, or be an operator. The handler checks which buckets a request concerns.
    Owner,
    /// The caller must have the backup role, or be an operator.
    Backup,
    /// The caller must be an operator.
    Operator,
    /// Like `Operator`, and the call is written to the audit log, because it changes state.
    Act,
}

/// The methods of an interface in the order of their numbers.
pub(super) type Rules = &'static [(&'static str, Rule)];

pub(super) const KV: Rules = &[
    ("get", Rule::Buckets),
    ("put", Rule::Buckets),
    ("delete", Rule::Buckets),
    ("execute", Rule::Buckets),
    ("ring", Rule::User),
    ("scan", Rule::Buckets),
    ("status", Rule::User),
    ("changes", Rule::Buckets),
    ("list", Rule::Buckets),
    ("feed", Rule::Buckets),
    ("query", Rule::Buckets),
];

pub const ADMIN: Rules = &[
    ("repairStatus", Rule::Operator),
    ("repairRun", Rule::Act),
    ("inspect", Rule::Operator),
    ("reap", Rule::Act),
    ("stage", Rule::Act),
    ("plan", Rule::Operator),
    ("commit", Rule::Act),
    ("clear", Rule::Act),
    ("history", Rule::Operator),
    ("transfers", Rule::Operator),
    ("drain", Rule::Act),
    ("abort", Rule::Act),
    ("overview", Rule::Overview),
    ("forget", Rule::Act),
    ("reapMany", Rule::Act),
    ("users", Rule::Owner),
    ("clients", Rule::Operator),
    ("hotKeys", Rule::Operator),
    ("setBucket", Rule::Owner),
    ("finalizeUpgrade", Rule::Act),
    ("reaping", Rule::Operator),
    ("settings", Rule::Operator),
    ("bucketUsage", Rule::User),
    ("dropBucket", Rule::User),
    ("compact", Rule::Operator),
    ("backups", Rule::Backup),
    ("exportRecords", Rule::Backup),
    ("importRecords", Rule::Operator),
    ("autopilot", Rule::Operator),
    ("load", Rule::User),
    ("regions", Rule::Operator),
    ("bucketOptions", Rule::User),
    ("diagnose", Rule::Operator),
    ("indexes", Rule::User),
];

/// The gate in front of an interface.
pub fn gate(driver: &Rc<Driver>, caller: &Rc<Caller>, rules: Rules) -> Gate {
    let (driver, caller) = (Rc::clone(driver), Rc::clone(caller));
    Rc::new(move |_, method, results| {
        let checked = match rules.get(usize::from(method)) {
            Some((name, rule)) => check(&caller, name, *rule),
            None => {
                Err(Failure::new(ErrorCode::Unsupported, "this node does not support the method; nothing was done"))
            }
        };
        let Err(failure) = checked else { return Ok(false) };
        let mut reply = results.get().init_as::<refused_call::Builder<'_>>().init_reply();
        Arrival::now(&driver).reply_header(&driver.node.client_limit).encode(reply.reborrow().init_header());
        encode_failure(reply.init_error(), &failure);
        Ok(true)
    })
}

fn check(caller: &Caller, method: &str, rule: Rule) -> Result<(), Failure> {
    match rule {
        Rule::Buckets => Ok(()),
        Rule::User => caller.check_known(),
        Rule::Owner => caller.check_owner(),
        Rule::Backup => caller.check(Role::Read, BACKUPS),
        Rule::Overview if caller.may(Role::Read, BACKUPS) => Ok(()),
        Rule::Overview | Rule::Operator => caller.check(Role::Operator, "*"),
        Rule::Act => caller.check(Role::Operator, "*").map(|()| audit(caller, method)),
    }
}

#[cfg(test)]
mod tests {
    use super::{ADMIN, KV, Rules};

    /// The methods that a schema has, in the order of their numbers.
    fn methods(schema: &str) -> Vec<&str> {
        let lines = schema.lines().skip_while(|line| !line.starts_with("interface "));
        let lines = lines.skip(1).take_while(|line| *line != "}");
        lines.filter(|line| line.contains("(request :")).filter_map(|line| line.trim().split(' ').next()).collect()
    }

    #[test]
    fn every_method_has_a_rule() {
        let names = |rules: Rules| rules.iter().map(|(name, _)| *name).collect::<Vec<_>>();
        assert_eq!(names(KV), methods(include_str!("../../../../schema/kv.capnp")));
        assert_eq!(names(ADMIN), methods(include_str!("../../../../schema/admin.capnp")));
    }
}
