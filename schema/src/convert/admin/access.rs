//! The `Admin` messages about users and their permissions, bucket limits, and connected clients.

use dynamo::{
    access::{Limits, PER_USER_MAX, Right, Role, Token, UserChange},
    operation::Failure,
};
use serde::Serialize;

use crate::{
    admin_capnp::{AccessRole, users_request},
    convert::{
        invalid,
        mapping::{AtMost, Converted, Mapped, Nullable, Place, Source, Target, map_fields, map_values},
    },
};

/// Maximum number of rights in a change. A reply has no such limit, because merges can exceed it.
const LISTED_MAX: usize = 2 * PER_USER_MAX;

/// The change to apply to the user table before it is returned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum UsersRequest {
    #[default]
    List,
    User(UserChange),
    /// Replace the limits of a bucket.
    Bucket {
        bucket: String,
        limits: Limits,
    },
    /// Set whether a user must present a token, or may also authenticate with a client certificate.
    TokenOnly {
        user: String,
        is_token_only: bool,
    },
}

/// The users of a cluster, and the buckets that have limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    pub users: Vec<UserEntry>,
    pub buckets: Vec<(String, Limits)>,
    /// The users who must present a token. Only operators get them.
    pub token_only: Vec<String>,
}

/// The public information about a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserEntry {
    pub name: String,
    pub rights: Vec<Right>,
    pub tokens: Vec<TokenEntry>,
    pub limits: Limits,
}

/// The public information about a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TokenEntry {
    /// The name by which it can be removed.
    pub name: String,
    /// When it expires, in milliseconds since 1970; 0 for never.
    pub expires_ms: u64,
}

/// Which client connections to close, if any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientsRequest {
    /// Close the connections of this user; empty for none.
    pub end_user: String,
    /// Close the connections from this address, with or without a port; empty for none.
    pub end_address: String,
}

/// A client that is connected to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ConnectedClient {
    /// Empty if it presented neither a token nor a certificate.
    pub user: String,
    pub address: String,
    /// The client name that it reported.
    pub client: String,
    /// How long it has been connected.
    pub seconds: u64,
    /// The number of its operations since then.
    pub operations: u64,
    /// Their bytes.
    pub bytes: u64,
    #[serde(rename = "tls")]
    pub is_encrypted: bool,
    /// Whether this request has closed the connection.
    #[serde(rename = "ended")]
    pub is_ended: bool,
}

map_fields! { Users: users, buckets, token_only }
map_fields! { UserEntry: name, rights, tokens, limits }
map_fields! { TokenEntry: name = Converted("hash", token_name, |name| token_hash(name)), expires_ms }
map_fields! {
    UserChange: name, is_removal = "remove",
    grant = AtMost("grant", LISTED_MAX),
    revoke = AtMost("revoke", LISTED_MAX),
    add_token = Nullable("addToken"),
    remove_tokens = AtMost("removeTokens", PER_USER_MAX),
    limits = Nullable("limits"),
}
map_fields! { Token: hash, expires_ms }
map_fields! { Right: role, buckets }
map_fields! { Limits: operations, bytes, stored_bytes }
map_fields! { ClientsRequest: end_user, end_address }
map_fields! {
    ConnectedClient: user, address, client, seconds, operations, bytes, is_encrypted = "encrypted", is_ended = "ended"
}
map_values! { Role: |source| read_role(source), |role| wire_role(*role); }

impl Mapped for UsersRequest {
    const IS_STRUCT: bool = true;

    fn read(source: Source<'_>) -> Result<Self, Failure> {
        let unknown = |error: capnp::NotInSchema| invalid("request", format_args!("unknown to this node ({error})"));
        let token_only =
            |name: &'static str, is_token_only| Ok(Self::TokenOnly { user: name.take(source)?, is_token_only });
        match source.value.downcast_struct::<users_request::Owned>().which().map_err(unknown)? {
            users_request::List(()) => Ok(Self::List),
            users_request::User(_) => "user".take(source).map(Self::User),
            users_request::Bucket(_) => "bucket".take(source).map(|(bucket, limits)| Self::Bucket { bucket, limits }),
            users_request::RequireToken(_) => token_only("requireToken", true),
            users_request::AllowCertificate(_) => token_only("allowCertificate", false),
        }
    }

    fn write(&self, target: Target<'_>) {
        let mut fields = target.init_struct();
        match self {
            Self::List => Target::field(&mut fields, "list").set(().into()),
            Self::User(change) => "user".put(change, &mut fields),
            Self::Bucket { bucket, limits } => "bucket".put(&(bucket.clone(), *limits), &mut fields),
            Self::TokenOnly { user, is_token_only: true } => "requireToken".put(user, &mut fields),
            Self::TokenOnly { user, is_token_only: false } => "allowCertificate".put(user, &mut fields),
        }
    }
}

/// A bucket with its limits. The schema has the limit on stored bytes beside the others.
impl Mapped for (String, Limits) {
    fn read(source: Source<'_>) -> Result<Self, Failure> {
        let stored_bytes = "storedBytes".take(source)?;
        let rates: Limits = "limits".take(source)?;
        Ok(("bucket".take(source)?, Limits { stored_bytes, ..rates }))
    }

    fn write(&self, target: Target<'_>) {
        let (bucket, limits) = self;
        let mut fields = target.init_struct();
        "bucket".put(bucket, &mut fields);
        "storedBytes".put(&limits.stored_bytes, &mut fields);
        "limits".put(&Limits { stored_bytes: 0, ..*limits }, &mut fields);
    }
}

fn token_name(hash: [u8; 4]) -> String {
    format!("{:08x}", u32::from_be_bytes(hash))
}

fn token_hash(name: &str) -> [u8; 4] {
    u32::from_str_radix(name, 16).unwrap_or_default().to_be_bytes()
}

fn read_role(source: Source<'_>) -> Result<Role, Failure> {
    match AccessRole::try_from(source.enumerant()) {
        Ok(AccessRole::Read) => Ok(Role::Read),
        Ok(AccessRole::Write) => Ok(Role::Write),
        Ok(AccessRole::Owner) => Ok(Role::Owner),
        Ok(AccessRole::Operator) => Ok(Role::Operator),
        Err(capnp::NotInSchema(role)) => Err(invalid("role", format_args!("{role} is unknown"))),
    }
}

fn wire_role(role: Role) -> AccessRole {
    match role {
        Role::Read => AccessRole::Read,
        Role::Write => AccessRole::Write,
        Role::Owner => AccessRole::Owner,
        Role::Operator => AccessRole::Operator,
    }
}
