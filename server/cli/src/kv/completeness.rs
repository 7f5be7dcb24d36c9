//! Decides whether the input of `kv load` and `kv verify` is complete, and turns its gaps into an exit code. A gap is a
//! reason to believe that records are missing, such as a dump that was cut off or an export without its last page.

use import::DumpMark;

use crate::{
    encoding::printable,
    exit::{CommandError, Exit},
    output::grouped,
};

/// Counts the marks of the dumps in all inputs. Their order does not matter, so dumps may be joined, split or sorted.
#[derive(Debug, Default)]
pub(super) struct DumpTally {
    begun: u64,
    ended: u64,
    /// The number of records that the ended dumps had.
    expected: u64,
    marked: u64,
    pub(super) found: u64,
}

impl DumpTally {
    /// Counts a record, valid or not.
    pub(super) fn add(&mut self, mark: Option<DumpMark>) {
        self.found += 1;
        self.marked += u64::from(mark.is_some());
        match mark {
            Some(DumpMark::First) => self.begun += 1,
            Some(DumpMark::Last { records }) => {
                self.ended += 1;
                self.expected = self.expected.saturating_add(records);
            }
            Some(DumpMark::Inner) | None => {}
        }
    }

    pub(super) fn gap(&self) -> Option<String> {
        if self.begun > self.ended {
            return Some("a dump lacks its last record: it is unfinished, or was cut off or filtered".into());
        }
        let (found, expected) = (grouped(self.marked), grouped(self.expected));
        if self.marked < self.expected {
            return Some(format!("the input has only {found} of the {expected} dumped records"));
        }
        let lacks_beginning = self.begun < self.ended || self.marked > 0 && self.ended == 0;
        lacks_beginning.then(|| "the input has only a part of a dump: it was cut off or filtered".into())
    }
}

/// Prints the gaps of an input that was read to its end, and fails unless the user has allowed them.
pub(super) fn check(gaps: &[String], is_allowed: bool) -> Result<(), CommandError> {
    gaps.iter().for_each(|gap| eprintln!("warning: {}", printable(gap)));
    if gaps.is_empty() || is_allowed {
        return Ok(());
    }
    Err(CommandError::new(Exit::Different, "records may be missing, as the warnings above explain")
        .next("correct the input and run the command again, or pass --allow-incomplete if this is intended"))
}

#[cfg(test)]
mod tests {
    use import::DumpMark::{self, First, Inner, Last};

    use super::DumpTally;

    fn is_complete(marks: &[Option<DumpMark>]) -> bool {
        let mut tally = DumpTally::default();
        marks.iter().for_each(|mark| tally.add(*mark));
        tally.gap().is_none()
    }

    #[test]
    fn only_missing_records_make_a_dump_incomplete() {
        let (first, inner, last) = (Some(First), Some(Inner), Some(Last { records: 3 }));
        for whole in [&[][..], &[None], &[first, inner, last], &[last, first, inner], &[first, inner, last, None]] {
            assert!(is_complete(whole), "{whole:?}");
        }
        for part in [
            &[first][..],
            &[inner],
            &[first, inner],
            &[first, last, None],
            &[inner, inner, last],
            &[first, first, inner, last],
        ] {
            assert!(!is_complete(part), "{part:?}");
        }
    }
}
