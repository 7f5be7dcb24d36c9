//! The demo of `quorate dev --regions`: replication, a region that is cut off, and convergence.

use std::time::{Duration, Instant};

use admin::regions;
use bytes::Bytes;
use dynamo::{layout::Level, operation::Consistency};

use super::{BUCKET, this_command};
use crate::{
    client::{ClusterConnection, Key, sleep},
    encoding::cell,
    exit::CommandError,
    local::{LocalCluster, LocalRegion},
    output, region,
};

/// How long to wait for a write to reach another region. Replication takes milliseconds, so this only detects a hang.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

static CART: Bytes = Bytes::from_static(b"cart");

/// A client of the demo's key in one region.
struct Shopper<'r> {
    region: &'r str,
    connection: ClusterConnection,
}

pub(super) async fn demonstrate(
    cluster: &mut LocalCluster,
    first: &LocalRegion,
    second: &LocalRegion,
) -> Result<(), CommandError> {
    let here = Shopper { region: &first.name, connection: cluster.connect_to(first).await? };
    let there = Shopper { region: &second.name, connection: cluster.connect_to(second).await? };
    output::print_line("\n# a write is acknowledged in its own region, and then replicated to the others")?;
    here.put("empty").await?;
    there.wait_for(&["empty"]).await?;

    output::say!("\n# {} is cut off, and both sides still accept writes at level quorum", there.region)?;
    cluster.cut_off(there.region)?;
    here.put("bread").await?;
    there.put("milk").await?;

    output::print_line("\n# the network heals, and every region keeps both writes as siblings")?;
    cluster.heal();
    here.wait_for(&["bread", "milk"]).await?;
    there.wait_for(&["bread", "milk"]).await?;

    output::print_line("\n# the regions")?;
    region::status::print(&regions::status(&here.connection).await?)?;
    here.connection.close().await;
    there.connection.close().await;
    Ok(())
}

pub(super) fn show_next(others: &[LocalRegion]) -> Result<(), CommandError> {
    let (Some(last), quorate) = (others.last(), this_command()) else { return Ok(()) };
    for LocalRegion { name, endpoints, .. } in others {
        output::say!("{quorate} kv get greeting --endpoints {}   # in {name}", endpoints[0])?;
    }
    Ok(output::say!("{quorate} dev --cut-off {}\n{quorate} region status\n{quorate} dev --heal", last.name)?)
}

impl Shopper<'_> {
    async fn put(&self, value: &'static str) -> Result<(), CommandError> {
        let written = self.connection.put(cart(), value.into(), None, quorum(), None).await?;
        Ok(output::say!("{}: put cart = {value}   {}", self.region, self.connection.describe(&written.receipt))?)
    }

    async fn wait_for(&self, expected: &[&str]) -> Result<(), CommandError> {
        let (region, started) = (self.region, Instant::now());
        loop {
            let found = self.connection.get(cart(), quorum()).await?;
            let mut values: Vec<_> = found.siblings().iter().map(|sibling| cell(&sibling.value)).collect();
            values.sort();
            if values == expected {
                return Ok(output::say!("{region}: get cart = {}", values.join(", "))?);
            }
            if started.elapsed() > ARRIVAL_TIMEOUT {
                return Err(CommandError::failed(format!("{region} has {values:?} instead of {expected:?}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn cart() -> Key<'static> {
    Key { bucket: BUCKET, key: &CART }
}

fn quorum() -> Consistency {
    Consistency { level: Some(Level::Quorum), ..Consistency::default() }
}
