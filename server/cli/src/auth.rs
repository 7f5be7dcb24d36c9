//! `quorate auth`: the users of a cluster, what they may do, and their tokens.

use std::time::Duration;

use admin::users::{self, check_name, new_token, user_as_json, word};
use clap::{Args, Subcommand};
use serde_json::json;

use super::{
    arguments::{self, Cluster},
    client::{self, Limits, Right, Role, TokenEntry, UserChange, Users, UsersRequest},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

#[derive(Debug, Subcommand)]
pub enum Auth {
    /// Show all users with their rights.
    List(List),
    Add(Add),
    /// Give a user more rights.
    Grant(Change),
    /// Take rights from a user.
    Revoke(Change),
    Token(NewToken),
    RemoveToken(RemoveToken),
    Method(Method),
    Limit(Limit),
    Remove(Remove),
}

#[derive(Debug, Args)]
pub struct List {
    #[command(flatten)]
    cluster: Cluster,
}

/// Roles in buckets. A bucket is named in full, or by the beginning of its name and `*`.
#[derive(Clone, Debug, Default, Args)]
struct Rights {
    /// Read values and list keys of these buckets.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',', help_heading = "Rights")]
    read: Vec<String>,

    /// Put and delete in these buckets.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',', help_heading = "Rights")]
    write: Vec<String>,

    /// Read and write these buckets, set their properties, and let other users read and write them.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',', help_heading = "Rights")]
    owner: Vec<String>,

    /// Everything in all buckets, and the cluster itself.
    #[arg(long, help_heading = "Rights")]
    operator: bool,
}

/// Add a user, and print a token for it.
#[derive(Debug, Args)]
#[command(
    after_help = "As long as a cluster has no users, everybody who can connect may do everything. The first user must be an operator, and from then on
only users are served. A client shows its token (--token-file, QUORATE_TOKEN), or, if it was added with --no-token, a certificate with
the user's name (quorate certs create-client; see quorate auth method). The user `anonymous` stands for clients that show neither.

Examples:
  quorate auth add root --operator
  quorate auth add ann --read carts --write carts,logs-*
  quorate auth add anonymous --read public --no-token"
)]
pub struct Add {
    /// The name of the user.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    rights: Rights,

    /// Make no token: the user connects with a certificate.
    #[arg(long)]
    no_token: bool,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Args)]
pub struct Change {
    /// The name of the user.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    rights: Rights,

    #[command(flatten)]
    cluster: Cluster,
}

/// Print another token for a user. The cluster keeps only its hash.
#[derive(Debug, Args)]
#[command(
    after_help = "To replace a token while clients are running: make a new one, write it into their file, and remove the old one.

Examples:
  quorate auth token ann --expires 90d
  quorate auth remove-token ann 5b1f4e2d"
)]
pub struct NewToken {
    /// The name of the user.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    /// When it is no longer accepted. Default: never.
    #[arg(long, value_name = "TIME", value_parser = arguments::duration)]
    expires: Option<Duration>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Remove a token; connections with it are refused from then on.
#[derive(Debug, Args)]
pub struct RemoveToken {
    /// The name of the user.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    /// The token's name, as `quorate auth list` shows it.
    token: String,

    #[command(flatten)]
    cluster: Cluster,
}

/// Show or set how a user may authenticate.
#[derive(Debug, Args)]
#[command(
    after_help = "A user that was added with a token must show one. A user that was added with --no-token may show a certificate with its name.

Examples:
  quorate auth method ann
  quorate auth method ann any"
)]
pub struct Method {
    /// The name of the user.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    /// `token`: only with a token. `any`: also with a certificate.
    #[arg(value_parser = ["token", "any"])]
    method: Option<String>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Limit what a user may do on each node in a second, and what the buckets that it owns may store there.
#[derive(Debug, Args)]
#[command(
    after_help = "Limits that are left out are removed. Beyond its rates a client gets the error `overloaded`, and waits as long as the node says.

Examples:
  quorate auth limit importer --operations 5000 --bytes 10MB
  quorate auth limit shop --stored 100GB
  quorate auth limit importer"
)]
pub struct Limit {
    /// The name of the user.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    limits: LimitArguments,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Clone, Debug, Args)]
pub struct LimitArguments {
    /// Operations per second on each node; 0 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    operations: u32,

