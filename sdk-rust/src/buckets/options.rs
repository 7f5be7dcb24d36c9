//! Reads and changes the storage options of buckets: quota, eviction and compression. Nodes store these with the
//! resource limits, not in the cluster layout, so any node can accept a change and propagate it.

use futures_util::future::join_all;
use schema::bucket_options::{ChangeMode, Compression, OptionChange, Options, OptionsReply, OptionsRequest, WhenFull};

use super::{NODE_TIMEOUT_MIN, Survey, properties::no_node, retrying, timeout};
use crate::{Client, Error, node::Node};

/// Fetches one node's copy of the options of all buckets that the caller may read.
pub async fn options_at(node: &Node) -> Result<OptionsReply, Error> {
    node.bucket_options(&OptionsRequest::List { with_sizes: false }).await
}

/// Fetches the options of all buckets that the caller may read. Sizes are totals over the nodes that respond.
pub async fn list_options(client: &Client, with_sizes: bool) -> Result<OptionsReply, Error> {
    let (survey, request) = (Survey::with_newest_layout(client).await?, OptionsRequest::List { with_sizes });
    let ask = async |node| client.node(node).timeout(timeout(client)).bucket_options(&request).await;
    let (mut replies, mut last) = (Vec::new(), no_node());
    for reply in join_all(survey.proposers().into_iter().map(ask)).await {
        match reply {
            Ok(reply) => replies.push(reply),
            Err(error) => last = error,
        }
    }
    let mut listed = replies.first().cloned().ok_or(last)?;
    for (name, options) in &mut listed {
        let sizes = replies.iter().filter_map(|reply| reply.get(name)?.sizes);
        options.sizes = sizes.reduce(|sum, (plain, stored)| (sum.0 + plain, sum.1 + stored));
    }
    Ok(listed)
}

/// A dry run of [`set_options`]: fails as that would, but changes nothing. Call it before setting a bucket's properties
/// and then its options. That order ensures that eviction is never enabled on another user's bucket.
pub async fn check_options(client: &Client, name: &str, change: OptionChange) -> Result<(), Error> {
    if change.is_empty() {
        return Ok(());
    }
    let survey = Survey::with_newest_layout(client).await?;
    ask_in_turn(client, &survey, name, change, ChangeMode::Check).await.map(drop)
}

/// Sets options on all nodes that respond, and returns those that are then in effect.
pub async fn set_options(client: &Client, name: &str, change: OptionChange) -> Result<Options, Error> {
    set_on(client, &Survey::with_newest_layout(client).await?, name, change).await
}

/// Parses the retention time of a change feed, such as `1d`, into milliseconds. `off` is 0.
pub fn parse_retention(text: &str) -> Result<u64, String> {
    match text {
        "off" => Ok(0),
        _ => wire::parse_seconds(text).map(|seconds| (seconds * 1e3).ceil() as u64).map_err(|why| why + ", or off"),
    }
}

/// Restores the default options, except for a quota set by an operator and for the change feed, whose consumers need to
/// see the deletes.
pub(super) async fn reset(client: &Client, name: &str) -> Result<(), Error> {
    let defaults = OptionChange::new(Some(0), Some(WhenFull::Reject), Some(Compression::None));
    let survey = Survey::with_newest_layout(client).await?;
    ask_in_turn(client, &survey, name, defaults, ChangeMode::RecordDrop).await?;
    set_on(client, &survey, name, defaults).await.map(drop)
}

pub(super) async fn set_on(
    client: &Client,
    survey: &Survey,
    name: &str,
    change: OptionChange,
) -> Result<Options, Error> {
    let reaches_all = survey.silent.is_empty() && !client.shared().layout_and_rules().1.is_linked;
    let mode = if reaches_all { ChangeMode::Apply } else { ChangeMode::Override };
    let before = match survey.silent.is_empty() {
        true => None,
        false => Some(ask_in_turn(client, survey, name, change, ChangeMode::Check).await?),
    };
    let options = ask_in_turn(client, survey, name, change, mode).await?;
    // A node that missed the survey may only be slow, and must have the change before the caller relies on it. One that
    // hangs delays only the call that makes the change, not every start of an application.
    let has_changed = before.is_some_and(|before| before != options);
    let nodes = survey.proposers().into_iter().chain(survey.silent.iter().copied().filter(|_| has_changed));
    // Most nodes have received the change by now, and do nothing. One that fails here gets it from the others.
    let request = OptionsRequest::Change { bucket: name.to_owned(), change, mode: ChangeMode::Apply };
    let tell = async |node| client.node(node).timeout(timeout(client)).bucket_options(&request).await;
    for error in join_all(nodes.map(tell)).await.into_iter().filter_map(Result::err) {
        tracing::warn!(bucket = name, "a node has not confirmed the bucket's options: {}", error.message());
    }
    if change.max_bytes.is_some_and(|wanted| (1..wanted).contains(&options.max_bytes)) {
        tracing::warn!(bucket = name, "an operator's quota of {} bytes applies, not max_bytes", options.max_bytes);
    }
    Ok(options)
}

/// Tries the nodes in turn until one accepts the change or rejects it permanently. The request is idempotent.
async fn ask_in_turn(
    client: &Client,
    survey: &Survey,
    name: &str,
    change: OptionChange,
    mode: ChangeMode,
) -> Result<Options, Error> {
    let (request, mut is_in_doubt) = (OptionsRequest::Change { bucket: name.to_owned(), change, mode }, false);
    let round = async || {
        let mut last = no_node();
        for node in survey.proposers() {
            match client.node(node).timeout(timeout(client).max(NODE_TIMEOUT_MIN)).bucket_options(&request).await {
                Ok(mut reply) => return Ok(Ok(reply.remove(name).unwrap_or_default())),
                Err(error) if error.code() == "unsupported" || !error.retryable() => return Ok(Err(error)),
                Err(error) => last = error,
            }
            is_in_doubt |= mode != ChangeMode::Check && matches!(last.code(), "timeout" | "connection_lost");
        }
        Err(last)
    };
    let answer = retrying(client, round).await.flatten();
    answer.map_err(|error| error.with_doubt(is_in_doubt).in_context(&format!("cannot set the options of {name}")))
}
