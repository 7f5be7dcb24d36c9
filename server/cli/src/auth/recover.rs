//! `quorate auth recover`: restores admin access when no operator (administrator) can log in, by adding one to a
//! stopped node's data directory. Access to that directory is the only authorization needed.

use std::path::PathBuf;

use admin::users::new_token;
use clap::Args;
use dynamo::{
    access::{ANONYMOUS, AccessTable},
    hlc,
    ident::NodeId,
    settings::Settings,
    upgrade::ClusterVersion,
};
use server::membership::cluster_state::{load_table, save_table};
use store::{Store, StoreConfig};

use crate::{
    arguments,
    client::{self, Right, Role, UserChange},
    exit::{CommandError, Exit},
    output,
};

/// Add an operator to a stopped node's data directory, and print its token.
#[derive(Debug, Args)]
#[command(
    after_help = "Use this if the cluster has no operator left, or their tokens are lost. Stop one node, run the command \
        as the owner of its data directory, and start the node again. The operator then reaches all nodes and regions. \
        An existing user becomes an operator and keeps its other tokens.

Examples:
  quorate auth recover root --data /var/lib/quorate"
)]
pub struct Recover {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    /// Data directory of a stopped node.
    #[arg(long, value_name = "DIRECTORY")]
    data: PathBuf,
}

impl Recover {
    pub fn run(self) -> Result<Exit, CommandError> {
        let Self { name, data } = self;
        let identity = Store::read_identity(&data).map_err(failed)?;
        let identity = identity.ok_or_else(|| failed(format!("{} is not a node's data directory", data.display())))?;
        // The node itself checks the file system when it starts.
        let config =
            StoreConfig { is_filesystem_forced: true, ..StoreConfig::new(&data, identity.cluster, identity.node) };
        let store = Store::open(&config).map_err(failed)?;
        let mut table: AccessTable = load_table(&store).map_err(failed)?;
        let version = load_table::<Settings>(&store).map_err(failed)?.version();
        if table.is_open() {
            return Err(failed("this node requires no authentication").next("quorate auth add NAME --operator"));
        }
        if name == ANONYMOUS {
            return Err(failed("`anonymous` represents clients without a token").next("choose another name"));
        }
        let (token, stored) = new_token(&name, None)?;
        let grant = vec![Right { role: Role::Operator, buckets: "*".to_owned() }];
        let change = UserChange { name, grant, add_token: Some(stored), ..UserChange::default() };
        // The same ID that the node uses in the timestamps of its own changes.
        let me = NodeId(identity.node.0 ^ identity.cluster);
        // The release of a directory that was not migrated yet must still be able to read the table.
        let apply = if version < ClusterVersion::OLDEST { AccessTable::change_user } else { AccessTable::apply };
        apply(&mut table, change, hlc::wall_ms_of(client::clock_now()), me).map_err(failed)?;
        save_table(&store, &table).map_err(failed)?;
        output::print_line(token)?;
        Ok(Exit::Done)
    }
}

fn failed(why: impl std::fmt::Display) -> CommandError {
    CommandError::failed(format!("no operator was added: {why}"))
}
