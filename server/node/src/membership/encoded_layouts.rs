//! A cache of encoded ring layouts, which other nodes fetch in chunks. Each layout is encoded once rather than for
//! every chunk. Entries are short-lived: after a ring change, all nodes fetch the same layout within seconds, and then
//! none for a long time.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dynamo::{
    layout::{Layout, delta::Delta},
    operation::{ErrorCode, Failure},
    ring::Ring,
};
use parking_lot::Mutex;
use schema::convert::{LayoutPiece, LayoutRequest, write_delta};

/// Maximum number of cache entries: the full and delta encodings of the newest layout, and of its predecessor, which
/// the slowest nodes are still fetching. They total 5 MB at 10,000 nodes, and 40 MB in the largest possible ring.
const KEPT_MAX: usize = 4;

/// An entry expires after this long without a request. A node that is fetching it requests the next chunk much sooner.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// The most recently requested encodings.
#[derive(Debug, Default)]
pub struct EncodedLayoutCache(Mutex<Vec<EncodedLayout>>);

#[derive(Debug)]
struct EncodedLayout {
    epoch: u64,
    form: Form,
    /// The encoded bytes; `None` if a delta would not save enough space.
    bytes: Option<Bytes>,
    asked_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// The full layout, in its canonical encoding.
    Whole,
    /// The delta from the previous layout.
    Delta,
}

impl EncodedLayoutCache {
    /// Returns a chunk of a layout, or of its delta from the previous layout if both nodes have that one.
    pub(crate) fn piece(&self, ring: &Ring, question: &LayoutRequest) -> Result<LayoutPiece, Failure> {
        let newest = ring.epoch();
        let epoch = if question.epoch == 0 { newest } else { question.epoch };
        let unknown = || {
            let message = format!("this node has no layout for epoch {epoch}; its latest is {newest}");
            Failure::new(ErrorCode::StaleView, message)
        };
        let layout = ring.layout(epoch).ok_or_else(unknown)?;
        // A request past the end is only a poll for the newest epoch, which may come every half second.
        if question.offset == u64::MAX {
            return Ok(LayoutPiece { epoch, newest, ..LayoutPiece::default() });
        }
        let before = epoch.checked_sub(1).and_then(|epoch| ring.layout(epoch));
        let before = before.filter(|_| question.parent_hash == Some(layout.parent_hash));
        let delta = before.and_then(|before| self.bytes(epoch, Form::Delta, || difference(before, layout)));
        let is_delta = delta.is_some();
        let bytes = delta.or_else(|| self.bytes(epoch, Form::Whole, || Some(layout.encode().into())));
        let bytes = bytes.unwrap_or_default();
        let (total, bytes) = (bytes.len() as u64, LayoutPiece::cut(&bytes, question.offset));
        Ok(LayoutPiece { epoch, newest, total, is_delta, bytes })
    }

    /// Drops encodings that were not requested for a while.
    pub fn forget_idle(&self) {
        let mut kept = self.0.lock();
        kept.retain(|encoded| encoded.asked_at.elapsed() < KEPT_FOR);
    }

    fn bytes(&self, epoch: u64, form: Form, make: impl FnOnce() -> Option<Bytes>) -> Option<Bytes> {
        // Held during the encoding: other nodes that ask meanwhile need the same bytes.
        let mut kept = self.0.lock();
        let known = kept.iter().position(|encoded| (encoded.epoch, encoded.form) == (epoch, form));
        let mut encoded = match known {
            Some(at) => kept.remove(at),
            None => EncodedLayout { epoch, form, bytes: make(), asked_at: Instant::now() },
        };
        encoded.asked_at = Instant::now();
        let bytes = encoded.bytes.clone();
        // In the order of their last request.
        kept.push(encoded);
        if kept.len() > KEPT_MAX {
            kept.remove(0);
        }
        bytes
    }
}

/// The difference between two layouts, if it has much fewer bytes than the layout.
fn difference(before: &Layout, layout: &Layout) -> Option<Bytes> {
    let delta = Delta::between(before, layout).filter(|delta| delta.is_worth_it(layout))?;
    write_delta(&delta)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dynamo::{
        layout::{BucketProperties, Layout},
        ring::Ring,
    };
    use schema::convert::{LayoutRequest, read_delta};

    use super::{EncodedLayoutCache, KEPT_MAX};
    use crate::membership::fetching::tests::{founded, with_bucket};

    fn ring(layouts: usize) -> Ring {
        let mut ring = Ring::new(Arc::new(founded(8)));
        for number in 1..layouts {
            let next = with_bucket(ring.newest(), &format!("b{number}"), BucketProperties::default());
            ring.push(Arc::new(next)).unwrap();
        }
        ring
    }

    fn of(epoch: u64, parent: Option<&Layout>) -> LayoutRequest {
        LayoutRequest { epoch, offset: 0, parent_hash: parent.map(Layout::hash) }
    }

    #[test]
    fn whoever_has_the_layout_before_is_told_what_has_changed_and_everybody_else_the_whole() {
        let (cache, mut ring) = (EncodedLayoutCache::default(), ring(3));
        let layouts: Vec<Arc<Layout>> = ring.layouts().cloned().collect();
        let [first, second, third] = &layouts[..] else { panic!("there are three") };
        let piece = cache.piece(&ring, &of(3, Some(second))).unwrap();
        assert!(piece.is_delta && piece.total * 4 < third.encode().len() as u64);
        assert_eq!(read_delta(&piece.bytes).unwrap().apply(second).unwrap(), **third);
        for parent in [None, Some(&**first), Some(&**third)] {
            let piece = cache.piece(&ring, &of(3, parent)).unwrap();
            assert!(!piece.is_delta);
            assert_eq!(piece.bytes, third.encode());
        }
        assert_eq!(cache.piece(&ring, &of(0, None)).unwrap().epoch, 3);
        // This node does not have the one before any more.
        ring.forget_before(3);
        assert!(!EncodedLayoutCache::default().piece(&ring, &of(3, Some(second))).unwrap().is_delta);
        let refused = EncodedLayoutCache::default().piece(&ring, &of(2, Some(first))).unwrap_err();
        assert!(refused.message.contains("no layout for epoch 2; its latest is 3"), "{}", refused.message);
    }

    #[test]
    fn a_layout_is_encoded_once_for_all_its_pieces_and_only_the_last_few_are_kept() {
        let (cache, ring) = (EncodedLayoutCache::default(), ring(KEPT_MAX + 2));
        let lies_at = |epoch, offset| {
            let question = LayoutRequest { offset, ..of(epoch, None) };
            cache.piece(&ring, &question).unwrap().bytes.as_ptr() as usize - offset as usize
        };
        assert_eq!(lies_at(1, 0), lies_at(1, 100));
        assert_eq!(cache.0.lock().len(), 1);
        for epoch in 1..=ring.epoch() {
            lies_at(epoch, 0);
        }
        let kept: Vec<u64> = cache.0.lock().iter().map(|encoded| encoded.epoch).collect();
        assert_eq!(kept, (3..=ring.epoch()).collect::<Vec<_>>());
        cache.forget_idle();
        assert_eq!(cache.0.lock().len(), KEPT_MAX);
        // Nothing is encoded for a node that only asks for the newest epoch.
        let asked = EncodedLayoutCache::default();
        let newest = asked.piece(&ring, &LayoutRequest { offset: u64::MAX, ..of(0, None) }).unwrap();
        assert_eq!((newest.newest, newest.bytes.len()), (ring.epoch(), 0));
        assert!(asked.0.lock().is_empty());
    }
}
