//! `quorate dev`: runs a cluster of real node processes on this machine, and a short demo. It runs until Ctrl-C. Nodes
//! can be added, killed and restarted from another terminal.

mod control;
mod redis;
mod regions;
mod remote;

use std::{env, path::PathBuf, time::Instant};

use admin::key_inspection::{Agreement, KeyInspection};
use bytes::Bytes;
use clap::Args;
use daemon::signals::TerminationSignals;
use dynamo::{layout::Level, operation::Consistency};
use tokio::{
    select,
    time::{Duration, interval},
};

use self::control::Control;
use super::{
    arguments::{Cluster, Identity},
    client::{self, ClusterConnection, Context, Key, Lookup, sleep},
    encoding::cell,
    exit::{CommandError, Exit},
    local::{self, LocalCluster, NODES_MAX, RegionNames, Setup},
    output::{self, Output, Rows},
    ring,
};

const WATCH_EVERY: Duration = Duration::from_millis(250);

/// The bucket of the demonstration, so that no application's data is touched.
const BUCKET: &str = "quorate-dev";

/// The timeout of the demonstration's operations. It allows for the first write to a new store on a slow disk.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The smallest replication factor that keeps a majority when one replica is lost.
const OWNERS_TO_LOSE_ONE: usize = 3;

/// How long the demonstration waits until a killed node has caught up, and how often it checks.
const REPAIR_SHOWN: Duration = Duration::from_secs(4);
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Start a local development cluster and run a short demo.
#[derive(Debug, Args)]
#[command(
    after_help = "The nodes listen on 127.0.0.1, on consecutive ports starting at 7601 (the default endpoint of \
        other commands), and serve HTTP starting at port 8601. Press Ctrl-C to stop them. The data is deleted on \
        exit unless you use --dir.

To change a running cluster, use --add, --kill, --start, --cut-off or --heal in another terminal. They find the \
        cluster by a node's address (--endpoints, QUORATE_ENDPOINTS) or by --dir.

Examples:
  quorate dev
  quorate dev --nodes 5 --dir ./dev-cluster
  quorate dev --port 9001
  quorate dev --redis
  quorate dev --add
  quorate dev --kill n2
  quorate dev --add --replace n2
  quorate dev --regions 3
  quorate dev --cut-off us"
)]
pub struct Dev {
    /// Number of nodes. Default: 3, or the number already in DIRECTORY.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,

    /// Run linked regions of --nodes nodes each: a count, or names such as eu,us. The first region is the primary.
    #[arg(long, value_name = "COUNT|NAMES")]
    regions: Option<RegionNames>,

    /// Port of the first node; the others use the following ports. Default: 7601, or 7701 and so on if it is in use.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,

    /// Keep the cluster in this directory. A copy of the directory is a separate cluster, and gets new ports if the
    /// original is running.
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,

    /// Use TLS for all connections, with certificates in the cluster's directory.
    #[arg(long)]
    tls: bool,

    /// Also serve the Redis protocol, on port 6379 or the next free one.
    #[arg(long, conflicts_with_all = ["add", "kill", "start", "cut_off", "heal", "exit_after_demo"])]
    redis: bool,

    /// Exit after the demo.
    #[arg(long)]
    exit_after_demo: bool,

    #[command(flatten)]
    play: remote::RemoteArguments,
}

impl Dev {
    pub fn run(self) -> Result<Exit, CommandError> {
        client::block_on(async {
            if self.play.is_request() { self.play.send(self.dir.as_deref()).await } else { self.dev().await }
        })
    }

    async fn dev(self) -> Result<Exit, CommandError> {
        if let Some(warning) = crate::unoptimized_warning() {
            eprintln!("quorate: warning: {warning}");
        }
        // Before any node is started: from here on, a signal stops the nodes in order.
        let mut endings = TerminationSignals::listen()?;
        let setup = Setup {
            regions: self.regions.clone().unwrap_or_default().0,
            nodes: self.nodes,
            port: self.port,
            directory: self.dir.clone(),
            is_encrypted: self.tls,
            has_http: true,
            ..Setup::default()
        };
        let starting = LocalCluster::start(&setup, |name, address, after| {
            eprintln!("{name} is serving on {address} after {:.1} s", after.as_secs_f64());
        });
        let mut cluster = select! {
            started = starting => started?,
            _ = endings.next() => return Err(CommandError::new(Exit::Interrupted, "interrupted while starting")),
        };
        let mut control = Control::listen(cluster.nodes().iter().map(|node| node.files.address))?;
        let shown = select! {
            shown = demonstrate(&mut cluster) => Some(shown),
            _ = endings.next() => None,
        };
        match shown {
            Some(Err(error)) => {
                // If a node has died, that is the cause to report.
                cluster.check()?;
                return Err(error);
            }
            Some(Ok(())) if self.redis => {
                // It logs the commands that it refuses.
                let _logging = crate::redis::start_log();
                if let Some(proxy) = endings.unless(redis::start(&cluster)).await.transpose()? {
                    let mut served = Ok(());
                    proxy.serve(async { served = serve(&mut cluster, &mut control, &mut endings).await }).await;
                    served?;
                }
            }
            Some(Ok(())) if !self.exit_after_demo => serve(&mut cluster, &mut control, &mut endings).await?,
            Some(Ok(())) | None => {}
        }
        if self.exit_after_demo {
            cluster.stop().await?;
            let interrupted = CommandError::new(Exit::Interrupted, "interrupted during the demo");
            return shown.map(|_| Exit::Done).ok_or(interrupted);
        }
        eprintln!("stopping the nodes");
        let kept = (!cluster.is_temporary()).then(|| cluster.directory().to_owned());
        cluster.stop().await?;
        if let Some(directory) = kept {
            eprintln!("the data is kept in {}", directory.display());
        }
        Ok(Exit::Done)
    }
}

