//! Checks whether a scan will find every acknowledged write, or whether unreachable owners or undelivered hints could
//! hide some. Without this check, a scan at consistency level `available` reads only the owners that it can reach.

use dynamo::{layout::Level, operation::Consistency};
use quorate::buckets::Survey;
pub use quorate::buckets::overlapping_level as level;

use crate::{AdminError, ErrorKind, client::ClusterConnection};

/// The consistency of a scan at `level`. Fails if pending hints could hide writes from it.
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

/// See [`Survey::owners_behind`].
pub async fn owners_behind(connection: &ClusterConnection, consistency: Consistency) -> Option<Vec<String>> {
    Survey::of(connection.client()).await.owners_behind(&connection.layout(), consistency.level == Some(Level::All))
}

/// See [`Survey::unreliable_owners`].
pub async fn unreliable_owners(connection: &ClusterConnection) -> Option<Vec<String>> {
    Survey::of(connection.client()).await.unreliable_owners(&connection.layout())
}
