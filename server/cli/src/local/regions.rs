//! Sets up the regions of a local cluster: separate rings that replicate to each other, like Cassandra datacenters.
//! They share one directory and one set of fault-injection proxies, and their nodes are numbered consecutively.

use std::{
    fs,
    str::FromStr,
    time::{Duration, Instant},
};

use admin::{
    ErrorKind,
    regions::{self, RegionAction},
};
use dynamo::ident::is_bucket_name;

use super::{LocalCluster, directory::UNLINKED, links::LinkEnd};
use crate::{
    client::{self, ClusterConnection, Url, sleep},
    exit::CommandError,
    url,
};

/// The default region names. With a replication factor of 3, a cluster can have this many regions.
const NAMES: [&str; 10] = ["eu", "us", "ap", "sa", "af", "au", "ca", "in", "jp", "me"];

/// The timeout for linking regions. Empty regions are linked within seconds, so this only detects a hang.
const LINK_TIMEOUT: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The value of `--regions`: a count, or comma-separated names.
#[derive(Clone, Debug, Default)]
pub struct RegionNames(pub Vec<String>);

impl FromStr for RegionNames {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names: Vec<&str> = match text.trim().parse::<usize>() {
            Ok(count) => NAMES.get(..count).unwrap_or_default().to_vec(),
            Err(_) => text.split(',').map(str::trim).collect(),
        };
        if !(1..=NAMES.len()).contains(&names.len()) {
            return Err(format!("a local cluster can have 1 to {} regions", NAMES.len()));
        }
        for (at, name) in names.iter().enumerate() {
            if !is_bucket_name(name.as_bytes()) {
                return Err("a region name must be 1 to 64 characters from A-Z a-z 0-9 . _ -".to_owned());
            }
            if names[..at].iter().any(|earlier| earlier.eq_ignore_ascii_case(name)) {
                return Err(format!("region {name} is named twice"));
            }
        }
        Ok(Self(names.into_iter().map(str::to_owned).collect()))
    }
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct LocalRegion {
    pub name: String,
    /// The numbers of its nodes; never empty.
    pub nodes: Vec<usize>,
    pub endpoints: Vec<String>,
}

impl LocalCluster {
    /// Returns the regions; the first starts as the primary. Empty for a cluster without regions.
    pub fn regions(&self) -> Vec<LocalRegion> {
        let files = &self.directory.nodes;
        let region = |name: String| {
            let nodes: Vec<usize> = (0..files.len()).filter(|at| files[*at].region.as_ref() == Some(&name)).collect();
            LocalRegion { name, endpoints: nodes.iter().map(|at| files[*at].address.to_string()).collect(), nodes }
        };
        super::directory::region_names(files).into_iter().map(region).collect()
    }

    pub fn region(&self, name: &str) -> Result<LocalRegion, CommandError> {
        let region = self.regions().into_iter().find(|region| region.name.eq_ignore_ascii_case(name));
        region.ok_or_else(|| CommandError::usage(format!("this cluster has no region {name}")))
    }

    /// Cuts the links between a region and all others. Clients still reach every node.
    pub fn cut_off(&mut self, name: &str) -> Result<(), CommandError> {
        self.cut_regions.insert(self.region(name)?.name);
        self.cut_region_links();
        Ok(())
    }

    /// Replaces all network faults by a partition into these groups.
    pub fn partition(&mut self, groups: &[Vec<LinkEnd>]) {
        self.cut_regions.clear();
        self.links.iter().for_each(|links| links.partition(groups));
    }

    pub fn heal(&mut self) {
        self.cut_regions.clear();
        self.links.iter().for_each(|links| links.heal());
    }

    pub async fn connect_to(&self, region: &LocalRegion) -> Result<ClusterConnection, CommandError> {
        let url = url::with_endpoints(Url::default(), region.endpoints.clone());
        client::connect(&crate::dev::arguments_for(url, self.identity())).await
    }

    pub(super) fn cut_region_links(&self) {
        let Some(links) = &self.links else { return };
        for region in self.regions().iter().filter(|region| self.cut_regions.contains(&region.name)) {
            for outside in (0..self.directory.nodes.len()).filter(|at| !region.nodes.contains(at)) {
                region.nodes.iter().for_each(|inside| links.cut(LinkEnd::Node(*inside), LinkEnd::Node(outside)));
            }
        }
    }

    /// Links the regions, unless an earlier start did: the user may have removed one since.
    pub(super) async fn link_regions(&self) -> Result<(), CommandError> {
        let (marker, all) = (self.directory().join(UNLINKED), self.regions());
        let Some((first, others)) = all.split_first().filter(|_| marker.exists()) else { return Ok(()) };
        let (connection, started) = (self.connect_to(first).await?, Instant::now());
        for region in others {
            let action = RegionAction::Add {
                name: region.name.clone(),
                endpoints: region.endpoints.clone(),
                this_region: Some(first.name.clone()),
                this_endpoints: first.endpoints.clone(),
            };
            let report = loop {
                match regions::begin(&connection, &action).await {
                    // Nodes that have just started may not have reached each other yet.
                    Err(error)
                        if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::MaybeApplied)
                            && started.elapsed() < LINK_TIMEOUT =>
                    {
                        sleep(POLL_INTERVAL).await
                    }
                    result => break result?,
                }
            };
            regions::wait(&connection, &action, report, LINK_TIMEOUT, |_| {}).await?;
        }
        while !regions::is_connected(&regions::status(&connection).await?) {
            if started.elapsed() > LINK_TIMEOUT {
                return Err(CommandError::failed("the regions were linked, but do not reach each other"));
            }
            sleep(POLL_INTERVAL).await;
        }
        connection.close().await;
        fs::remove_file(&marker).map_err(|error| CommandError::file("remove", &marker, &error))
    }
}
