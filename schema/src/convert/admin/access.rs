//! Encodes and decodes the `Admin` messages about users and their permissions, bucket limits, and connected clients.

use dynamo::{
    access::{ENTRIES_MAX, Limits, PER_USER_MAX, Right, Role, Token, UserChange},
    operation::Failure,
};

use super::{
    super::{
        ReplyHeader, check_limit, decode_fixed, decode_optional_failure, encode_failure, invalid, lenient_text,
        list_length, malformed, strict_text, too_large,
    },
    set_texts,
};
use crate::admin_capnp as wire;

/// Maximum number of connections per reply: several times the default of `admission.connections_max`.
const CLIENTS_MAX: usize = 65_536;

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
}

/// The users of a cluster, and the buckets that have limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    pub users: Vec<UserEntry>,
    pub buckets: Vec<(String, Limits)>,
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenEntry {
    /// The name by which it can be removed.
    pub name: String,
    /// When it expires, in milliseconds since 1970; 0 for never.
    pub expires_ms: u64,
}

/// Whether a user must present a token. It is sent in the messages of [`UsersRequest`] and [`Users`], whose types are
/// frozen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenOnly {
    pub user: String,
    pub is_token_only: bool,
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    pub is_encrypted: bool,
    /// Whether this request has closed the connection.
    pub is_ended: bool,
}

impl UsersRequest {
    pub fn encode(&self, mut wire: wire::users_request::Builder<'_>) {
        match self {
            Self::List => wire.set_list(()),
            Self::User(change) => encode_change(change, wire.init_user()),
            Self::Bucket { bucket, limits } => encode_bucket(bucket, limits, wire.init_bucket()),
        }
    }

    pub fn decode(wire: wire::users_request::Reader<'_>) -> Result<Self, Failure> {
        let unknown = |error: capnp::NotInSchema| invalid("request", format_args!("unknown to this node ({error})"));
        match wire.which().map_err(unknown)? {
            wire::users_request::List(()) => Ok(Self::List),
            wire::users_request::User(change) => {
                decode_change(change.map_err(|error| malformed("user", error))?).map(Self::User)
            }
            wire::users_request::Bucket(bucket) => {
                let bucket = bucket.map_err(|error| malformed("bucket", error))?;
                Ok(Self::Bucket {
                    bucket: strict_text("bucket", bucket.get_bucket())?,
                    limits: decode_bucket_limits(bucket),
                })
            }
            wire::users_request::RequireToken(_) | wire::users_request::AllowCertificate(_) => {
                Err(invalid("request", "not a change to permissions, tokens or limits"))
            }
        }
    }
}

impl TokenOnly {
    pub fn encode(&self, mut wire: wire::users_request::Builder<'_>) {
        if self.is_token_only { wire.set_require_token(&self.user) } else { wire.set_allow_certificate(&self.user) }
    }

    /// `None` for the requests that are a [`UsersRequest`].
    pub fn decode(wire: wire::users_request::Reader<'_>) -> Option<Result<Self, Failure>> {
        let (user, is_token_only) = match wire.which().ok()? {
            wire::users_request::RequireToken(user) => (user, true),
            wire::users_request::AllowCertificate(user) => (user, false),
            wire::users_request::List(()) | wire::users_request::User(_) | wire::users_request::Bucket(_) => {
                return None;
            }
        };
        Some(strict_text("user", user).map(|user| Self { user, is_token_only }))
    }

    /// Adds the names of the token-only users to a reply.
    pub fn encode_names(names: &[String], wire: wire::users_reply::Builder<'_>) {
        set_texts(wire.init_token_only(list_length(names.len())), names);
    }

    pub fn decode_names(wire: wire::users_reply::Reader<'_>) -> Result<Vec<String>, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let names = wire.get_token_only().map_err(|error| malformed("tokenOnly", error))?;
        Ok(names.iter().take(2 * ENTRIES_MAX).map(lenient_text).collect())
    }
}

fn encode_change(change: &UserChange, mut wire: wire::user_change::Builder<'_>) {
    wire.set_name(&change.name);
    wire.set_remove(change.is_removal);
    encode_rights(&change.grant, wire.reborrow().init_grant(list_length(change.grant.len())));
    encode_rights(&change.revoke, wire.reborrow().init_revoke(list_length(change.revoke.len())));
    if let Some(token) = &change.add_token {
        let mut entry = wire.reborrow().init_add_token();
        entry.set_hash(&token.hash);
        entry.set_expires_ms(token.expires_ms);
    }
    set_texts(wire.reborrow().init_remove_tokens(list_length(change.remove_tokens.len())), &change.remove_tokens);
    if let Some(limits) = &change.limits {
        encode_limits(limits, wire.init_limits());
    }
}

