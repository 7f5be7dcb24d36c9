//! Checks whether a scan will find every acknowledged write, or whether unreachable owners or undelivered hints could
//! hide some. Without this check, a scan at consistency level `available` reads only the owners that it can reach.

use dynamo::{layout::Level, operation::Consistency};
use quorate::buckets::Survey;
pub use quorate::buckets::overlapping_level as level;

use crate::{AdminError, ErrorKind, client::ClusterConnection};

/// Returns the consistency settings for a scan at `level`. Fails if pending hints could hide writes from the scan.
pub async fn require(
    connection: &ClusterConnection,
    bucket: Option<&str>,
    level: Level,
) -> Result<Consistency, AdminError> {
    match Survey::of(connection.client()).await.check_hints(&connection.layout(), bucket, level) {
        Ok(()) => Ok(Consistency { level: Some(level), ..Consistency::default() }),
        Err(error) => Err(AdminError::new(ErrorKind::Unavailable, error.message()).next("quorate status")),
    }
}

/// Returns the owners of a partition that may all lack a write, if a scan could read only those; see
/// [`Survey::owners_behind`].
pub async fn owners_behind(connection: &ClusterConnection, consistency: Consistency) -> Option<Vec<String>> {
    Survey::of(connection.client()).await.owners_behind(&connection.layout(), consistency.level == Some(Level::All))
}

/// Returns the owners that may hide keys from a scan because they are down or awaiting hints; see
/// [`Survey::unreliable_owners`].
pub async fn unreliable_owners(connection: &ClusterConnection) -> Option<Vec<String>> {
    Survey::of(connection.client()).await.unreliable_owners(&connection.layout())
}
