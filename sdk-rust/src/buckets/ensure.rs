//! Creates a bucket unless it already exists. Many clients may race to create it, so success is judged by the bucket's
//! properties in the cluster layout afterward, not by the outcome of this client's own attempt.

use std::time::{Duration, Instant};

use dynamo::{
    layout::{BucketProperties, ConflictRule, Layout, Level},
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

/// How long responding nodes may take to apply a layout that another client has committed. Slower nodes reject this
/// client's writes to a strong bucket, which are then retried elsewhere.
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
    let mut survey = retrying(client, async || {
        let survey = Survey::with_newest_layout(client).await?;
        if wanted.is_met(&client.cached_ring(), name)? {
            return Ok(survey);
        }
        let created = create(client, &survey, name, &properties).await;
        let survey = Survey::with_newest_layout(client).await?;
        match (wanted.is_met(&client.cached_ring(), name)?, created) {
            (true, Err(error)) if error.maybe_applied() => tracing::warn!(bucket = name, "{}", error.message()),
            (true, _) => {}
            (false, Err(error)) => return Err(error),
            (false, Ok(())) => {
                return Err(Error::unavailable(format!("bucket {name} was dropped concurrently; try again")));
            }
        }
        Ok(survey)
    })
    .await?;
    let (epoch, began) = (client.cached_ring().epoch, Instant::now());
    while !survey.all_have(epoch) && began.elapsed() < ROLLOUT_WAIT {
        sleep(ROLLOUT_POLL_INTERVAL).await;
        survey = Survey::with_newest_layout(client).await?;
    }
    if !wanted.options.is_empty() {
        set_on(client, &survey, name, wanted.options).await?;
    }
    Ok(())
}

async fn create(client: &Client, survey: &Survey, name: &str, properties: &BucketProperties) -> Result<(), Error> {
    let partition_scan = PartitionScan::new(client, Required::Majority).avoiding(&survey.silent);
    if count_on(&partition_scan, Some(name), None, |_, _| ()).await?.keys() > 0 {
        return Err(conflict(name, "already has keys, which were written with the default properties"));
    }
    let change =
        SetBucket { bucket: name.to_owned(), properties: properties.clone(), before: BucketProperties::default() };
    propose(client, survey, &change, Keys::Kept).await.map(drop)
}

impl Wanted {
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
