//! What durable writes cost: several lengths, and several to a flush. `TMPDIR` names the disk that is measured.

#[path = "../../../bench/timing.rs"]
#[allow(dead_code, unreachable_pub)]
mod timing;

use std::cell::RefCell;

use journal::{Journal, Position, Settings};

const LENGTHS: [usize; 3] = [100, 1_000, 16_000];
const GROUP_MAX: usize = 512;

/// The largest group takes half a segment, and is released at once: three segments are used in turns.
const SETTINGS: Settings = Settings { identity: [1; 16], segment_bytes: 16 << 20, segments_max: 3 };

fn main() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let journal = Journal::create(&folder.path().join("journal"), &SETTINGS, Position(0)).expect("a new journal");
    let journal = RefCell::new(journal);
    for length in LENGTHS {
        let group = vec![1_u8; length * GROUP_MAX];
        let write = |count: usize| {
            let mut journal = journal.borrow_mut();
            let end = journal.append_durably(&group[..length * count]).expect("the group is written");
            journal.release(end);
            count
        };
        timing::compare(
            &format!("writes of {length} bytes"),
            &mut [
                ("1 a flush", &mut || write(1)),
                ("16 a flush", &mut || write(16)),
                ("64 a flush", &mut || write(64)),
                ("512 a flush", &mut || write(GROUP_MAX)),
            ],
        );
    }
}
