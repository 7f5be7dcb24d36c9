//! `quorate kv verify`: reads every record of a file or of Redis back from the cluster, and compares it.

use std::{cell::Cell, time::Duration};

use clap::Args;
use daemon::signals::TerminationSignals;
use dynamo::{
    crdt::Kind,
    hlc,
    operation::{Consistency, Sibling},
};
use import::{Position, Record, Value, readable};
use serde_json::json;

use super::{
    bulk::{Bulk, RetryPolicy, summarize, unexpired_values},
    completeness,
    live::{Checkpoint, Live},
    pipeline::{self, Counts, NotDone, RecordHandler, Rejects, Saver, StopSignal},
    source::Files,
    sweep::{Action, Sweep},
};
use crate::{
    arguments::{Cluster, Replicas},
    client::{self, ClusterConnection, Key, Lookup},
    encoding::{cell, key_cell, value_cell},
    exit::{CommandError, Exit},
    output,
};

/// The tolerance when expiry times are compared. Redis before 7.0 reports only the remaining time, so each read of an
/// expiry time is off by a batch's round trip.
const EXPIRY_TOLERANCE_MS: u64 = 2_000;

/// Compare files of records, or a running Redis, with the cluster's data, byte for byte.
#[derive(Debug, Args)]
#[command(
    after_help = "Each record must match the values that the cluster returns for its key at the given level, and a \
        value that expires in the file must also expire in the cluster. If a key appears more than once, each of its \
        records is compared. A \"counter\", \"set\" or \"map\" is compared by its content. \
        Files are read the same way as by `kv load`, with the same options.

With a redis:// URL, expiry times must match too, and keys that only the bucket has count as differences.

Examples:
  quorate kv verify index.jsonl
  quorate kv verify index.jsonl --level all
  quorate kv verify index.jsonl -r 2"
)]
pub struct Verify {
    #[command(flatten)]
    files: Files,

    #[command(flatten)]
    bulk: Bulk,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

impl Verify {
    pub(super) async fn run(self) -> Result<Exit, CommandError> {
        self.bulk.check_outputs(Vec::new(), &self.files, &self.cluster)?;
        let mut live = self.files.open(self.bulk.wait_timeout)?;
        let mut rejects = Rejects::open(self.bulk.rejects.as_deref(), false)?;
        let connection = client::connect(&self.cluster).await?;
        let work = Reader {
            connection: &connection,
            consistency: self.replicas.consistency(),
            wait_timeout: self.bulk.wait_timeout,
            differences: Cell::default(),
            compares_expiry: live.is_some(),
        };
        let (mut counts, mut end) = (Counts::default(), Ok(()));
        let (mut endings, checks) = (TerminationSignals::listen()?, self.files.checks(None));
        if let Some(live) = &mut live {
            let mut sweep = Sweep { live, connection: &connection, consistency: work.consistency, bulk: &self.bulk };
            endings.unless(sweep.run(Action::Report(&mut rejects))).await.ok_or_else(pipeline::interrupted)??;
            let start = (Checkpoint::default(), None);
            (end, counts) = live.run("verifying", &work, self.bulk.in_flight, start, &mut rejects, &mut endings).await;
        }
        for path in self.files.files.iter().filter(|_| live.is_none()) {
            rejects.of = (self.files.files.len() > 1).then(|| path.display().to_string());
            let Some(source) = endings.unless(self.files.source(path, Position::default(), &checks)).await else {
                end = Err(pipeline::interrupted());
                break;
            };
            let (source, in_flight, start) = (source?, self.bulk.in_flight, Position::default());
            let saver = Saver { rejects: &mut rejects, state: &mut |_, _| Ok(()) };
            let (ended, more) = pipeline::run("verifying", &source, &work, in_flight, start, saver, &mut endings).await;
            counts += more;
            end = ended;
            if end.is_err() {
                break;
            }
        }
        let saved = rejects.conclude(end.is_ok());
        connection.close().await;
        let gaps = match &live {
            _ if end.is_err() => Vec::new(),
            Some(live) => live.gaps.clone(),
            None => checks.gaps(),
        };
        let end = end.and(saved).and(completeness::check(&gaps, self.bulk.allow_incomplete));
        self.conclude(end, counts, work.differences.get(), &gaps, live.as_ref())
    }

