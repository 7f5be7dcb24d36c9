//! Creates a bucket unless it already exists. Many clients may race to create it, so success is judged by the bucket's
//! properties in the cluster layout afterward, not by the outcome of this client's own attempt. A strong bucket must
//! also be confirmed by every member, because one that has missed the change accepts writes that are then lost.

use std::time::{Duration, Instant};

use dynamo::{
    layout::{BucketProperties, ConflictRule, Layout, Level},
    operation::Consistency,
    range_read::Required,
};
use schema::convert::SetBucket;
use tokio::time::sleep;

use super::{
    OptionChange, Survey, check_name, effective, level_name,
    options::{check_options, set_on},
    partition_scan::PartitionScan,
    properties::{Keys, propose},
    retrying, rule_name,
    usage::count_on,
};
use crate::{Client, Error};

/// How long responding nodes may take to apply a layout that another client has committed.
const ROLLOUT_WAIT: Duration = Duration::from_secs(1);

const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The bucket properties and options that the caller has requested.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) conflict_rule: Option<ConflictRule>,
    pub(crate) level: Option<Level>,
    pub(crate) options: OptionChange,
}

pub(crate) async fn ensure(client: &Client, name: &str, wanted: Wanted) -> Result<(), Error> {
    check_name(name)?;
    let properties = wanted.for_new_bucket()?;
    check_options(client, name, wanted.options).await?;
    // Nodes up to release 0.4.0 do not report unconfirmed buckets, so this call remembers its own attempt.
    let mut is_in_doubt = false;
    let survey = retrying(client, async || {
        let survey = Survey::with_newest_layout(client).await?;
        if wanted.is_met(&client.cached_ring(), name)? {
            return confirm(client, survey, name, is_in_doubt).await;
        }
        let created = create(client, &survey, name, &properties).await;
        let survey = Survey::with_newest_layout(client).await?;
        match (wanted.is_met(&client.cached_ring(), name)?, created) {
            (true, Ok(())) => await_rollout(client, survey).await,
            (true, Err(error)) => {
                is_in_doubt = error.maybe_applied();
                confirm(client, survey, name, is_in_doubt).await
            }
            (false, Err(error)) => Err(error),
            (false, Ok(())) => Err(Error::unavailable(format!("bucket {name} was dropped concurrently; try again"))),
        }
    })
    .await?;
    if !wanted.options.is_empty() {
        set_on(client, &survey, name, wanted.options).await?;
    }
    Ok(())
}

async fn create(client: &Client, survey: &Survey, name: &str, properties: &BucketProperties) -> Result<(), Error> {
    let partition_scan = PartitionScan::new(client, Required::Majority).avoiding(&survey.silent);
    if count_on(&partition_scan, Some(name), |_, _| ()).await?.keys() > 0 {
        return Err(conflict(name, "already has keys, which were written with the default properties"));
    }
    let change =
        SetBucket { bucket: name.to_owned(), properties: properties.clone(), before: BucketProperties::default() };
    propose(client, survey, &change, Keys::Kept).await.map(drop)
}

/// Fails if the bucket is strong and a member may have missed that. Once all have confirmed it, any of them may be down.
async fn confirm(client: &Client, survey: Survey, name: &str, is_in_doubt: bool) -> Result<Survey, Error> {
    // A status from before the change would not mention it.
    let survey = await_rollout(client, survey).await?;
    let layout = client.cached_ring();
    if !layout.is_strong(name) || !is_in_doubt && !survey.is_unconfirmed(name) {
        return Ok(survey);
    }
    // Repeating the change makes a node ask the members again, and record their confirmation.
    let same = SetBucket { bucket: name.to_owned(), properties: layout.bucket(name), before: layout.bucket(name) };
    let cause = match propose(client, &survey, &same, Keys::Kept).await {
        Ok(_) => return Ok(survey),
        // Only an owner of the bucket may do that.
        Err(error) if error.code() == "forbidden" && survey.confirms(layout.epoch) => return Ok(survey),
        Err(error) if error.code() == "forbidden" => {
            "a node that may have missed the change does not confirm it. Start that node, or remove it from the ring"
                .into()
        }
        Err(error) => error.message().to_owned(),
    };
    Err(Error::unavailable(format!("bucket {name} is not ready: {cause}")).with_doubt(true))
}

/// Repeats a survey for a moment, until the responding nodes have the client's layout.
async fn await_rollout(client: &Client, mut survey: Survey) -> Result<Survey, Error> {
    let (epoch, began) = (client.cached_ring().epoch, Instant::now());
    while !survey.all_have(epoch) && began.elapsed() < ROLLOUT_WAIT {
        sleep(ROLLOUT_POLL_INTERVAL).await;
        survey = Survey::with_newest_layout(client).await?;
    }
    Ok(survey)
}

impl Wanted {
    /// Refuses the levels that only a client can have. The bucket would get `quorum`, and so would all other handles.
    pub(crate) fn check_level(level: Consistency) -> Result<(), Error> {
        let name = match (level.is_each_quorum(), level.is_atomic()) {
            (true, _) => "each_quorum",
            (false, true) => "atomic",
            (false, false) => return Ok(()),
        };
        Err(Error::invalid(format!(
            "{name} can't be a bucket's level; nothing was sent. Give the bucket the level quorum, and set {name} in the \
             URL or the options of every client"
        )))
    }

    fn for_new_bucket(self) -> Result<BucketProperties, Error> {
        let conflict_rule = self.conflict_rule.unwrap_or_default();
        let level = match (conflict_rule, self.level) {
            (ConflictRule::Strong, None | Some(Level::Quorum)) => Level::default(),
            (ConflictRule::Strong, Some(_)) => {
                return Err(Error::invalid(
                    "a strong bucket always uses a majority, so it takes no other level; nothing was sent",
                ));
            }
            (_, level) => level.unwrap_or_default(),
        };
        Ok(BucketProperties { conflict_rule, level, ..BucketProperties::default() })
    }

    /// False if the bucket would have to be created. Fails if it exists with other properties.
    fn is_met(self, layout: &Layout, name: &str) -> Result<bool, Error> {
        let BucketProperties { conflict_rule, level, .. } = effective(layout, name);
        let difference = match self {
            Self { conflict_rule: Some(wanted), .. } if wanted != conflict_rule => {
                format!("has the conflict rule {}, not {}", rule_name(conflict_rule), rule_name(wanted))
            }
            Self { level: Some(wanted), .. } if wanted != level => {
                format!("has the level {}, not {}", level_name(level), level_name(wanted))
            }
            Self { .. } => return Ok(true),
        };
        if layout.buckets.contains_key(name) { Err(conflict(name, &difference)) } else { Ok(false) }
    }
}

fn conflict(name: &str, difference: &str) -> Error {
    Error::conflict(format!(
        "bucket {name} {difference}; nothing was changed. Use another bucket, or change this one with `quorate bucket set`"
    ))
}
