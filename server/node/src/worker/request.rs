//! Describes a client request for metrics and reports: its kind, and the key, key range or group that it targets.

use dynamo::{
    feed::log::ALL_BUCKETS,
    ident::{BUCKET_BYTES_MAX, split_item},
    layout::bucket_of,
    operation::{Address, Operation, PartWrite},
};

use super::operation_metrics::Asked;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'r> {
    pub(crate) asked: Asked,
    pub(crate) target: Target<'r>,
}

/// The target that an operation reads or writes.
#[derive(Clone, Copy, Debug)]
pub enum Target<'r> {
    Key(&'r Address),
    Group {
        bucket: &'r str,
        group: &'r [u8],
    },
    /// The keys in a bucket that begin with `prefix`. Bucket and prefix are in their stored form, and a bucket of
    /// `None` means all buckets.
    Keys {
        bucket: Option<&'r str>,
        prefix: &'r [u8],
    },
}

impl<'r> Request<'r> {
    pub(crate) fn of(operation: &'r Operation) -> Self {
        Self { asked: Asked::of(operation), target: Target::Key(operation.shown_address()) }
    }

    /// One request for each key of an application that an operation uses.
    pub(crate) fn for_each_key(operation: &'r Operation) -> impl Iterator<Item = Self> {
        let parts = operation.action.parts().iter().map(|part| {
            let mut asked = Asked::of(operation);
            asked.is_write = part.write != PartWrite::Nothing;
            Self { asked, target: Target::Key(&part.address) }
        });
        parts.chain((!operation.address.is_reserved()).then(|| Self::of(operation)))
    }
}

impl<'r> Target<'r> {
    /// The bucket as users know it, or [`ALL_BUCKETS`].
    pub(crate) fn bucket(self) -> &'r [u8] {
        let name = match self {
            Self::Key(address) => address.bucket_name(),
            Self::Group { bucket, .. } => bucket.as_bytes(),
            Self::Keys { bucket, .. } => bucket_of(bucket.unwrap_or(ALL_BUCKETS).as_bytes()),
        };
        // Not every method validates the name.
        &name[..name.len().min(BUCKET_BYTES_MAX)]
    }

    pub(crate) fn group(self) -> Option<&'r [u8]> {
        match self {
            Self::Key(address) => split_item(&address.bucket, &address.key).map(|(group, _)| group),
            Self::Group { group, .. } => Some(group),
            Self::Keys { bucket, prefix } => split_item(bucket?.as_bytes(), prefix).map(|(group, _)| group),
        }
    }
}
