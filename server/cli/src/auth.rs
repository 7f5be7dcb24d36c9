//! `quorate auth`: manages a cluster's users, permissions and tokens.

mod recover;

use std::time::Duration;

use admin::{
    limits::LimitChange,
    users::{self, check_name, new_token, user_as_json, word},
};
use clap::{Args, Subcommand};
use dynamo::access::BACKUPS;
use serde_json::json;

use super::{
    arguments::{self, Cluster},
    client::{self, Limits, Right, Role, TokenEntry, UserChange, Users, UsersRequest},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

#[derive(Debug, Subcommand)]
pub enum Auth {
    /// List all users and their permissions.
    List(Cluster),
    Add(Add),
    /// Grant permissions to a user.
    Grant(Change),
    /// Revoke permissions from a user, exactly as `quorate auth list` shows them.
    Revoke(Change),
    Token(NewToken),
    RemoveToken(RemoveToken),
    Method(Method),
    Limit(Limit),
    Remove(Remove),
    Disable(Disable),
    Recover(recover::Recover),
}

/// Roles in buckets. A bucket is named in full, or by the beginning of its name and `*`.
#[derive(Clone, Debug, Default, Args)]
struct Rights {
    /// Permission to read values and list keys in these buckets.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',', help_heading = "Permissions")]
    read: Vec<String>,

    /// Permission to put and delete in these buckets.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',', help_heading = "Permissions")]
    write: Vec<String>,

    /// Permission to read, write and configure these buckets, and to grant other users read and write access.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',', help_heading = "Permissions")]
    owner: Vec<String>,

    /// Permission to create backups, and to read all buckets. It allows no writes or restores.
    #[arg(long, help_heading = "Permissions")]
    backup: bool,

    /// Full access to all buckets and to cluster administration.
    #[arg(long, help_heading = "Permissions")]
    operator: bool,
}

/// Add a user and print its token.
#[derive(Debug, Args)]
#[command(after_help = "A node without users serves only loopback clients and commands that have the cluster secret \
        (--secret-file), unless it runs with --insecure. The first user must \
        be an operator, and from then on clients must authenticate. A client presents its token (--token-file, \
        QUORATE_TOKEN) or, if the user was added with --no-token, a certificate in the user's name (see `quorate \
        certs create-client` and `quorate auth method`). Clients with neither get the permissions of the user \
        `anonymous`.

Examples:
  quorate auth add root --operator --secret-file /etc/quorate/secret
  quorate auth add ann --read carts --write carts,logs-*
  quorate auth add anonymous --read public --no-token")]
pub struct Add {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    #[command(flatten)]
    rights: Rights,

    /// Do not create a token; the user authenticates with a certificate.
    #[arg(long)]
    no_token: bool,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Args)]
pub struct Change {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    #[command(flatten)]
    rights: Rights,

    #[command(flatten)]
    cluster: Cluster,
}

/// Create and print another token for a user. The cluster stores only its hash.
#[derive(Debug, Args)]
#[command(
    after_help = "To rotate a token without stopping clients, create a new one, write it to their token file, and \
        remove the old one.

Examples:
  quorate auth token ann --expires 90d
  quorate auth remove-token ann 5b1f4e2d"
)]
pub struct NewToken {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    /// How long the token is valid. Default: it never expires.
    #[arg(long, value_name = "TIME", value_parser = arguments::duration)]
    expires: Option<Duration>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Remove a token. Connections that use it are refused from then on.
#[derive(Debug, Args)]
pub struct RemoveToken {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    /// Token name, as shown by `quorate auth list`.
    token: String,

