//! Adds, lists and drops the secondary indexes of a bucket. Their definitions are cluster settings, so any node can accept
//! a change and pass it on. Each node then builds its own index.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use schema::indexes::{IndexInfo, IndexSpec, IndexesRequest};
use tokio::time::sleep;

use super::{NODE_TIMEOUT_MIN, Survey, on_io_thread, properties::no_node, retrying, timeout};
use crate::{Bucket, Client, Error};

/// The first and the longest pause between two checks of a build.
const POLL_FIRST: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(200);

/// A build shows no progress while it checks or removes the entries of an earlier one.
const STALL_MIN: Duration = Duration::from_mins(1);

impl Bucket {
    /// Adds secondary indexes, which the nodes then build in the background. One that exists is left as it is. Adding one
    /// needs the `owner` permission. If an index of that name has other fields, it fails with [`Error::Conflict`].
    pub async fn add_indexes(&self, indexes: Vec<IndexSpec>) -> Result<(), Error> {
        check(self.name(), &indexes)?;
        let request = IndexesRequest::Add { bucket: self.name().to_owned(), indexes };
        on_io_thread(self, async move |client| change(&client, &request).await).await
    }

    /// Like [`Self::add_indexes`], and waits until the nodes that respond have built them. It fails with `index_building`
    /// only if the build makes no progress for the length of the timeout, or a minute if that is longer.
    pub async fn ensure_indexes(&self, indexes: Vec<IndexSpec>) -> Result<(), Error> {
        if indexes.is_empty() {
            return Ok(());
        }
        self.add_indexes(indexes.clone()).await?;
        on_io_thread(self, async move |client| await_builds(&client, &indexes).await).await
    }

    /// Lists the bucket's secondary indexes by name, with the progress of the slowest node that responds.
    pub async fn indexes(&self) -> Result<Vec<IndexInfo>, Error> {
        on_io_thread(self, async |client| list(&client, &Survey::with_newest_layout(&client).await?).await).await
    }

    /// Drops a secondary index. The nodes free its space in the background. Needs the `owner` permission.
    pub async fn drop_index(&self, name: &str) -> Result<(), Error> {
        let request = IndexesRequest::Drop { bucket: self.name().to_owned(), name: name.to_owned() };
        on_io_thread(self, async move |client| change(&client, &request).await).await
    }
}

pub(super) fn check(bucket: &str, indexes: &[IndexSpec]) -> Result<(), Error> {
    indexes.iter().try_for_each(|index| index.clone().in_bucket(bucket).check()).map_err(Error::from_failure)
}

/// Tries the nodes in turn until one accepts the change or refuses it permanently.
async fn change(client: &Client, request: &IndexesRequest) -> Result<(), Error> {
    let round = async || {
        let (survey, mut last) = (Survey::with_newest_layout(client).await?, no_node());
        for node in survey.proposers() {
            match client.node(node).timeout(timeout(client).max(NODE_TIMEOUT_MIN)).indexes(request).await {
                Err(error) if error.retryable() => last = error,
                result => return result.map(drop),
            }
        }
        Err(last)
    };
    retrying(client, round).await
}

async fn list(client: &Client, survey: &Survey) -> Result<Vec<IndexInfo>, Error> {
    let request = IndexesRequest::List { bucket: Some(client.name().to_owned()) };
    let ask = async |node| client.node(node).timeout(timeout(client)).indexes(&request).await;
    let (mut replies, mut last) = (Vec::new(), no_node());
    for reply in join_all(survey.proposers().into_iter().map(ask)).await {
        match reply {
            Ok(reply) => replies.push(reply),
            Err(error) => last = error,
        }
    }
    if replies.is_empty() {
        return Err(last);
    }
    let mut all: Vec<IndexInfo> = replies.iter().flatten().map(|(_, index)| index.clone()).collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    let slowest = |copies: &[IndexInfo]| {
        // A node that does not know the index yet has built nothing.
        let is_known = copies.len() == replies.len() && copies.iter().all(|copy| copy.fields == copies[0].fields);
        let progress = copies.iter().map(|copy| copy.progress).fold(f64::from(is_known), f64::min);
        IndexInfo { progress, is_ready: is_known && copies.iter().all(|copy| copy.is_ready), ..copies[0].clone() }
    };
    Ok(all.chunk_by(|one, other| one.name == other.name).map(slowest).collect())
}

async fn await_builds(client: &Client, wanted: &[IndexSpec]) -> Result<(), Error> {
    let survey = Survey::with_newest_layout(client).await?;
    let (mut pause, mut before, mut progressed) = (POLL_FIRST, 0.0, Instant::now());
    loop {
        let known = retrying(client, async || list(client, &survey).await).await?;
        let is_ready = |spec: &&IndexSpec| known.iter().any(|index| index.name == spec.name && index.is_ready);
        let Some(IndexSpec { name, .. }) = wanted.iter().find(|spec| !is_ready(spec)) else { return Ok(()) };
        // A build that keeps failing starts again, so only a new maximum counts.
        let progress: f64 = known.iter().map(|index| index.progress).sum();
        if progress > before {
            (before, progressed) = (progress, Instant::now());
        } else if progressed.elapsed() > timeout(client).max(STALL_MIN) {
            return Err(Error::index_building(format!(
                "the build of index {name} makes no progress. A node may be short of space or have damaged records, or the \
                 bucket may be far over a quota; see `quorate status`"
            )));
        }
        sleep(pause).await;
        pause = (pause * 2).min(POLL_MAX);
    }
}
