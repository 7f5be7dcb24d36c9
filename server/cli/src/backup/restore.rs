//! `quorate backup restore`: arguments and output.

use backup::{RestoreOptions, Selection};
use clap::Args;

use super::Online;
use crate::{
    arguments::{self, Cluster},
    client,
    encoding::{self, Encoding},
    exit::{CommandError, Exit},
    output::grouped,
};

/// Restore a backup into an empty cluster, or some buckets or keys into a running one.
///
/// The backup is verified before anything is changed. If the command is interrupted, run it again.
#[derive(Debug, Args)]
pub struct Restore {
    /// The backup to restore; the latest by default.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,

    /// Restore only this bucket, overwriting the keys that have a value in the backup. Can be repeated.
    #[arg(long = "bucket", short, value_name = "NAME", value_delimiter = ',', value_parser = arguments::bucket)]
    buckets: Vec<String>,

    /// Restore only this ordered group of the bucket.
    #[arg(long, value_name = "NAME", requires = "buckets", value_parser = arguments::group)]
    group: Option<String>,

    /// Restore only this key of the bucket or group. Can be repeated.
    #[arg(long, value_name = "KEY", requires = "buckets", allow_negative_numbers = true)]
    key: Vec<String>,

    /// Interpret each --key as hexadecimal.
    #[arg(long, requires = "key")]
    key_hex: bool,

    /// Write to this bucket, and leave the original as it is.
    #[arg(long, value_name = "NAME", requires = "buckets", value_parser = arguments::bucket)]
    as_bucket: Option<String>,

    /// Restore even if a node's clock is behind the backup's fencing tokens, which may then go back.
    #[arg(long)]
    ignore_clocks: bool,

    #[command(flatten)]
    online: Online,
}

impl Restore {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        if self.buckets.len() > 1 && (self.as_bucket.is_some() || self.group.is_some() || !self.key.is_empty()) {
            return Err(CommandError::usage("--key, --group and --as-bucket need exactly one --bucket"));
        }
        let notation = if self.key_hex { Encoding::Hex } else { Encoding::Text };
        let selection = Selection {
            buckets: self.buckets.into_iter().collect(),
            group: self.group.map(Into::into),
            keys: self.key.iter().map(|key| encoding::parse("key", key, notation)).collect::<Result<_, _>>()?,
            target: self.as_bucket,
        };
        let Online { storage, wait_timeout: wait, cluster } = self.online;
        let options = RestoreOptions { id: self.backup, selection, ignores_clocks: self.ignore_clocks, wait };
        let cluster = Cluster { is_background: true, ..cluster };
        let restored = client::with_connection(&cluster, async |connection| {
            storage.run(false, async |from, terminal| backup::restore(connection, from, &options, terminal).await).await
        })?;
        let mut text =
            format!("restored backup {}: {} keys in {} buckets", restored.id, grouped(restored.keys), restored.buckets);
        if restored.users > 0 {
            text += &format!(", {} users", restored.users);
            eprintln!("quorate: tokens that were revoked after this backup are valid again\n  next: quorate auth list");
        }
        if restored.skipped > 0 {
            text += &format!("; {} keys were skipped", grouped(restored.skipped));
        }
        cluster.output.print(&restored, &text).map(|done| if restored.skipped > 0 { Exit::Different } else { done })
    }
}
