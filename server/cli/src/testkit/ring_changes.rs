//! Ring changes in a local cluster: adds, removes or replaces a node with the same commands that an administrator
//! uses.

use std::{
    fs, io,
    process::Command,
    time::{Duration, Instant},
};

use serde_json::Value;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    exit::CommandError,
    local::{LocalCluster, own_executable},
};

const STAGING_TIMEOUT: Duration = Duration::from_secs(30);

const STAGING_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of the rebalance. It is short because a test has little data.
const WAIT_TIMEOUT: &str = "90s";

/// Starts a node that asks to join a region, by default the first, or to replace a node. Returns its number.
pub(super) async fn join(
    cluster: &mut LocalCluster,
    replaces: Option<usize>,
    region: Option<&str>,
) -> Result<usize, CommandError> {
    let member = match (replaces, region) {
        (Some(replaced), _) => replaced,
        (None, Some(region)) => cluster.region(region)?.nodes[0],
        (None, None) => 0,
    };
    let (through, _) = cluster.census(member)?;
    if through.is_empty() {
        return Err(CommandError::usage("no node is running, so a new node has nothing to join; start one first"));
    }
    let replaces = replaces.map(|replaced| cluster.nodes()[replaced].files.name.clone());
    let at = cluster.nodes().len();
    cluster.add(&through, replaces.as_deref()).await.inspect_err(|_| give_up(cluster, at))?;
    cluster.wait_for_ring(at).await.inspect_err(|_| give_up(cluster, at))?;
    Ok(at)
}

/// Kills a node that could not start: left as it is, it would count as one that died, which ends `quorate dev`.
pub(super) fn give_up(cluster: &mut LocalCluster, at: usize) {
    if at < cluster.nodes().len() {
        // This fails only if the process has ended already.
        let _ = cluster.kill(at);
    }
}

/// Adds a node to the ring, and returns its number.
pub(super) async fn add(cluster: &mut LocalCluster, replaces: Option<usize>) -> Result<usize, CommandError> {
    let (through, _) = cluster.census(replaces.unwrap_or(0))?;
    let added = join(cluster, replaces, None).await?;
    commit(&through, &cluster.nodes()[added].files.name).await?;
    Ok(added)
}

/// Makes a node transfer its data and leave the ring, then stops it.
pub(super) async fn remove(cluster: &mut LocalCluster, node: usize) -> Result<(), CommandError> {
    let (through, _) = cluster.census(node)?;
    let name = &cluster.nodes()[node].files.name;
    ring(&through, &["stage", "leave", name]).await?;
    commit(&through, name).await?;
    cluster.node(node).terminate()?;
    cluster.wait_until_ended(node).await?;
    Ok(())
}

/// Kills a node, removes its data, and adds a new one in its place; returns the number of the new one.
pub(super) async fn replace(cluster: &mut LocalCluster, node: usize) -> Result<usize, CommandError> {
    cluster.kill(node)?;
    match fs::remove_dir_all(&cluster.nodes()[node].files.data) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        Ok(()) | Err(_) => {}
    }
    add(cluster, Some(node)).await
}

/// Waits until a change that concerns a node is staged, commits it, and waits for the rebalance.
async fn commit(through: &[String], name: &str) -> Result<(), CommandError> {
    let began = Instant::now();
    let plan = loop {
        let answer = ring(through, &["plan"]).await;
        if let Ok(answer) = &answer
            && answer["plan"].is_object()
            && answer["staged"]
                .as_array()
                .is_some_and(|staged| staged.iter().any(|line| line.to_string().contains(name)))
        {
            break answer["plan"].clone();
        }
        if began.elapsed() > STAGING_TIMEOUT {
            let message =
                format!("{name} is not staged: {}", answer.map_or_else(|error| error.message, |it| it.to_string()));
            return Err(CommandError::failed(message));
        }
        sleep(STAGING_POLL_INTERVAL).await;
    };
    let (epoch, hash) = (plan["epoch"].to_string(), plan["hash"].as_str().unwrap_or_default().to_owned());
    ring(through, &["commit", "--epoch", &epoch, "--plan", &hash, "--wait", "--wait-timeout", WAIT_TIMEOUT])
        .await
        .map(drop)
}

async fn ring(through: &[String], arguments: &[&str]) -> Result<Value, CommandError> {
    let mut command = Command::new(own_executable());
    command.arg("ring").args(arguments).args(["--endpoints", &through.join(","), "--output", "json"]);
    let output = spawn_blocking(move || command.output()).await.map_err(io::Error::other)??;
    if !output.status.success() {
        let message = format!("ring {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
        return Err(CommandError::failed(message));
    }
    serde_json::from_slice(&output.stdout).map_err(|error| io::Error::other(error).into())
}