    #[command(flatten)]
    cluster: Cluster,
}

/// Show or set how a user may authenticate.
#[derive(Debug, Args)]
#[command(
    after_help = "A user added with a token must authenticate with a token. A user added with --no-token may use a \
        certificate in that name.

Examples:
  quorate auth method ann
  quorate auth method ann any"
)]
pub struct Method {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    /// `token` accepts only tokens; `any` also accepts a certificate.
    #[arg(value_parser = ["token", "any"])]
    method: Option<String>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Set a user's rate limits and the storage quota of the buckets it owns, per node.
#[derive(Debug, Args)]
#[command(
    after_help = "Limits you omit are unchanged. A client that exceeds a rate limit gets the error `overloaded` \
        and backs off for the time that the node specifies.

Examples:
  quorate auth limit importer --operations 5000 --bytes 10MB
  quorate auth limit shop --stored 100GB
  quorate auth limit importer --operations 0"
)]
pub struct Limit {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    #[command(flatten)]
    limits: LimitArguments,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Clone, Debug, Args)]
pub struct LimitArguments {
    /// Operations per second on each node; 0 means unlimited.
    #[arg(long, value_name = "COUNT")]
    operations: Option<u32>,

    /// Bytes read and written per second on each node, such as 10MB; 0 means unlimited.
    #[arg(long, value_name = "SIZE", value_parser = arguments::size)]
    bytes: Option<u64>,

    /// Bytes stored on each node, including tombstones, such as 100GB; 0 means unlimited.
    #[arg(long, value_name = "SIZE", value_parser = arguments::size)]
    stored: Option<u64>,
}

/// Delete a user, unless it is the last one. Its connections are refused from then on.
#[derive(Debug, Args)]
pub struct Remove {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    #[command(flatten)]
    cluster: Cluster,
}

/// Delete all users, which turns authentication off.
#[derive(Debug, Args)]
#[command(
    after_help = "Afterwards, loopback clients and commands that have the cluster secret get full access. So does \
        anyone who can reach a node that runs with --insecure. All other clients are refused.

Examples:
  quorate auth disable --yes"
)]
pub struct Disable {
    /// Confirm that all users, with their permissions and tokens, should be deleted.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Rights {
    fn into_vec(self) -> Vec<Right> {
        let of = |role, buckets: Vec<String>| buckets.into_iter().map(move |buckets| Right { role, buckets });
        let operator = if self.operator { vec!["*".to_owned()] } else { Vec::new() };
        let each = of(Role::Read, self.read).chain(of(Role::Write, self.write)).chain(of(Role::Owner, self.owner));
        let backup = self.backup.then(|| Right { role: Role::Read, buckets: BACKUPS.to_owned() });
        each.chain(backup).chain(of(Role::Operator, operator)).collect()
    }
}

impl LimitArguments {
    pub fn change(&self) -> LimitChange {
        LimitChange { operations: self.operations, bytes: self.bytes, stored_bytes: self.stored }
    }
}

impl Auth {
    pub fn run(self) -> Result<Exit, CommandError> {
        let of = |name: String| UserChange { name, ..UserChange::default() };
        let is_new = matches!(self, Self::Add(_));
        let (cluster, change, token) = match self {
            Self::List(cluster) => return list(&cluster, &ask(&cluster, UsersRequest::List)?),
            Self::Recover(arguments) => return arguments.run(),
            Self::Disable(arguments) => return disable(arguments),
            Self::Method(arguments) => return method(arguments),
            Self::Add(Add { name, rights, no_token, cluster }) => {
                let (token, hash) = new_token(&name, None)?;
                let add_token = (!no_token).then_some(hash);
                (cluster, UserChange { grant: rights.into_vec(), add_token, ..of(name) }, (!no_token).then_some(token))
            }
            Self::Grant(Change { name, rights, cluster }) => {
                (cluster, UserChange { grant: rights.into_vec(), ..of(name) }, None)
            }
            Self::Revoke(Change { name, rights, cluster }) => {
                let revoke = rights.into_vec();
                if revoke.is_empty() {
                    return Err(CommandError::usage("no permission was given; nothing was changed")
                        .next(format!("name the permissions, or run `quorate auth remove {name}`")));
                }
                (cluster, UserChange { revoke, ..of(name) }, None)
            }
            Self::Token(NewToken { name, expires, cluster }) => {
                let (token, hash) = client::with_connection(&cluster, async |_| Ok(new_token(&name, expires)?))?;
                (cluster, UserChange { add_token: Some(hash), ..of(name) }, Some(token))
            }
            Self::RemoveToken(RemoveToken { name, token, cluster }) => {
                (cluster, UserChange { remove_tokens: vec![token.to_lowercase()], ..of(name) }, None)
            }
            Self::Limit(Limit { name, limits, cluster }) => {
                let change = limits.change();
                let limits = client::with_connection(&cluster, async |connection| {
                    Ok(change.for_user(connection, &name).await?)
                })?;
                (cluster, UserChange { limits: Some(limits), ..of(name) }, None)
            }
            Self::Remove(Remove { name, cluster }) => (cluster, UserChange { is_removal: true, ..of(name) }, None),
        };
        client::with_connection(&cluster, async |connection| Ok(check_name(connection, &change, is_new).await?))?;
        let name = change.name.clone();
        let users = ask(&cluster, UsersRequest::User(change))?;
        match (cluster.output, token) {
            (Output::Json, token) => {
                let user = users.users.iter().find(|user| user.name == name).map(user_as_json);
                output::print_json(&json!({"user": user, "token": token}))?;
            }
            // Alone, so that it can be written into a file.
            (Output::Table, Some(token)) => output::print_line(token)?,
            (Output::Table, None) => print(&users)?,
        }
        Ok(Exit::Done)
    }
}

