//! `quorate kv`: the data commands, which read and write single keys, load and dump files of records, and take locks.

mod bulk;
mod changes;
mod collisions;
mod completeness;
mod deletion;
mod dump;
mod get;
mod group_hints;
mod groups;
mod inspect;
mod key;
mod list;
mod live;
mod load;
mod lock;
mod pipeline;
mod prefix;
mod put;
mod source;
mod state;
mod sweep;
mod target;
mod touch;
mod transaction;
mod types;
mod unreplicated;
mod verify;
mod watch;

use clap::Subcommand;

pub(super) use self::key::KeyArguments;
use super::{
    client::block_on,
    exit::{CommandError, Exit},
};

#[derive(Debug, Subcommand)]
pub enum Kv {
    Get(get::Get),
    Put(put::Put),
    Increment(put::Increment),
    Delete(put::Delete),
    Touch(touch::Touch),
    Expire(touch::Expire),
    Transaction(transaction::Transaction),
    #[command(subcommand)]
    Counter(types::Counter),
    #[command(subcommand)]
    Set(types::Set),
    #[command(subcommand)]
    Map(types::Map),
    #[command(subcommand)]
    Group(groups::Group),
    #[command(subcommand)]
    Ranking(groups::Ranking),
    Scan(get::Scan),
    List(list::List),
    Watch(watch::Watch),
    Changes(changes::Changes),
    Inspect(inspect::Inspect),
    Lock(lock::Lock),
    #[command(hide = true)]
    Guard(lock::Guard),
    Load(load::Load),
    Dump(dump::Dump),
    Verify(verify::Verify),
}

impl Kv {
    pub fn run(self) -> Result<Exit, CommandError> {
        import::use_clock(crate::client::cluster_ms);
        match self {
            Self::Get(command) => command.run(),
            Self::Put(command) => command.run(),
            Self::Increment(command) => command.run(),
            Self::Delete(command) => command.run(),
            Self::Touch(command) => command.run(),
            Self::Expire(command) => command.run(),
            Self::Transaction(command) => command.run(),
            Self::Counter(command) => command.run(),
            Self::Set(command) => command.run(),
            Self::Map(command) => command.run(),
            Self::Group(command) => command.run(),
            Self::Ranking(command) => command.run(),
            Self::Scan(command) => block_on(command.run()),
            Self::List(command) => command.run(),
            Self::Watch(command) => block_on(command.run()),
            Self::Changes(command) => block_on(command.run()),
            Self::Inspect(command) => command.run(),
            Self::Lock(command) => command.run(),
            Self::Guard(command) => command.run(),
            Self::Load(command) => command.run(),
            Self::Dump(command) => command.run(),
            Self::Verify(command) => block_on(command.run()),
        }
    }
}
