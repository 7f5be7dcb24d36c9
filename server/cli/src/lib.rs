//! Defines the subcommands of `quorate`. Each has its own module, whose `run` returns an exit code; scripts rely on the
//! meaning of those codes.

#![deny(clippy::print_stdout)]

/// Replaces the standard macro, which panics if standard error is a closed pipe.
macro_rules! eprint {
    ($($text:tt)*) => { $crate::print_error(format_args!($($text)*)) };
}

/// Like `eprint`, with a newline.
macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($text:tt)*) => { eprint!("{}\n", format_args!($($text)*)) };
}

pub mod arguments;
pub mod auth;
pub mod autopilot;
pub mod backup;
pub mod bench;
pub mod bucket;
pub mod certs;
pub mod client;
pub mod clients;
pub mod completions;
pub mod config;
pub mod dev;
pub mod disk;
pub mod encoding;
pub mod exit;
pub mod index;
pub mod init;
pub mod kv;
pub mod local;
pub mod node;
pub mod output;
mod output_file;
mod page;
pub mod progress;
pub mod reap;
pub mod redis;
pub mod region;
pub mod repair;
pub mod ring;
mod secret;
pub mod serve;
pub mod settings;
pub mod slow;
pub mod status;
pub mod testkit;
pub mod top;
pub mod upgrade;
pub mod url;
mod user_session;

use std::{
    fmt,
    io::{self, Write},
    process::ExitCode,
    sync::LazyLock,
};

use clap::{Parser, Subcommand};

use exit::conclude;

/// The commit that this program was built from; empty if it is unknown.
const COMMIT: &str = env!("BUILD_COMMIT");

static VERSION: LazyLock<String> = LazyLock::new(|| match COMMIT {
    "" => reports::release::NUMBER.to_owned(),
    commit => format!("{} ({commit})", reports::release::NUMBER),
});

/// A replicated key-value store based on Amazon's Dynamo.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = VERSION.as_str(), arg_required_else_help = true, propagate_version = true, after_help = exit::help())]
// Scripts append options to command lines that may have them already. This applies to all subcommands.
#[command(args_override_self = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node.
    Serve(serve::Serve),
    Init(init::Init),
    /// Print the default configuration, or validate a configuration file.
    #[command(subcommand)]
    Config(config::Config),
    Dev(dev::Dev),
    Redis(redis::Redis),
    /// Run a cluster for application tests, with fault injection.
    Testkit(testkit::Testkit),
    /// Read and write keys.
    #[command(subcommand)]
    Kv(kv::Kv),
    /// Show data ownership, and change the ring without downtime.
    #[command(
        subcommand,
        after_help = "To change the ring, stage the changes, review the plan, commit it, and wait for the \
            transfers.

Examples:
  quorate ring stage leave node-2
  quorate ring plan
  quorate ring commit --epoch 2 --plan HASH --wait"
    )]
    Ring(ring::Ring),
    /// Link clusters as regions that replicate to each other, and show their lag.
    #[command(subcommand)]
    Region(region::Region),
    /// Let the cluster commit joins, replacements, address changes and leaves by itself.
    #[command(subcommand)]
    Autopilot(autopilot::Autopilot),
    /// List, configure, limit and empty buckets.
    #[command(subcommand)]
    Bucket(bucket::Bucket),
    /// Find keys by the fields of their JSON values, with secondary indexes.
    #[command(subcommand)]
    Index(index::Index),
    /// Back up a running cluster to a folder or S3, and restore it.
    #[command(subcommand, after_help = backup::HELP)]
    Backup(backup::Backup),
    /// Create TLS certificates.
    #[command(subcommand)]
    Certs(certs::Certs),
    /// Manage users, permissions and tokens.
    #[command(subcommand)]
    Auth(auth::Auth),
    Clients(clients::Clients),
    Top(top::Top),
    Slow(slow::Slow),
    Disk(disk::Disk),
    /// Drain, remove or re-add a node, mark it for maintenance, or shrink its data files.
    #[command(subcommand)]
    Node(node::Node),
    Status(status::Status),
    /// Show the state of a rolling upgrade, or finalize it.
    #[command(
        subcommand,
        after_help = "To upgrade, restart the nodes one at a time with the new release, then finalize. You can \
            roll back until you finalize.

Examples:
  quorate upgrade status
  quorate upgrade finalize"
    )]
    Upgrade(upgrade::Upgrade),
    /// Show repair status, or start repairs now.
    #[command(subcommand)]
    Repair(repair::Repair),
    Reap(reap::Reap),
    Settings(settings::Settings),
    Bench(bench::Bench),
    Completions(completions::Completions),
}

impl Cli {
    pub fn run(self) -> ExitCode {
        if !COMMIT.is_empty() {
            reports::release::set_commit(COMMIT);
        }
        match self.command {
            Command::Serve(serve) => serve.run(),
            Command::Init(init) => conclude(init.run()),
            Command::Autopilot(autopilot) => conclude(autopilot.run()),
            Command::Config(config) => config.run(),
            Command::Dev(dev) => conclude(dev.run()),
            Command::Redis(redis) => conclude(redis.run()),
            Command::Testkit(testkit) => conclude(testkit.run()),
            Command::Kv(kv) => conclude(kv.run()),
            Command::Ring(ring) => conclude(ring.run()),
            Command::Region(region) => conclude(region.run()),
            Command::Bucket(bucket) => conclude(bucket.run()),
            Command::Index(index) => conclude(index.run()),
            Command::Backup(backup) => conclude(backup.run()),
            Command::Certs(certs) => conclude(certs.run()),
            Command::Auth(auth) => conclude(auth.run()),
            Command::Clients(clients) => conclude(clients.run()),
            Command::Top(top) => conclude(top.run()),
            Command::Slow(slow) => conclude(slow.run()),
            Command::Disk(disk) => conclude(disk.run()),
            Command::Node(node) => conclude(node.run()),
            Command::Status(status) => conclude(status.run()),
            Command::Upgrade(upgrade) => conclude(upgrade.run()),
            Command::Repair(repair) => conclude(repair.run()),
            Command::Reap(reap) => conclude(reap.run()),
            Command::Settings(settings) => conclude(settings.run()),
            Command::Bench(bench) => conclude(bench.run()),
            Command::Completions(completions) => conclude(completions.run()),
        }
    }
}

/// The warning that `dev`, `serve` and `bench` print in an unoptimized build, whose speed is not representative.
fn unoptimized_warning() -> Option<&'static str> {
    matches!(env!("BUILD_OPT_LEVEL"), "0")
        .then_some("this build is unoptimized and several times slower; use cargo's --release for real workloads")
}

fn print_error(text: fmt::Arguments<'_>) {
    // There is nowhere left to report a failure.
    let _ = io::stderr().write_fmt(text);
}
