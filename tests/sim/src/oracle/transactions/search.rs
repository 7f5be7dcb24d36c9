//! Searches for an order of events that respects real time, and in which the [`Model`] gives their results. This is the
//! depth-first search of Wing and Gong, with Lowe's cache of the states that lead nowhere.

use std::collections::{BTreeSet, HashMap};

use super::{
    KeyNumber, Moment,
    model::{Event, Kind, Model},
};

/// A history that needs more counts as a violation, so that it can't pass unchecked.
const POSITIONS_MAX: usize = 1_000_000;

struct Search<'e> {
    /// Those that have happened, in the order in which they began.
    events: Vec<&'e Event>,
    /// The writes that may have happened, with their keys.
    optional: Vec<(KeyNumber, &'e Event)>,
    /// For each position, the sets of optional writes with which it was reached. A superset leads no further.
    visited: HashMap<Position, Vec<u128>>,
    furthest: Option<Position>,
    /// The optional writes in the order that was found.
    placed: u128,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Position {
    /// The number of events that have begun.
    begun: usize,
    /// Those of them that have no place in the order yet, by their ends.
    open: Vec<usize>,
    model: Model,
    /// The keys that optional writes have just changed. The next event must use them, or those writes could come later.
    focus: BTreeSet<KeyNumber>,
}

/// The writes in doubt multiply the states of all keys. So each key is searched alone first, which shows the few that
/// have happened. Other keys may need any of the deletes, which look alike.
pub(super) fn run(model: Model, all: &[Event]) -> Result<(), String> {
    let mut likely: Vec<Event> = all.iter().filter(|it| it.ended != Moment::NEVER || it.is_delete()).cloned().collect();
    for key in 0..model.keys() {
        let events: Vec<Event> = all.iter().filter_map(|event| event.only_on(key)).collect();
        likely.extend(order(model.only_on(key), &events)?.into_iter().filter(|write| !write.is_delete()));
    }
    order(model.clone(), &likely).or_else(|_| order(model, all)).map(drop)
}

/// Returns the optional writes that have a place in the order.
fn order(model: Model, all: &[Event]) -> Result<Vec<Event>, String> {
    let mut search =
        Search { events: Vec::new(), optional: Vec::new(), visited: HashMap::new(), furthest: None, placed: 0 };
    for event in all {
        match &event.kind {
            Kind::Single(change) if event.ended == Moment::NEVER => search.optional.push((change.key, event)),
            _ => search.events.push(event),
        }
    }
    search.events.sort_by_key(|event| event.began);
    if search.completes(Position { begun: 0, open: Vec::new(), model, focus: BTreeSet::new() }, 0) {
        let placed = search.optional.iter().enumerate().filter(|(bit, _)| search.placed & 1 << bit != 0);
        return Ok(placed.map(|(_, (_, write))| (*write).clone()).collect());
    }
    let Position { open, model, .. } = search.furthest.expect("the first position was visited");
    let open: Vec<String> = open.iter().map(|at| search.events[*at].to_string()).collect();
    let problem = if search.visited.len() > POSITIONS_MAX { "the search gives up at" } else { "no order explains" };
    Err(format!("{problem} {} after {model:?}", open.join(" beside ")))
}

impl Search<'_> {
    /// Whether the remaining events have an order. `used` has a bit for each optional write that has a place.
    fn completes(&mut self, mut position: Position, used: u128) -> bool {
        let Some(first_end) = self.begin_events(&mut position) else {
            self.placed = used;
            return true;
        };
        if !self.visit(&position, used) {
            return false;
        }
        let candidates: Vec<(usize, &Event)> = (position.open.iter())
            .map(|at| (*at, self.events[*at]))
            .filter(|(_, event)| position.focus.iter().all(|key| event.uses(*key)))
            .collect();
        // A read that fits now can't fit better later.
        if let Some((at, _)) = candidates.iter().find(|(_, it)| it.is_read() && !position.model.after(it).is_empty()) {
            return self.completes(position.without(*at, position.model.clone()), used);
        }
        for (at, event) in &candidates {
            if position.model.after(event).into_iter().any(|model| self.completes(position.without(*at, model), used)) {
                return true;
            }
        }
        (0..self.optional.len()).filter(|bit| used & 1 << bit == 0).any(|bit| {
            let (key, write) = self.optional[bit];
            let next = |model| Position { model, focus: &position.focus | &BTreeSet::from([key]), ..position.clone() };
            write.began < first_end
                && candidates.iter().any(|(_, event)| event.uses(key))
                && position.model.after(write).into_iter().any(|model| self.completes(next(model), used | 1 << bit))
        })
    }

    /// Opens the events that begin before the first open one ends, and returns that end. `None` if no event is left.
    fn begin_events(&self, Position { begun, open, .. }: &mut Position) -> Option<Moment> {
        loop {
            let first_end = open.first().map(|at| self.events[*at].ended);
            let Some(next) = self.events.get(*begun).filter(|next| first_end.is_none_or(|end| next.began < end)) else {
                return first_end;
            };
            open.insert(open.partition_point(|at| self.events[*at].ended < next.ended), *begun);
            *begun += 1;
        }
    }

    /// Returns whether the position is worth searching from.
    fn visit(&mut self, position: &Position, used: u128) -> bool {
        let progress = |it: &Position| (self.events[it.open[0]].ended, it.begun - it.open.len());
        if self.furthest.as_ref().is_none_or(|furthest| progress(furthest) < progress(position)) {
            self.furthest = Some(position.clone());
        }
        if self.visited.len() > POSITIONS_MAX {
            return false;
        }
        let earlier = self.visited.entry(position.clone()).or_default();
        let is_new = earlier.iter().all(|set| set & !used != 0);
        earlier.extend(is_new.then_some(used));
        is_new
    }
}

impl Position {
    fn without(&self, event: usize, model: Model) -> Self {
        let open = self.open.iter().copied().filter(|at| *at != event).collect();
        Self { begun: self.begun, open, model, focus: BTreeSet::new() }
    }
}