    fn conclude(
        &self,
        end: Result<(), CommandError>,
        counts: Counts,
        differences: Differences,
        gaps: &[String],
        live: Option<&Live>,
    ) -> Result<Exit, CommandError> {
        let seconds = counts.took.as_secs_f64().max(1e-9);
        let Differences { missing, siblings, different } = differences;
        let unreadable = counts.refused - missing - siblings - different;
        let mut text = format!(
            "{} records ({}) of {} match; checked in {:.1} s: {} records/s, {}/s",
            output::grouped(counts.done),
            output::bytes(counts.bytes),
            self.files.describe(live),
            seconds,
            output::grouped(((counts.done + counts.refused) as f64 / seconds) as u64),
            output::bytes((counts.bytes as f64 / seconds) as u64),
        );
        if counts.refused > 0 {
            text.push_str(&format!(
                "\n{missing} missing, {different} different, {siblings} with different siblings, {unreadable} not compared"
            ));
        }
        let mut json = json!({
            "equal": counts.done,
            "missing": missing,
            "different": different,
            "siblings": siblings,
            "not_compared": unreadable,
            "expired": counts.expired,
            "bytes": counts.bytes,
            "seconds": seconds,
            "records_per_second": (counts.done + counts.refused) as f64 / seconds,
            "complete": end.is_ok() && gaps.is_empty(),
            "warnings": gaps,
        });
        if let Some(live) = live {
            live.summarize(&mut json, &mut text);
        }
        end.and(summarize(self.cluster.output, &json, &text, counts.refused + live.map_or(0, |live| live.extra)))
    }
}

#[derive(Clone, Copy, Default)]
struct Differences {
    missing: u64,
    siblings: u64,
    different: u64,
}

struct Reader<'a> {
    connection: &'a ClusterConnection,
    consistency: Consistency,
    wait_timeout: Duration,
    differences: Cell<Differences>,
    /// Whether the input knows every expiry time.
    compares_expiry: bool,
}

impl RecordHandler for Reader<'_> {
    async fn handle(&self, record: Record, stop: &StopSignal) -> Result<(), NotDone> {
        let (bucket, key) = record.stored_names();
        let key = Key { bucket: &bucket, key: &key };
        let mut retries = RetryPolicy::new(self.wait_timeout);
        loop {
            let consistency = self.consistency.in_bucket(bucket.as_bytes(), &self.connection.layout());
            match self.connection.get(key, consistency).await {
                Ok(read) => return self.compare(&record, &read),
                Err(error) => retries.retry_after(error, stop).await?,
            }
        }
    }
}

impl Reader<'_> {
    fn compare(&self, record: &Record, read: &Lookup) -> Result<(), NotDone> {
        let key = || key_cell(record.address().name());
        let mut differences = self.differences.get();
        // Siblings with the same bytes are one value, which lives as long as the last of them.
        let mut expected: Vec<&Value> = unexpired_values(record).into_iter().map(|(value, _)| value).collect();
        expected.sort_by(|one, other| {
            let order = |value: &Value| value.expires_unix_ms.is_some();
            one.bytes.cmp(&other.bytes).then(order(one).cmp(&order(other)))
        });
        expected.dedup_by(|duplicate, first| duplicate.bytes == first.bytes);
        let found = match read {
            Lookup::Absent(_) if expected.is_empty() => return Err(NotDone::Expired),
            Lookup::Absent(_) => {
                self.differences.set(Differences { missing: differences.missing + 1, ..differences });
                return Err(NotDone::Refused(format!("{}: the key has no value", key())));
            }
            Lookup::Found(found) => found.siblings(),
        };
        // A state that was loaded over another one has different bytes, even if the file has them in full.
        let content = expected.first().and_then(|value| readable::decode(&value.bytes));
        let difference = match (content, &expected[..], found) {
            (Some(content), [expected], [found]) => content_difference(&content, expected, found),
            _ => difference(&expected, found),
        };
        let expiry = || expiry_difference(expected.first()?, found.first()?).filter(|_| self.compares_expiry);
        match difference.or_else(expiry) {
            None => Ok(()),
            Some(reason) => {
                match found.len() == expected.len() {
                    true => differences.different += 1,
                    false => differences.siblings += 1,
                }
                self.differences.set(differences);
                Err(NotDone::Refused(format!("{}: {reason}", key())))
            }
        }
    }
}

