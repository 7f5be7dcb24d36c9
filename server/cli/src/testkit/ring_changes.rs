//! Ring changes for `quorate testkit`: adds, removes or replaces a node with the same commands that an administrator
//! uses.

use std::{
    fs, io,
    process::Command,
    time::{Duration, Instant},
};

use serde_json::Value;
use tokio::{task::spawn_blocking, time::sleep};

use super::super::{
    exit::CommandError,
    local::{LocalCluster, NodeFiles, own_executable},
};

const STAGING_TIMEOUT: Duration = Duration::from_secs(30);

const STAGING_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of the rebalance. It is short because a test has little data.
const WAIT_TIMEOUT: &str = "90s";

pub(super) async fn add(cluster: &mut LocalCluster) -> Result<usize, CommandError> {
    let (through, _) = cluster.census(0)?;
    let added = cluster.add(&through, None).await?;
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
    let NodeFiles { name, data, .. } = cluster.nodes()[node].files.clone();
    match fs::remove_dir_all(data) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        Ok(()) | Err(_) => {}
    }
    let (through, _) = cluster.census(node)?;
    let added = cluster.add(&through, Some(&name)).await?;
    commit(&through, &cluster.nodes()[added].files.name).await?;
    Ok(added)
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