    /// Bytes that clients may write and read per second at each node, also with a unit: 10MB. 0 for no limit.
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = arguments::size)]
    bytes: u64,

    /// Bytes that may be stored on each node, tombstones included, also with a unit: 100GB. 0 for no limit.
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = arguments::size)]
    stored: u64,
}

/// Delete a user. Its connections are refused from then on.
#[derive(Debug, Args)]
pub struct Remove {
    /// The name of the user.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    cluster: Cluster,
}

impl Rights {
    fn into_vec(self) -> Vec<Right> {
        let of = |role, buckets: Vec<String>| buckets.into_iter().map(move |buckets| Right { role, buckets });
        let operator = if self.operator { vec!["*".to_owned()] } else { Vec::new() };
        let each = of(Role::Read, self.read).chain(of(Role::Write, self.write)).chain(of(Role::Owner, self.owner));
        each.chain(of(Role::Operator, operator)).collect()
    }
}

impl LimitArguments {
    pub fn limits(&self) -> Limits {
        Limits { operations: self.operations, bytes: self.bytes, stored_bytes: self.stored }
    }
}

impl Auth {
    pub fn run(self) -> Result<Exit, CommandError> {
        let of = |name: String| UserChange { name, ..UserChange::default() };
        let is_new = matches!(self, Self::Add(_));
        let (cluster, change, token) = match self {
            Self::List(List { cluster }) => return list(&cluster),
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
                (cluster, UserChange { revoke: rights.into_vec(), ..of(name) }, None)
            }
            Self::Token(NewToken { name, expires, cluster }) => {
                let (token, hash) = new_token(&name, expires)?;
                (cluster, UserChange { add_token: Some(hash), ..of(name) }, Some(token))
            }
            Self::RemoveToken(RemoveToken { name, token, cluster }) => {
                (cluster, UserChange { remove_tokens: vec![token.to_lowercase()], ..of(name) }, None)
            }
            Self::Limit(Limit { name, limits, cluster }) => {
                (cluster, UserChange { limits: Some(limits.limits()), ..of(name) }, None)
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
pub fn ask(cluster: &Cluster, request: UsersRequest) -> Result<Users, CommandError> {
    client::with_connection(cluster, async |connection| Ok(users::ask(connection, request).await?))
}

fn method(Method { name, method, cluster }: Method) -> Result<Exit, CommandError> {
    let wanted = method.map(|method| method == "token");
    let is_token_only =
        client::with_connection(&cluster, async |connection| Ok(users::token_only(connection, &name, wanted).await?))?;
    let method = if is_token_only { "token" } else { "any" };
    match cluster.output {
        Output::Json => output::print_json(&json!({"user": name, "method": method}))?,
        Output::Table => output::print_line(method)?,
    }
    Ok(Exit::Done)
}

fn list(cluster: &Cluster) -> Result<Exit, CommandError> {
    let users = ask(cluster, UsersRequest::List)?;
    match cluster.output {
        Output::Json => output::print_json(&users::as_json(&users))?,
        Output::Table => print(&users)?,
    }
    Ok(Exit::Done)
}

fn print(users: &Users) -> Result<(), CommandError> {
    if users.users.is_empty() {
        output::print_line("there are no users: everybody who can connect may do everything")?;
        output::print_line("next: quorate auth add NAME --operator")?;
        return Ok(());
    }
    let mut rows = Rows::new("USER | RIGHTS | TOKENS | LIMITS");
    for user in &users.users {
        let rights = user.rights.iter().map(|right| match right.role {
            Role::Operator => "operator".to_owned(),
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