/// Changes or lists users at any node.
fn ask(cluster: &Cluster, request: UsersRequest) -> Result<Users, CommandError> {
    client::with_connection(cluster, async |connection| Ok(users::ask(connection, request).await?))
}

fn method(Method { name, method, cluster }: Method) -> Result<Exit, CommandError> {
    let wanted = method.map(|method| method == "token");
    let is_token_only =
        client::with_connection(&cluster, async |connection| Ok(users::token_only(connection, &name, wanted).await?))?;
    let method = if is_token_only { "token" } else { "any" };
    cluster.output.print(&json!({"user": name, "method": method}), method)
}

fn disable(Disable { yes, cluster }: Disable) -> Result<Exit, CommandError> {
    if !yes {
        let message = "this deletes all users and turns authentication off; nothing was changed";
        return Err(CommandError::usage(message).next("quorate auth disable --yes"));
    }
    list(&cluster, &client::with_connection(&cluster, async |connection| Ok(users::disable(connection).await?))?)
}

fn list(cluster: &Cluster, users: &Users) -> Result<Exit, CommandError> {
    cluster.output.show(&users::as_json(users), || print(users))?;
    Ok(Exit::Done)
}

fn print(users: &Users) -> Result<(), CommandError> {
    if users.users.is_empty() {
        output::print_line(
            "there are no users: loopback clients, and all clients of an insecure node, have full access",
        )?;
        output::print_line("next: quorate auth add NAME --operator")?;
        return Ok(());
    }
    let mut rows = Rows::new("USER | PERMISSIONS | TOKENS | LIMITS");
    for user in &users.users {
        let rights = user.rights.iter().map(|right| match right.role {
            Role::Operator => "operator".to_owned(),
            Role::Read if right.buckets == BACKUPS => "backup".to_owned(),
            role => format!("{} {}", word(role), right.buckets),
        });
        let token = |token: &TokenEntry| match token.expires_ms {
            0 => token.name.clone(),
            expires_ms => format!("{} until {}", token.name, output::clock(expires_ms << 16)),
        };
        rows.push([
            user.name.clone(),
            rights.collect::<Vec<_>>().join(", "),
            user.tokens.iter().map(token).collect::<Vec<_>>().join(", "),
            limits_text(&user.limits),
        ]);
    }
    rows.print()?;
    Ok(())
}

pub fn limits_text(limits: &Limits) -> String {
    let operations = (limits.operations > 0).then(|| format!("{}/s", output::grouped(limits.operations)));
    let bytes = (limits.bytes > 0).then(|| format!("{}/s", output::bytes(limits.bytes)));
    let stored = (limits.stored_bytes > 0).then(|| format!("{} stored", output::bytes(limits.stored_bytes)));
    [operations, bytes, stored].into_iter().flatten().collect::<Vec<_>>().join(", ")
}