fn expiry_difference(expected: &Value, found: &Sibling) -> Option<String> {
    let (expected, found) = (expected.expires_unix_ms.map_or(0, hlc::clock_of), found.expires);
    let apart_ms = hlc::wall_ms_of(expected.abs_diff(found));
    (apart_ms > EXPIRY_TOLERANCE_MS).then(|| "the value matches, but its expiry time does not".to_owned())
}

/// How a value differs from a readable counter, set or map, which is compared by its content.
fn content_difference((kind, content): &(Kind, String), expected: &Value, found: &Sibling) -> Option<String> {
    match readable::decode(&found.value) {
        Some((its_kind, its_content)) if (its_kind, &its_content) == (*kind, content) => {
            difference(&[&Value { bytes: found.value.clone(), ..*expected }], std::slice::from_ref(found))
        }
        _ => Some(format!(
            "the value is `{}`, not `{}`",
            value_cell(&found.value),
            cell(format!("{kind} {content}").as_bytes())
        )),
    }
}

/// How the values differ, if they do; the order of siblings means nothing.
fn difference(expected: &[&Value], found: &[Sibling]) -> Option<String> {
    if expected.len() != found.len() {
        return Some(format!("the key has {} values, not {}", found.len(), expected.len()));
    }
    let mut expected: Vec<_> = expected.iter().map(|value| (&value.bytes, value.expires_unix_ms.is_some())).collect();
    let mut found: Vec<_> = found.iter().map(|sibling| (&sibling.value, sibling.expires != 0)).collect();
    expected.sort_unstable();
    found.sort_unstable();
    if let Some((expected, found)) = expected.iter().zip(&found).find(|(expected, found)| expected.0 != found.0) {
        let (expected, found) = (expected.0, found.0);
        let at = expected.iter().zip(found.iter()).take_while(|(expected, found)| expected == found).count();
        return Some(format!(
            "the value has {} bytes and differs from byte {at} on (expected {} bytes)",
            found.len(),
            expected.len()
        ));
    }
    // A file may lack expiry times, so a value may expire that does not in the file. The time itself is not compared: a
    // load counts the rest of it anew.
    let is_kept = expected.iter().zip(&found).any(|(expected, found)| expected.1 && !found.1);
    is_kept.then(|| "the value matches, but it expires in the input and never expires in the cluster".to_owned())
}

#[cfg(test)]
mod tests {
    use dynamo::operation::Sibling;
    use import::Value;

    use super::difference;

    fn between(expected: &[(&'static str, bool)], found: &[(&'static str, bool)]) -> Option<String> {
        let value = |(text, expires): &(&'static str, bool)| Value {
            bytes: (*text).into(),
            expires_unix_ms: expires.then_some(1),
        };
        let sibling = |(text, expires): &(&'static str, bool)| Sibling {
            value: (*text).into(),
            value_bytes: text.len() as u32,
            clock: 1,
            hash: 1,
            expires: (*expires).into(),
        };
        let expected: Vec<Value> = expected.iter().map(value).collect();
        let found: Vec<Sibling> = found.iter().map(sibling).collect();
        difference(&expected.iter().collect::<Vec<_>>(), &found)
    }

    #[test]
    fn equal_values_in_any_order_do_not_differ() {
        assert_eq!(between(&[("a", false)], &[("a", false)]), None);
        assert_eq!(between(&[("a", false), ("b", true)], &[("b", true), ("a", false)]), None);
        assert_eq!(between(&[("a", false)], &[("a", true)]), None, "old files say nothing of time");
    }

    #[test]
    fn one_byte_or_one_sibling_more_is_a_difference() {
        assert!(between(&[("abc", false)], &[("abd", false)]).unwrap().contains("from byte 2"));
        assert!(between(&[("abc", false)], &[("ab", false)]).unwrap().contains("2 bytes"));
        assert!(between(&[("a", false)], &[("a", false), ("a", false)]).is_some());
        assert!(between(&[("a", false), ("a", false)], &[("a", false), ("b", false)]).is_some());
        assert!(between(&[("a", true)], &[("a", false)]).unwrap().contains("never expires"));
    }
}
