//! Helpers shared by the bulk commands, which process whole files of records: their arguments, a value's remaining TTL,
//! retries, and the command line that resumes an interrupted run.

use std::{
    cell::LazyCell,
    env, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use clap::Args;
use dynamo::hlc;
use import::{Record, Value};

use super::{
    pipeline::{NotDone, StopSignal, interrupted},
    source::Files,
};
use crate::{
    arguments::{self, Cluster},
    client::{self, Error, clock_now},
    encoding::in_shell,
    exit::{CommandError, Exit},
    output::{self, Output},
    output_file,
};

/// Arguments of commands on many records.
#[derive(Debug, Args)]
pub(super) struct Bulk {
    /// Maximum number of records in flight.
    #[arg(long, value_name = "COUNT", default_value = "1024", value_parser = clap::value_parser!(u16).range(1..=16384))]
    pub(super) in_flight: u16,

    /// How long to keep retrying while too few nodes respond, or Redis is unavailable.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = arguments::duration)]
    pub(super) wait_timeout: Duration,

    /// Write the line number and reason for each refused record to this file, as JSON lines.
    #[arg(long, value_name = "FILE")]
    pub(super) rejects: Option<PathBuf>,

    /// Exit with 0 even if the input is known to lack records, such as an unfinished dump or export or a stale Redis
    /// replica, or if rows replace different ones with the same key.
    #[arg(long)]
    pub(super) allow_incomplete: bool,
}

impl Bulk {
    /// Fails if standard output, `--rejects` or one of the other `outputs` would overwrite an input.
    pub(super) fn check_outputs(
        &self,
        mut outputs: Vec<(&str, PathBuf)>,
        files: &Files,
        cluster: &Cluster,
    ) -> Result<(), CommandError> {
        outputs.insert(0, ("standard output", "-".into()));
        outputs.extend(self.rejects.iter().flat_map(|path| output_file::files_of("--rejects", path)));
        let credentials = credential_files(cluster);
        let inputs: Vec<&Path> = files.paths().chain(credentials.iter().map(PathBuf::as_path)).collect();
        output_file::check_distinct(&outputs, &inputs)
    }
}

/// The files that a command reads in order to connect.
pub(super) fn credential_files(cluster: &Cluster) -> Vec<PathBuf> {
    let (identity, url) = (&cluster.identity, cluster.url());
    let options = [&identity.tls_ca, &identity.tls_certificate, &identity.tls_key, &identity.token_file];
    let variables = ["QUORATE_CLUSTER_SECRET_FILE", "QUORATE_CONFIG"].map(client::variable);
    let secrets = variables.into_iter().chain([identity.secret_file.clone()]).flatten().map(PathBuf::from);
    let in_url = [&url.tls_ca, &url.tls_certificate, &url.tls_key];
    options.into_iter().chain(in_url).flatten().cloned().chain(secrets).collect()
}

/// Builds a value for a record in a file. `expires` is its expiry as a hybrid logical clock, or 0 for none.
pub(super) fn value(bytes: Bytes, expires: u64) -> Value {
    Value { bytes, expires_unix_ms: (expires > 0).then(|| hlc::wall_ms_of(expires)) }
}

/// The values of a record that have not expired, each with its remaining time to live.
pub(super) fn unexpired_values(record: &Record) -> Vec<(&Value, Option<Duration>)> {
    let now = LazyCell::new(|| hlc::wall_ms_of(clock_now()));
    let rest = |value: &Value| match value.expires_unix_ms {
        Some(expires) => {
            expires.checked_sub(*now).filter(|rest| *rest > 0).map(|rest| Some(Duration::from_millis(rest)))
        }
        None => Some(None),
    };
    record.values.iter().filter_map(|value| Some((value, rest(value)?))).collect()
}

/// Prints a command's summary, and returns its exit code, which a closed pipe must not turn into success.
pub(super) fn summarize(
    format: Output,
    json: &serde_json::Value,
    text: &str,
    problems: u64,
) -> Result<Exit, CommandError> {
    let printed = if format == Output::Json { output::print_json(json) } else { output::print_line(text) };
    match printed {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(if problems == 0 { Exit::Done } else { Exit::Different }),
    }
}

/// This command line with `--resume`, without the files that are done.
pub(super) fn resume_command(done: &[PathBuf]) -> String {
    let arguments: Vec<String> = env::args_os()
        .skip(1)
        .filter(|argument| !done.iter().any(|path| path == argument))
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    let resume = if arguments.iter().any(|argument| argument == "--resume") { "" } else { " --resume" };
    let quoted: Vec<String> = arguments.iter().map(|argument| in_shell(argument)).collect();
    format!("quorate {}{resume}", quoted.join(" "))
}

/// The first pause; doubled after each retry.
const PAUSE_FIRST: Duration = Duration::from_millis(50);

/// The longest pause: soon after a node is back, the load continues.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Until when an operation is retried, and the pause before the next retry: a load of an hour must survive the restart of
/// a node. The client retries within the timeout of one operation; these retries begin when that was not enough, and go on
/// until the operator's --wait-timeout is over.
#[derive(Debug)]
pub(super) struct RetryPolicy {
    until: Instant,
    pause: Duration,
}

impl RetryPolicy {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { until: Instant::now() + timeout, pause: PAUSE_FIRST }
    }

    /// After an error: waits and returns `Ok` for a retry, or returns the outcome of the record.
    pub(super) async fn retry_after(&mut self, error: Error, stop: &StopSignal) -> Result<(), NotDone> {
        if !error.retryable() {
            return Err(NotDone::Refused(error.to_string()));
        }
        if Instant::now() + self.pause >= self.until {
            return Err(NotDone::Stop(error.into()));
        }
        let pause = self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        if stop.sleep(pause).await { Ok(()) } else { Err(NotDone::Stop(interrupted())) }
    }
}

#[cfg(test)]
mod tests {
    use dynamo::hlc;
    use import::{Record, Value};

    use super::unexpired_values;
    use crate::client::clock_now;

    #[test]
    fn values_whose_time_is_over_are_left_out() {
        let now = hlc::wall_ms_of(clock_now());
        let value = |expires_unix_ms| Value { bytes: "v".into(), expires_unix_ms };
        let values = vec![value(None), value(Some(now - 1)), value(Some(now + 60_000))];
        let record = Record { bucket: None, group: None, key: "k".into(), values, is_readable: false };
        let rests: Vec<_> = unexpired_values(&record).into_iter().map(|(_, rest)| rest).collect();
        assert_eq!((rests.len(), rests[0]), (2, None));
        assert!((50_000..=60_000).contains(&rests[1].unwrap().as_millis()));
    }
}
