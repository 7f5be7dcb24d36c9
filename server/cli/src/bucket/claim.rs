//! `quorate bucket claim`: lets cache adapters use a bucket that has keys which they do not recognize.

use clap::Args;
use serde_json::json;

use crate::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
};

/// Let caches use a bucket that already has keys.
#[derive(Debug, Args)]
#[command(after_help = "A Django, Flask or Keyv cache claims its bucket on first use, and refuses one that holds \
    data which it does not recognize as a cache's. This command skips that check. The cache still clears and evicts \
    only keys with its own prefix and format, and session stores then refuse the bucket. Dropping the bucket removes \
    the claim.

Example:
  quorate bucket claim pages")]
pub struct Claim {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    #[command(flatten)]
    cluster: Cluster,
}

impl Claim {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let name = &self.name;
        client::with_connection(&self.cluster, async |connection| {
            Ok(admin::bucket::settings::claim(connection, name).await?)
        })?;
        self.cluster.output.print(&json!({"bucket": name, "claim": "cache"}), &format!("caches may use bucket {name}"))
    }
}
