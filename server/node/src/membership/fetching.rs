//! Fetches one ring layout from a peer, in chunks: as a delta from this node's layout if the peer has that one too, and
//! in full otherwise.
//!
//! Deltas are verified. The result must name this node's layout as its parent, by hash, and must itself have the hash
//! that the delta states. Otherwise the full layout is fetched instead.

use dynamo::{
    layout::Layout,
    operation::{ErrorCode, Failure},
};
use schema::convert::{LayoutPiece, LayoutRequest, read_delta};

use crate::process::counters::Count;

/// Maximum size of a fetched layout or delta. A ring of 60,000 nodes and a million partitions needs less, and a delta
/// is smaller than its layout.
const LAYOUT_BYTES_MAX: u64 = 64 << 20;

/// Counters of fetched layouts since this process started.
#[derive(Debug, Default)]
pub struct FetchCounters {
    whole: Count,
    deltas: Count,
    unfit: Count,
    bytes: Count,
}

/// A peer from which layouts are fetched.
pub struct Source<'a, Ask> {
    pub name: &'a str,
    /// Sends the peer a request for one chunk.
    pub ask: Ask,
    pub fetches: &'a FetchCounters,
}

struct FetchedBytes {
    bytes: Vec<u8>,
    is_delta: bool,
}

impl<Ask: AsyncFn(LayoutRequest) -> Result<LayoutPiece, Failure>> Source<'_, Ask> {
    /// Fetches the successor of the layout `here`.
    pub async fn next(&self, here: &Layout) -> Result<Layout, Failure> {
        let epoch = here.epoch.saturating_add(1);
        match self.next_by_delta(here, epoch).await {
            Ok(layout) => Ok(layout),
            // The request for the whole layout would fail as well.
            Err(failure) if matches!(failure.code, ErrorCode::Unavailable | ErrorCode::StaleView) => Err(failure),
            Err(failure) => {
                self.fetches.unfit.one();
                tracing::debug!(epoch, why = %failure.message, "fetching the full layout instead");
                self.whole(epoch).await
            }
        }
    }

    /// Fetches the full layout of an epoch (layout version).
    pub async fn whole(&self, epoch: u64) -> Result<Layout, Failure> {
        let fetched = self.fetch(LayoutRequest { epoch, ..LayoutRequest::default() }).await?;
        self.decode(epoch, &fetched.bytes)
    }

    async fn next_by_delta(&self, here: &Layout, epoch: u64) -> Result<Layout, Failure> {
        let hash = here.hash();
        let fetched = self.fetch(LayoutRequest { epoch, offset: 0, parent_hash: Some(hash) }).await?;
        if !fetched.is_delta {
            return self.decode(epoch, &fetched.bytes);
        }
        let delta = read_delta(&fetched.bytes).map_err(|failure| self.broken(epoch, &failure.message))?;
        if (delta.epoch, delta.parent_hash) != (epoch, hash) {
            return Err(self.broken(epoch, "the delta produces a layout that is not a successor of this node's layout"));
        }
        let layout = delta.apply(here).map_err(|error| self.broken(epoch, &error.to_string()))?;
        self.fetches.deltas.one();
        Ok(layout)
    }

    fn decode(&self, epoch: u64, bytes: &[u8]) -> Result<Layout, Failure> {
        let layout = Layout::decode(bytes).map_err(|error| self.broken(epoch, &error.to_string()))?;
        if layout.epoch != epoch {
            return Err(self.broken(epoch, &format!("it is the layout for epoch {}", layout.epoch)));
        }
        self.fetches.whole.one();
        Ok(layout)
    }

    /// Fetches all pieces of an answer.
    async fn fetch(&self, question: LayoutRequest) -> Result<FetchedBytes, Failure> {
        let LayoutRequest { epoch, parent_hash, .. } = question;
        let broken = |why: &str| Err(self.broken(epoch, why));
        let (mut bytes, mut promised): (Vec<u8>, _) = (Vec::new(), None);
        loop {
            let piece = (self.ask)(LayoutRequest { offset: bytes.len() as u64, ..question }).await?;
            self.fetches.bytes.add(piece.bytes.len() as u64);
            let (total, is_delta) = *promised.get_or_insert((piece.total, piece.is_delta));
            if piece.epoch != epoch {
                return broken(&format!("it is for epoch {}", piece.epoch));
            }
            if total > LAYOUT_BYTES_MAX {
                return broken(&format!("it has {total} bytes, but the limit is {LAYOUT_BYTES_MAX}"));
            }
            if (total, is_delta) != (piece.total, piece.is_delta) {
                return broken("its chunks come from different responses");
            }
            if is_delta && parent_hash.is_none() {
                return broken("it is a delta, but the whole layout was requested");
            }
            bytes.extend_from_slice(&piece.bytes);
            if bytes.len() as u64 > total {
                return broken("it is longer than announced");
            }
            if bytes.len() as u64 == total {
                return Ok(FetchedBytes { bytes, is_delta });
            }
            if piece.bytes.is_empty() {
                return broken("one of its chunks is empty");
            }
        }
    }

    fn broken(&self, epoch: u64, why: &str) -> Failure {
        let message = format!(
            "layout {epoch} from node {} can't be used: {why}; nothing was applied, trying other nodes",
            self.name
        );
        Failure::new(ErrorCode::Internal, message)
    }
}

impl FetchCounters {
    /// Name, number and meaning of each counter.
    pub fn counters(&self) -> [(&'static str, u64, &'static str); 4] {
        [
            ("layouts_fetched_whole", self.whole.read(), "full layouts fetched from other nodes"),
            ("layouts_fetched_as_deltas", self.deltas.read(), "layouts fetched as deltas"),
            (
                "layout_deltas_unfit",
                self.unfit.read(),
                "layout deltas that could not be applied, so the full layout was fetched",
            ),
            ("layouts_fetched_bytes", self.bytes.read(), "bytes of layouts and deltas fetched"),
        ]
    }
}

#[cfg(test)]
pub(super) mod tests;