fn decode_change(wire: wire::user_change::Reader<'_>) -> Result<UserChange, Failure> {
    let add_token = if wire.has_add_token() {
        let token = wire.get_add_token().map_err(|error| malformed("addToken", error))?;
        Some(Token { hash: decode_fixed("addToken.hash", token.get_hash())?, expires_ms: token.get_expires_ms() })
    } else {
        None
    };
    let names = wire.get_remove_tokens().map_err(|error| malformed("removeTokens", error))?;
    check_limit("removeTokens", PER_USER_MAX, names.len() as usize, "tokens")?;
    Ok(UserChange {
        name: strict_text("name", wire.get_name())?,
        is_removal: wire.get_remove(),
        grant: decode_rights("grant", wire.get_grant())?,
        revoke: decode_rights("revoke", wire.get_revoke())?,
        add_token,
        remove_tokens: names.iter().map(|name| strict_text("removeTokens", name)).collect::<Result<_, _>>()?,
        limits: wire.has_limits().then(|| decode_limits(wire.get_limits())),
    })
}

impl Users {
    /// Writes the table, or the error if there is none, with the header.
    pub fn encode(users: &Result<Self, Failure>, header: &ReplyHeader, mut wire: wire::users_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        let Self { users, buckets } = match users {
            Ok(users) => users,
            Err(failure) => return encode_failure(wire.init_error(), failure),
        };
        let mut list = wire.reborrow().init_users(list_length(users.len()));
        for (at, user) in (0..).zip(users) {
            let mut entry = list.reborrow().get(at);
            entry.set_name(&user.name);
            encode_rights(&user.rights, entry.reborrow().init_rights(list_length(user.rights.len())));
            encode_limits(&user.limits, entry.reborrow().init_limits());
            let mut tokens = entry.init_tokens(list_length(user.tokens.len()));
            for (at, token) in (0..).zip(&user.tokens) {
                let mut entry = tokens.reborrow().get(at);
                entry.set_hash(&u32::from_str_radix(&token.name, 16).unwrap_or_default().to_be_bytes());
                entry.set_expires_ms(token.expires_ms);
            }
        }
        let mut list = wire.init_buckets(list_length(buckets.len()));
        for (at, (bucket, limits)) in (0..).zip(buckets) {
            encode_bucket(bucket, limits, list.reborrow().get(at));
        }
    }

    pub fn decode(wire: wire::users_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let users = wire.get_users().map_err(|error| malformed("users", error))?;
        let buckets = wire.get_buckets().map_err(|error| malformed("buckets", error))?;
        let user = |user: wire::user_entry::Reader<'_>| {
            let tokens = user.get_tokens().map_err(|error| malformed("users.tokens", error))?;
            let token = |token: wire::token::Reader<'_>| {
                let hash = decode_fixed("users.tokens.hash", token.get_hash()).map(u32::from_be_bytes)?;
                Ok(TokenEntry { name: format!("{hash:08x}"), expires_ms: token.get_expires_ms() })
            };
            Ok(UserEntry {
                name: lenient_text(user.get_name()),
                rights: decode_rights("users.rights", user.get_rights())?,
                tokens: tokens.iter().take(2 * PER_USER_MAX).map(token).collect::<Result<_, Failure>>()?,
                limits: decode_limits(user.get_limits()),
            })
        };
        Ok(Self {
            users: users.iter().take(2 * ENTRIES_MAX).map(user).collect::<Result<_, Failure>>()?,
            buckets: buckets
                .iter()
                .take(2 * ENTRIES_MAX)
                .map(|bucket| (lenient_text(bucket.get_bucket()), decode_bucket_limits(bucket)))
                .collect(),
        })
    }
}

impl ClientsRequest {
    pub fn encode(&self, mut wire: wire::clients_request::Builder<'_>) {
        wire.set_end_user(&self.end_user);
        wire.set_end_address(&self.end_address);
    }

    pub fn decode(wire: wire::clients_request::Reader<'_>) -> Result<Self, Failure> {
        Ok(Self {
            end_user: strict_text("endUser", wire.get_end_user())?,
            end_address: strict_text("endAddress", wire.get_end_address())?,
        })
    }
}

