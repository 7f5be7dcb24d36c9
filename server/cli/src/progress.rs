//! Shows the progress of a long command on standard error: on a terminal as a bar with the rate and remaining time, and
//! otherwise as a plain line every few seconds.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::output;

/// How often the bar is redrawn: often enough to appear smooth, at negligible CPU cost.
const DRAWS_PER_SECOND: u8 = 8;

/// How often a plain line is written: a log of an hour's load stays readable.
const LINE_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct Progress {
    doing: &'static str,
    unit: Unit,
    total: Option<u64>,
    last_line: Instant,
    /// The progress bar. It is drawn only on a terminal, but always provides the estimate of the remaining time.
    bar: ProgressBar,
}

/// The unit in which progress is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Partitions,
    /// Parts of a total that means nothing to users, so only a percentage is shown.
    Share,
}

impl Progress {
    /// Creates a progress display labeled `doing` (such as "loading"), which runs from `skipped` to `total`, if known.
    pub fn new(doing: &'static str, unit: Unit, total: Option<u64>, skipped: u64) -> Self {
        Self { doing, unit, total, last_line: Instant::now(), bar: bar(doing, unit, total, skipped) }
    }

    /// Shows the position reached, and how many records that was in this run.
    pub fn show(&mut self, position: u64, records: u64) {
        self.bar.set_position(position);
        if !self.bar.is_hidden() {
            self.bar.set_message(records_and_rate(records, self.elapsed()));
        } else if self.last_line.elapsed() >= LINE_EVERY {
            self.last_line = Instant::now();
            let records = records_and_rate(records, self.elapsed());
            eprintln!("{}", self.line(position, &records, self.bar.eta()));
        }
    }

    /// Removes the bar, so that the next output does not follow it.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }

    pub fn elapsed(&self) -> Duration {
        self.bar.elapsed()
    }

    /// A plain line; `remaining` is zero while it is unknown.
    fn line(&self, position: u64, records: &str, remaining: Duration) -> String {
        let mut text = format!("{}: {}", self.doing, self.unit.show(position));
        if let Some(total) = self.total {
            let percent = if total == 0 { 100.0 } else { position as f64 * 100.0 / total as f64 };
            text.push_str(&match self.unit {
                Unit::Share => format!("{percent:.0} %"),
                unit => format!(" of {} ({percent:.0} %)", unit.show(total)),
            });
        }
        text.push_str(&format!(", {records}"));
        if !remaining.is_zero() {
            text.push_str(&format!(", {} left", output::duration(remaining.as_secs_f64().ceil() as u64)));
        }
        text
    }
}

/// "5,000 records, 2,500/s".
fn records_and_rate(records: u64, elapsed: Duration) -> String {
    let rate = records as f64 / elapsed.as_secs_f64().max(0.001);
    format!("{} records, {}/s", output::grouped(records), output::grouped(rate as u64))
}

impl Unit {
    fn show(self, position: u64) -> String {
        match self {
            Self::Bytes => output::bytes(position),
            Self::Share => String::new(),
            Self::Partitions => format!("{} partitions", output::grouped(position)),
        }
    }
}

fn bar(doing: &'static str, unit: Unit, total: Option<u64>, skipped: u64) -> ProgressBar {
    let target = ProgressDrawTarget::stderr_with_hz(DRAWS_PER_SECOND);
    let bar = ProgressBar::with_draw_target(total, target).with_prefix(doing).with_message("0 records");
    let amount = match unit {
        Unit::Bytes => "{binary_bytes} of {binary_total_bytes}",
        Unit::Share => "{elapsed}",
        Unit::Partitions => "{human_pos} of {human_len} partitions",
    };
    let template = match total {
        Some(_) => format!("{{prefix}} {{bar:30}} {{percent:>3}} %  {amount}, {{msg}}, {{eta}} left"),
        None => format!("{{prefix}} {{spinner}} {}, {{msg}}", amount.split(" of ").next().unwrap_or_default()),
    };
    let style = ProgressStyle::with_template(&template).unwrap_or_else(|_| ProgressStyle::default_bar());
    bar.set_style(style.progress_chars("━╸ "));
    // What was done before this run says nothing about the remaining time.
    bar.set_position(skipped);
    bar.reset_eta();
    bar
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Progress, Unit, records_and_rate};

    #[test]
    fn a_plain_line_says_how_far_how_fast_and_how_long() {
        let progress = Progress::new("loading", Unit::Bytes, Some(4 << 20), 0);
        let records = records_and_rate(5_000, Duration::from_secs(2));
        let line = progress.line(1 << 20, &records, Duration::from_secs(6));
        assert_eq!(line, "loading: 1.0 MiB of 4.0 MiB (25 %), 5,000 records, 2,500/s, 6s left");
    }
}
