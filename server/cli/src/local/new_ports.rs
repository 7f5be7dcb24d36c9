//! Moves a local cluster to new ports when its own are in use, usually because its directory is a copy of a cluster
//! that is still running.
//!
//! Nodes and clients find each other by the addresses in the layout (the ring's agreed metadata). So a layout with the
//! new addresses is written into every node's store before any node starts, as if consensus had chosen it. That is safe
//! because all nodes are local, and this process holds the locks of all their stores meanwhile. The cluster also gets a
//! new secret, so that the original's nodes can't talk to the copy's, whatever addresses they remember.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    io::Write as _,
    path::Path,
};

use dynamo::{ident::NodeId, layout::Layout};
use store::{OpenError, Store, StoreConfig};

use super::{
    directory::{NodeFiles, secret},
    ports::{self, Reserved},
};
use crate::{client::wall_ms, exit::CommandError};

/// A marker file that exists while the ports are being changed. If that is interrupted, the next start repeats it.
const UNFINISHED: &str = "new-ports";

/// Whether an earlier change of the ports was interrupted.
pub(super) fn are_unfinished(path: &Path) -> bool {
    path.join(UNFINISHED).exists()
}

/// Chooses free ports for all nodes of a directory, and puts them into the ring and the configurations.
pub(super) fn choose(path: &Path, nodes: &mut [NodeFiles]) -> Result<Vec<Reserved>, CommandError> {
    let stores = nodes.iter().map(|node| open(path, node)).collect::<Result<Vec<_>, _>>()?;
    let reserved = ports::reserve(nodes.len() as u16)
        .map_err(|error| CommandError::failed(format!("can't listen on loopback ports: {error}")))?;
    let unfinished = path.join(UNFINISHED);
    fs::write(&unfinished, "").map_err(|error| CommandError::file("write", &unfinished, &error))?;

    let addresses = stores.iter().zip(&reserved);
    let addresses =
        addresses.filter_map(|(store, port)| Some((store.as_ref()?.identity().node, port.address.to_string())));
    put_layout(stores.iter().flatten(), &addresses.collect())?;
    drop(stores);

    let renamed: HashMap<String, String> =
        nodes.iter().zip(&reserved).map(|(node, port)| (node.address.to_string(), port.address.to_string())).collect();
    let secret = secret()?;
    for (node, port) in nodes.iter_mut().zip(&reserved) {
        rewrite(&node.configuration, &renamed, &secret)?;
        (node.listen, node.address) = (port.address, port.address);
    }
    fs::remove_file(&unfinished).map_err(|error| CommandError::file("remove", &unfinished, &error))?;
    if let (Some(first), Some(last)) = (reserved.first(), reserved.last()) {
        eprintln!(
            "the ports of the cluster in {} are in use, possibly by the cluster it was copied from; it now uses \
             ports {} to {}",
            path.display(),
            first.address.port(),
            last.address.port()
        );
    }
    Ok(reserved)
}

/// Opens the store of a node; `None` if the node was never started.
fn open(path: &Path, node: &NodeFiles) -> Result<Option<Store>, CommandError> {
    let opened = Store::read_identity(&node.data).and_then(|identity| {
        let Some(identity) = identity else { return Ok(None) };
        let config = StoreConfig::new(&node.data, identity.cluster, identity.node);
        // The node itself checks the file system when it starts.
        Store::open(&StoreConfig { is_filesystem_forced: true, ..config }).map(Some)
    });
    opened.map_err(|error| match error {
        OpenError::Locked { owner, .. } => CommandError::failed(format!(
            "the cluster in {} is already running: process {owner} is its node {}",
            path.display(),
            node.name
        ))
        .next("stop it first, or use the running cluster"),
        error => CommandError::failed(error.to_string()),
    })
}

/// Stores the layout that follows the newest one and has these addresses, and before it those that a node lacks.
fn put_layout<'s>(
    stores: impl Iterator<Item = &'s Store> + Clone,
    addresses: &BTreeMap<NodeId, String>,
) -> Result<(), CommandError> {
    let failed = |error: &dyn std::fmt::Display| {
        let message = format!("can't record the new ports in the ring: {error}; no node was started");
        CommandError::failed(message).next("repeat the command")
    };
    let mut layouts = BTreeMap::new();
    for store in stores.clone() {
        layouts.extend(store.layouts().map_err(|error| failed(&error))?);
    }
    let Some((_, newest)) = layouts.last_key_value() else { return Ok(()) };
    let newest = Layout::decode(newest).map_err(|error| failed(&error))?;
    let mut next = Layout { epoch: newest.epoch + 1, parent_hash: newest.hash(), ..newest.clone() };
    for member in &mut next.members {
        if let Some(address) = addresses.get(&member.id).filter(|_| !member.addresses.is_empty()) {
            member.addresses = vec![address.clone()];
        }
    }
    next.check().map_err(|error| failed(&error))?;
    next.check_after(&newest).map_err(|error| failed(&error))?;
    layouts.insert(next.epoch, next.encode());
    for store in stores {
        let known = store.layouts().map_err(|error| failed(&error))?.last().map_or(0, |(epoch, _)| *epoch);
        for (epoch, layout) in layouts.range(known + 1..) {
            store.put_layout(*epoch, layout, wall_ms()).map_err(|error| failed(&error))?;
        }
    }
    Ok(())
}

/// Replaces addresses and the secret in a configuration, and leaves the rest of its text as it is.
fn rewrite(configuration: &Path, renamed: &HashMap<String, String>, secret: &str) -> Result<(), CommandError> {
    let failed = |error| CommandError::file("write", configuration, &error);
    let text = fs::read_to_string(configuration).map_err(|error| CommandError::file("read", configuration, &error))?;
    let table: Option<toml::Table> = text.parse().ok();
    let old_secret = table.as_ref().and_then(|table| table.get("cluster")?.get("secret")?.as_str());
    let parts = text.split('"').map(|part| match renamed.get(part) {
        Some(address) => address.as_str(),
        None if Some(part) == old_secret => secret,
        None => part,
    });
    let text = parts.collect::<Vec<_>>().join("\"");
    // Only this user may read it, as before, and after a crash it exists as it was or as it is now.
    let folder = configuration.parent().unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(folder).map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.as_file().sync_all()).map_err(failed)?;
    file.persist(configuration).map(drop).map_err(|error| failed(error.error))
}
