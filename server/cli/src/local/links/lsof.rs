//! Lists the TCP connections of nodes with `lsof`, on systems without `/proc`. macOS ships with `lsof`.

use std::{collections::HashMap, io, net::SocketAddr, process::Command};

/// The node that holds each connection, by the connection's local and remote address.
pub(super) fn connections(processes: &[Option<u32>]) -> io::Result<HashMap<(SocketAddr, SocketAddr), usize>> {
    let ids: Vec<String> = processes.iter().flatten().map(u32::to_string).collect();
    let mut connections = HashMap::new();
    if ids.is_empty() {
        return Ok(connections);
    }
    // The exit code is ignored: it is also 1 if a process has exited or has no connection.
    let listed = Command::new("lsof")
        .args(["-n", "-P", "-Fpn", "-a", "-iTCP", "-p", &ids.join(",")])
        .output()
        .map_err(|error| io::Error::new(error.kind(), format!("can't run lsof: {error}")))?;
    let mut node = None;
    for line in String::from_utf8_lossy(&listed.stdout).lines() {
        if let Some(Ok(id)) = line.strip_prefix('p').map(str::parse) {
            node = processes.iter().position(|process| *process == Some(id));
        } else if let Some((local, remote)) = line.strip_prefix('n').and_then(|name| name.split_once("->"))
            && let (Ok(local), Ok(remote), Some(node)) = (local.parse(), remote.parse(), node)
        {
            connections.insert((local, remote), node);
        }
    }
    Ok(connections)
}
