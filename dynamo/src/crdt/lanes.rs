//! Reads and writes the marks of reserved lanes. They hold facts about a whole state, in a form that every release can
//! store and join (`docs/reference/data-type-format.md`, "States").

use super::{Dot, Mark, State, update::Attempt};
use crate::ident::OpId;

impl State {
    pub(super) fn lane(&self, lane: u64) -> impl Iterator<Item = &Mark> {
        let marks = &self.marks[self.marks.partition_point(|mark| mark.operation.client < lane)..];
        marks.iter().take_while(move |mark| mark.operation.client == lane)
    }

    pub(super) fn clear_lane(&mut self, lane: u64) {
        self.marks.retain(|mark| mark.operation.client != lane);
    }

    pub(super) fn replace_lane(&mut self, lane: u64, dot: Dot, sequence: u64, tick: u64) {
        self.clear_lane(lane);
        let at = self.marks.partition_point(|mark| mark.operation.client < lane);
        self.marks.insert(at, Mark { operation: OpId { client: lane, sequence }, dot, tick });
    }

    /// The dot of an attempt that was just applied.
    pub(super) fn dot_of(&self, attempt: &Attempt) -> Option<Dot> {
        let mut dots = self.seen.iter().map(|(&writer, &seq)| Dot { writer, seq });
        dots.rfind(|dot| (dot.writer.id, dot.seq) == (attempt.dot.actor.0, attempt.dot.seq))
    }
}