/// Monitors the nodes and executes the requests of other commands, until a signal arrives.
async fn serve(
    cluster: &mut LocalCluster,
    control: &mut Control,
    endings: &mut TerminationSignals,
) -> Result<(), CommandError> {
    eprintln!("\nserving until Ctrl-C");
    let mut watch = interval(WATCH_EVERY);
    loop {
        select! {
            _ = endings.next() => return Ok(()),
            _ = watch.tick() => cluster.check()?,
            order = control.next() => select! {
                () = control::serve_request(order, cluster, control) => {}
                _ = endings.next() => return Ok(()),
            },
        }
    }
}

/// Writes, reads, creates and resolves a conflict, kills a node, and shows the ring.
async fn demonstrate(cluster: &mut LocalCluster) -> Result<(), CommandError> {
    if let [first, second, ..] = &cluster.regions()[..] {
        // In an existing directory, these regions may have been removed.
        if cluster.is_new() {
            regions::demonstrate(cluster, first, second).await?;
        }
        return show_next(cluster);
    }
    let Some(connection) = connect_if_open(cluster).await? else {
        output::print_line("\n# the cluster has users, so the demo is skipped, and the commands below need a token")?;
        output::print_line("export QUORATE_TOKEN=…")?;
        return show_next(cluster);
    };
    show_put_and_get(&connection).await?;
    show_conflict(&connection).await?;
    show_a_death(cluster, &connection).await?;
    output::print_line("\n# the ring")?;
    ring::current_table(&connection).await.print()?;
    connection.close().await;
    show_next(cluster)?;
    Ok(())
}

/// Connects unless the cluster has users, who may have been added since it was created.
async fn connect_if_open(cluster: &LocalCluster) -> Result<Option<ClusterConnection>, CommandError> {
    let connect = async {
        let connection = client::connect(&arguments_for(cluster.url(), cluster.identity())).await?;
        let is_open = cluster.is_new() || admin::users::is_open(&connection).await?;
        Ok::<_, CommandError>(is_open.then_some(connection))
    };
    match connect.await {
        Err(error) if is_denied(&error) => Ok(None),
        connected => connected,
    }
}

fn is_denied(error: &CommandError) -> bool {
    error.code == "unauthenticated" || error.code == "forbidden"
}

/// The arguments of a command that asks these nodes.
pub(crate) fn arguments_for(url: client::Url, identity: Identity) -> Cluster {
    Cluster {
        endpoints: vec![url],
        identity,
        timeout: TIMEOUT,
        fail_fast: false,
        is_background: false,
        output: Output::Table,
    }
}

async fn show_put_and_get(connection: &ClusterConnection) -> Result<(), CommandError> {
    let consistency = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
    let name = Bytes::from_static(b"greeting");
    let key = Key { bucket: BUCKET, key: &name };
    output::print_line(
        "\n# a write at level quorum: a majority of the key's owners has it on disk, so a read at quorum sees it",
    )?;
    let written = connection.put(key, Bytes::from_static(b"hello"), None, consistency, None).await?;
    output::say!("put greeting = hello   {}", connection.describe(&written.receipt))?;
    let got = connection.get(key, consistency).await?;
    let value: Vec<_> = got.siblings().iter().map(|sibling| cell(&sibling.value)).collect();
    if value != ["hello"] {
        return Err(CommandError::failed(format!("read {value:?} instead of the value just written")));
    }
    output::say!("get greeting = {}   {}", value[0], connection.describe(got.receipt()))?;
    Ok(())
}

