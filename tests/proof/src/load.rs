//! The tasks of the load programs, whose effects a scenario observes elsewhere: in the nodes' counters, in their
//! failures, or in the program's memory. The same three tasks exist in Python (`tests/proof/load.py`) and in Node
//! (`tests/proof/load.mjs`), with the same arguments and answers, so that one row of the table of figures covers all of
//! them. [`crate::scenario`] starts the programs and judges them.

mod kinds;
mod memory;
mod strict;

use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use quorate::{Builder, Client, Error};
use quorate_tests::TEST_TIMEOUT;
use serde_json::Value;

/// Timeout of an operation, and of one attempt, where it matters that it succeeds and how often it is sent, not how
/// fast. Clients notice a dead node at once by its connections.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// A client with these long timeouts.
pub fn unhurried(builder: Builder) -> Builder {
    builder.timeout(OPERATION_TIMEOUT).attempt_timeout(ATTEMPT_TIMEOUT)
}

/// Connects as soon as a node can be reached.
pub async fn connect(builder: Builder) -> Client {
    let started = Instant::now();
    loop {
        match builder.clone().connect().await {
            Ok(client) => return client,
            Err(error) => assert!(started.elapsed() < TEST_TIMEOUT, "no node can be reached: {error}"),
        }
    }
}

/// A task of a load program.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Task {
    /// Operations of every kind, each answer compared with what was written.
    Kinds,
    /// Writes and reads at `quorum`, sent twice at most, until standard input ends.
    Strict,
    /// Calls without end, and what memory they leave.
    Memory,
}

/// The command line of a load program, in every language.
#[derive(Clone, Debug, Parser)]
pub struct Arguments {
    /// The task.
    #[arg(value_enum)]
    pub task: Task,
    /// The addresses of the nodes, separated by commas.
    #[arg(long)]
    pub endpoints: String,
    /// The number of operations; `strict` runs until standard input ends.
    #[arg(long, default_value_t = 1000)]
    pub operations: u64,
}

/// Runs the task. The answer is one JSON object; an error ends the program.
pub async fn run(arguments: &Arguments) -> Result<Value, Error> {
    let builder = unhurried(Client::builder().endpoints(&arguments.endpoints));
    match arguments.task {
        Task::Kinds => kinds::run(&builder.connect().await?, arguments.operations).await,
        Task::Strict => strict::run(builder).await,
        Task::Memory => memory::run(&builder.connect().await?, arguments.operations).await,
    }
}
