//! Formats the output of commands: tables for people, JSON for programs.
//!
//! Standard output carries only the result; progress, notes and errors go to standard error. A command produces its
//! result once, as a serializable value, and defines its own table rendering.

use std::{
    fmt::Display,
    io::{self, IsTerminal, Write},
};

use clap::ValueEnum;
use comfy_table::{CellAlignment, ContentArrangement, LineStyle, Table, TableStyle};
use serde::Serialize;

use crate::exit::{CommandError, Exit};

pub use admin::format::{bytes, clock, duration, grouped};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text, which may change between releases.
    #[default]
    Table,
    /// JSON with stable field names.
    Json,
}

pub fn print_json(value: &impl Serialize) -> io::Result<()> {
    let mut out = io::stdout().lock();
    serde_json::to_writer_pretty(&mut out, value)?;
    writeln!(out)?;
    out.flush()
}

pub fn print_line(text: impl Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}

/// Prints formatted text followed by a line end.
macro_rules! say {
    ($($text:tt)*) => { $crate::output::print_line(format_args!($($text)*)) };
}
pub(crate) use say;

/// Formats a rate per second. A low rate keeps one decimal, so that it is not shown as zero.
pub fn rate(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 10.0 { format!("{per_second:.1}") } else { grouped(per_second.round() as u64) }
}

pub fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Asks a person at a terminal. Without one the answer is no, so a script has to pass `--yes`.
pub async fn is_confirmed() -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return false;
    }
    eprint!("Continue? [y/N] ");
    // On a thread that the runtime does not wait for, so that Ctrl-C still ends the command.
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    matches!(answer.await, Ok(Some(Ok(line))) if matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// The error of a command whose question was not answered with yes.
pub fn unconfirmed() -> CommandError {
    CommandError::usage("not confirmed; nothing was changed").next("to proceed, repeat the command with --yes")
}

impl Output {
    /// Prints a successful command's result in this format.
    pub fn print(self, json: &impl Serialize, text: &str) -> Result<Exit, CommandError> {
        self.show(json, || print_line(text))?;
        Ok(Exit::Done)
    }

    /// Prints a result as JSON, or calls `print_table`.
    pub fn show<E: From<io::Error>>(
        self,
        json: &impl Serialize,
        print_table: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Self::Json => Ok(print_json(json)?),
            Self::Table => print_table(),
        }
    }
}

#[derive(Debug)]
pub struct Rows(Table);

impl Rows {
    /// An empty table with these titles, which are separated by bars. `>` before a title aligns its column to the right,
    /// as numbers are.
    pub fn new(titles: &str) -> Self {
        let titles = titles.split(" | ");
        let mut table = Table::new();
        // No frames, so that columns can be copied and cut as plain text. One line below the header is enough.
        table
            .load_style(TableStyle::new().header_separator(LineStyle::none().fill('─').junction('─')))
            .set_content_arrangement(ContentArrangement::Disabled)
            .set_header(titles.clone().map(|title| title.trim_start_matches('>')));
        for (column, title) in table.column_iter_mut().zip(titles) {
            column.set_padding((0, 2));
            if title.starts_with('>') {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        Self(table)
    }

    /// Adds a row; it has as many cells as there are columns.
    pub fn push<const CELLS: usize>(&mut self, cells: [String; CELLS]) {
        debug_assert_eq!(CELLS, self.0.column_count());
        self.0.add_row(cells);
    }

    pub fn print(&self) -> io::Result<()> {
        print_line(self)
    }

    /// Prints it below other output, after an empty line; nothing if it has no rows.
    pub fn print_below(&self) -> io::Result<()> {
        if self.0.is_empty() { Ok(()) } else { say!("\n{self}") }
    }
}

impl Display for Rows {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}", self.0.trim_fmt())
    }
}

#[cfg(test)]
mod tests {
    use super::Rows;

    #[test]
    fn numbers_are_aligned_to_the_right() {
        let mut rows = Rows::new("node | >keys");
        rows.push(["n1".into(), "7".into()]);
        rows.push(["n2".into(), "1,000".into()]);
        let text = rows.to_string();
        assert!(text.lines().any(|line| line.ends_with("    7")), "{text}");
        assert!(text.lines().all(|line| line == line.trim_end()), "{text}");
    }
}