async fn show_conflict(connection: &ClusterConnection) -> Result<(), CommandError> {
    let consistency = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
    let name = Bytes::from_static(b"cart");
    let key = Key { bucket: BUCKET, key: &name };
    output::print_line("\n# two concurrent writes: both are kept as siblings, and a read returns both")?;
    connection.delete(key, None, consistency).await?;
    for value in ["bread", "milk"] {
        connection.put(key, Bytes::from_static(value.as_bytes()), Some(Context::EMPTY), consistency, None).await?;
        output::say!("put cart = {value} (as a sibling)")?;
    }
    let Lookup::Found(found) = connection.get(key, consistency).await? else {
        return Err(CommandError::failed("two values were written and a read returned none"));
    };
    let siblings = found.siblings();
    let mut rows = Rows::new("CART | WRITTEN");
    for sibling in siblings {
        rows.push([cell(&sibling.value), output::clock(sibling.clock)]);
    }
    rows.print()?;
    if siblings.len() != 2 {
        return Err(CommandError::failed(format!("two values were written and a read returned {}", siblings.len())));
    }
    let mut values: Vec<_> = siblings.iter().map(|sibling| cell(&sibling.value)).collect();
    values.sort();
    let merged = values.join(" + ");
    output::print_line("\n# merge them and put with the context of that read, which replaces exactly those two")?;
    let written = connection.put(key, merged.clone().into(), Some(found.context().clone()), consistency, None).await?;
    output::say!("put cart = {merged}   {}", connection.describe(&written.receipt))?;
    match connection.get(key, consistency).await?.siblings() {
        [only] if only.value == merged.as_bytes() => {
            output::say!("get cart = {merged}")?;
            Ok(())
        }
        _ => Err(CommandError::failed("the merged value did not replace the two siblings")),
    }
}

/// Kills an owner, writes at level `available` without it, and starts it again.
async fn show_a_death(cluster: &mut LocalCluster, connection: &ClusterConnection) -> Result<(), CommandError> {
    let name = Bytes::from_static(b"greeting");
    let key = Key { bucket: BUCKET, key: &name };
    let layout = connection.layout();
    let owners: Vec<_> = layout.owners(connection.partition(key)).filter_map(|owner| layout.member(owner)).collect();
    let [.., last] = &owners[..] else { return Ok(()) };
    // With fewer owners, the others are no majority.
    if owners.len() < OWNERS_TO_LOSE_ONE {
        return Ok(());
    }
    output::say!("\n# {} is killed, and a write at level available succeeds without it", last.name)?;
    let at = cluster.position(&last.name)?;
    cluster.kill(at)?;
    let available = Consistency { level: Some(Level::Available), ..Consistency::default() };
    let written = connection.put(key, Bytes::from_static(b"still here"), None, available, None).await?;
    output::say!("put greeting = still here   {}", connection.describe(&written.receipt))?;
    cluster.start_again(at).await?;
    let began = Instant::now();
    while began.elapsed() < REPAIR_SHOWN {
        if matches!(KeyInspection::query(connection, key).await.agreement(), Agreement::Same(_)) {
            output::say!("{} is back and has caught up: all owners agree", last.name)?;
            return Ok(());
        }
        sleep(REPAIR_POLL_INTERVAL).await;
    }
    output::say!("{} is back and still catching up; see quorate repair status", last.name)?;
    Ok(())
}

fn show_next(cluster: &LocalCluster) -> Result<(), CommandError> {
    let endpoints = cluster.endpoints();
    let first = endpoints.first().map_or("", String::as_str);
    if let Some(address) = cluster.nodes().iter().find_map(|node| node.http) {
        let scheme = if cluster.identity().tls_ca.is_some() { "https" } else { "http" };
        output::say!("\n# the web console and the HTTP API\n{scheme}://{address}")?;
        let authority = cluster.identity().tls_ca.map_or_else(String::new, |ca| format!("--cacert {} ", ca.display()));
        output::say!("curl {authority}{scheme}://{address}/v1/buckets/default/keys/greeting")?;
    }
    output::print_line("\n# next, in another terminal")?;
    // It would take precedence over the other variable.
    if client::variable("QUORATE_URL").is_some() {
        output::say!("export QUORATE_URL=quorate://{first}")?;
    } else if first != super::arguments::ENDPOINT_DEFAULT {
        output::say!("export QUORATE_ENDPOINTS={first}")?;
    }
    let Identity { tls_ca, tls_certificate, tls_key, .. } = cluster.identity();
    let variables = [("TLS_CA", tls_ca), ("TLS_CERTIFICATE", tls_certificate), ("TLS_KEY", tls_key)];
    for (name, path) in variables {
        path.map_or(Ok(()), |path| output::say!("export QUORATE_{name}={}", path.display()))?;
    }
    let quorate = this_command();
    for line in ["kv put greeting 'hello'", "kv get greeting", "ring owners greeting", "status", "dev --add"] {
        output::say!("{quorate} {line}")?;
    }
    // The only node of a cluster is not offered for a kill.
    if let [_, .., last] = cluster.nodes() {
        output::say!("{quorate} dev --kill {}", last.files.name)?;
    }
    regions::show_next(cluster.regions().get(1..).unwrap_or_default())?;
    output::print_line(
        "\n# in Rust, Python and Node (README.md of sdk-rust, sdk-python, sdk-node; other languages: docs/guides/other-languages.md)",
    )?;
    output::print_line(client::example(first))?;
    Ok(())
}

/// How to call this command: by its name if it is in the search path, otherwise by its path, as after `cargo run`.
fn this_command() -> String {
    let name = "quorate".to_owned();
    let Some(executable) = local::own_path() else { return name };
    let searched = env::var_os("PATH").unwrap_or_default();
    if env::split_paths(&searched).any(|folder| folder.join(&name) == executable) {
        return name;
    }
    let here = env::current_dir().unwrap_or_default();
    executable.strip_prefix(here).unwrap_or(&executable).display().to_string()
}