impl ConnectedClient {
    /// Writes the clients of a node, or the error if there are none, with the header.
    pub fn encode_all(
        clients: &Result<Vec<Self>, Failure>,
        header: &ReplyHeader,
        mut wire: wire::clients_reply::Builder<'_>,
    ) {
        header.encode(wire.reborrow().init_header());
        let clients = match clients {
            Ok(clients) => &clients[..clients.len().min(CLIENTS_MAX)],
            Err(failure) => return encode_failure(wire.init_error(), failure),
        };
        let mut list = wire.init_clients(list_length(clients.len()));
        for (at, client) in (0..).zip(clients) {
            let mut entry = list.reborrow().get(at);
            entry.set_user(&client.user);
            entry.set_address(&client.address);
            entry.set_client(&client.client);
            entry.set_seconds(client.seconds);
            entry.set_operations(client.operations);
            entry.set_bytes(client.bytes);
            entry.set_encrypted(client.is_encrypted);
            entry.set_ended(client.is_ended);
        }
    }

    pub fn decode_all(wire: wire::clients_reply::Reader<'_>) -> Result<Vec<Self>, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let clients = wire.get_clients().map_err(|error| malformed("clients", error))?;
        let client = |client: wire::connected_client::Reader<'_>| Self {
            user: lenient_text(client.get_user()),
            address: lenient_text(client.get_address()),
            client: lenient_text(client.get_client()),
            seconds: client.get_seconds(),
            operations: client.get_operations(),
            bytes: client.get_bytes(),
            is_encrypted: client.get_encrypted(),
            is_ended: client.get_ended(),
        };
        Ok(clients.iter().take(CLIENTS_MAX).map(client).collect())
    }
}

fn encode_bucket(bucket: &str, limits: &Limits, mut wire: wire::bucket_limits::Builder<'_>) {
    wire.set_bucket(bucket);
    wire.set_stored_bytes(limits.stored_bytes);
    encode_limits(&Limits { stored_bytes: 0, ..*limits }, wire.init_limits());
}

fn decode_bucket_limits(wire: wire::bucket_limits::Reader<'_>) -> Limits {
    Limits { stored_bytes: wire.get_stored_bytes(), ..decode_limits(wire.get_limits()) }
}

fn encode_limits(limits: &Limits, mut wire: wire::access_limits::Builder<'_>) {
    wire.set_operations(limits.operations);
    wire.set_bytes(limits.bytes);
    wire.set_stored_bytes(limits.stored_bytes);
}

fn decode_limits(wire: capnp::Result<wire::access_limits::Reader<'_>>) -> Limits {
    let read = |limits: wire::access_limits::Reader<'_>| Limits {
        operations: limits.get_operations(),
        bytes: limits.get_bytes(),
        stored_bytes: limits.get_stored_bytes(),
    };
    wire.map(read).unwrap_or_default()
}

fn encode_rights(rights: &[Right], mut wire: capnp::struct_list::Builder<'_, wire::right::Owned>) {
    for (at, right) in (0..).zip(rights) {
        let mut entry = wire.reborrow().get(at);
        entry.set_role(match right.role {
            Role::Read => wire::AccessRole::Read,
            Role::Write => wire::AccessRole::Write,
            Role::Owner => wire::AccessRole::Owner,
            Role::Operator => wire::AccessRole::Operator,
        });
        entry.set_buckets(&right.buckets);
    }
}

fn decode_rights(
    field: &'static str,
    wire: capnp::Result<capnp::struct_list::Reader<'_, wire::right::Owned>>,
) -> Result<Vec<Right>, Failure> {
    let wire = wire.map_err(|error| malformed(field, error))?;
    if wire.len() as usize > 2 * PER_USER_MAX {
        return Err(too_large(field, PER_USER_MAX, wire.len() as usize, "rights"));
    }
    let right = |right: wire::right::Reader<'_>| {
        let role = match right.get_role() {
            Ok(wire::AccessRole::Read) => Role::Read,
            Ok(wire::AccessRole::Write) => Role::Write,
            Ok(wire::AccessRole::Owner) => Role::Owner,
            Ok(wire::AccessRole::Operator) => Role::Operator,
            Err(capnp::NotInSchema(role)) => return Err(invalid(field, format_args!("role {role} is unknown"))),
        };
        Ok(Right { role, buckets: strict_text(field, right.get_buckets())? })
    };
    wire.iter().map(right).collect()
}
