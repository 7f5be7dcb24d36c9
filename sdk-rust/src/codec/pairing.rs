//! Pairs each part of an update's result with the stored part that it came from.
//!
//! Only the documents are compared, so an object has to be recognized: by its field name, by being unchanged, by its
//! `id`, or in an array by its index and its strings. Where that is not enough, pairing fails. A guess could drop an
//! unknown field, or attach it to the wrong object.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    ptr,
};

use super::tree::Tree;

/// A part of a stored value.
#[derive(Clone, Copy)]
pub(super) struct Old<'a> {
    pub(super) stored: &'a Tree<'a>,
    /// What the codec writes after reading it.
    pub(super) known: &'a Tree<'a>,
}

/// Why the parts could not be paired, as a clause of an error message.
pub(super) type Unclear = String;

/// The sorted values that each field has in the items of an array.
type Columns<'a> = HashMap<&'a str, Vec<&'a Tree<'a>>>;

/// Returns the stored objects and scalars that are still in `new`, each with its counterpart there.
pub(super) fn pair<'a>(old: Old<'a>, new: &'a Tree<'a>) -> Result<Vec<(Old<'a>, &'a Tree<'a>)>, Unclear> {
    let mut pairing = Pairing::default();
    pairing.index(old)?;
    pairing.descend(old, new)?;
    let mut fresh = Vec::new();
    while let Some(added) = pairing.added.pop_front() {
        if let Some(moved) = pairing.moved_to(added)? {
            pairing.descend(moved, added)?;
        } else {
            fresh.push(added);
            pairing.added.extend(added.fields().values().chain(added.items()).filter(|part| !part.is_scalar()));
        }
    }
    let removed = pairing.objects.values().flatten().filter(|old| !pairing.is_paired(old) && old.has_unknown());
    for old in removed {
        if fresh.iter().any(|new| old.may_have_become(new)) {
            return Err(old.unclear());
        }
    }
    Ok(pairing.pairs)
}

#[derive(Default)]
struct Pairing<'a> {
    /// Every stored object, by its `id`, or else by its known content.
    objects: HashMap<&'a Tree<'a>, Vec<Old<'a>>>,
    pairs: Vec<(Old<'a>, &'a Tree<'a>)>,
    /// The known trees in `pairs`, by address.
    paired: HashSet<*const Tree<'a>>,
    /// New parts that have no counterpart in their own place.
    added: VecDeque<&'a Tree<'a>>,
}

impl<'a> Pairing<'a> {
    fn index(&mut self, old: Old<'a>) -> Result<(), Unclear> {
        if let Tree::Object(_) = old.known {
            self.objects.entry(old.id().unwrap_or(old.known)).or_default().push(old);
        }
        old.fields().map(|(_, field)| field).chain(old.items()?).try_for_each(|part| self.index(part))
    }

    /// Pairs two parts that are the same thing, and then their contents.
    fn descend(&mut self, old: Old<'a>, new: &'a Tree<'a>) -> Result<(), Unclear> {
        match (old.known, new) {
            (Tree::Scalar(_), Tree::Scalar(_)) => self.pairs.push((old, new)),
            (Tree::Array(_), Tree::Array(items)) => self.pair_items(&old.items()?, items)?,
            (Tree::Object(_), Tree::Object(fields)) => {
                self.pairs.push((old, new));
                self.paired.insert(ptr::from_ref(old.known));
                let olds: BTreeMap<_, _> = old.fields().collect();
                for (name, field) in fields {
                    match olds.get(name.as_str()) {
                        Some(old) if !old.is_replaced_by(field) => self.pair_field(*old, field)?,
                        _ => self.added.push_back(field),
                    }
                }
            }
            _ => self.added.push_back(new),
        }
        Ok(())
    }

    fn pair_field(&mut self, old: Old<'a>, new: &'a Tree<'a>) -> Result<(), Unclear> {
        // An object that now equals another one was either edited, or overwritten with that one.
        if old.id().is_none() && !old.has_strings_of(new) {
            let mut twins = self.objects.get(new).into_iter().flatten();
            if let Some(twin) = twins.find(|twin| !twin.unknown().eq(old.unknown())) {
                return Err(if old.has_unknown() { old } else { *twin }.unclear());
            }
        }
        self.descend(old, new)
    }

    fn pair_items(&mut self, olds: &[Old<'a>], items: &'a [Tree<'a>]) -> Result<(), Unclear> {
        let mut left: HashMap<&Tree<'_>, VecDeque<usize>> = HashMap::new();
        for (at, old) in olds.iter().enumerate() {
            left.entry(old.known).or_default().push_back(at);
        }
        let unchanged: Vec<_> = items.iter().map(|item| left.get_mut(item).and_then(VecDeque::pop_front)).collect();
        let taken: HashSet<usize> = unchanged.iter().flatten().copied().collect();
        let columns = columns(olds.iter().map(|old| old.known));
        for (at, (item, unchanged)) in items.iter().zip(unchanged).enumerate() {
            if let Some(old) = unchanged.map(|at| olds[at]) {
                // Some of several items that look alike are gone, and nothing shows which.
                if !item.is_scalar() && left[item].iter().any(|other| olds[*other].stored != old.stored) {
                    return Err(old.unclear());
                }
                self.descend(old, item)?;
            } else if let Some(old) =
                olds.get(at).filter(|old| !taken.contains(&at) && old.is_edited_into(item, &columns))
            {
                self.descend(*old, item)?;
            } else {
                self.added.push_back(item);
            }
        }
        Ok(())
    }

    /// The stored object that has left its place and is now `new`.
    fn moved_to(&self, new: &'a Tree<'a>) -> Result<Option<Old<'a>>, Unclear> {
        if !matches!(new, Tree::Object(_)) {
            return Ok(None);
        }
        let alike = id_of(new).into_iter().chain([new]).filter_map(|key| self.objects.get(key)).flatten();
        let mut moved = alike.filter(|old| !self.is_paired(old) && old.has_shape_of(new));
        let Some(first) = moved.next() else { return Ok(None) };
        match moved.find(|other| other.stored != first.stored) {
            Some(other) if first.stored != first.known || other.stored != other.known => Err(first.unclear()),
            _ => Ok(Some(*first)),
        }
    }

    fn is_paired(&self, old: &Old<'a>) -> bool {
        self.paired.contains(&ptr::from_ref(old.known))
    }
}

impl<'a> Old<'a> {
    /// The stored fields that the codec does not write back.
    pub(super) fn unknown(self) -> impl Iterator<Item = (&'a String, &'a Tree<'a>)> {
        let is_object = matches!(self.known, Tree::Object(_));
        self.stored.fields().iter().filter(move |(name, _)| is_object && !self.known.fields().contains_key(*name))
    }

    fn has_unknown(self) -> bool {
        self.unknown().next().is_some()
    }

    /// The fields that are both stored and known. That leaves out defaults, which may differ from read to read.
    fn fields(self) -> impl Iterator<Item = (&'a str, Self)> {
        self.known.fields().iter().filter_map(move |(name, known)| {
            Some((name.as_str(), Self { stored: self.stored.fields().get(name)?, known }))
        })
    }

    /// The items of an array, in the codec's order. That differs from the stored order if the codec reads a set.
    fn items(self) -> Result<Vec<Self>, Unclear> {
        let (stored, known) = (self.stored.items(), self.known.items());
        if stored.len() != known.len() {
            if stored.len() > known.len() && !stored.iter().all(Tree::is_scalar) {
                return Err("the codec leaves out items of a stored array".to_owned());
            }
            return Ok(known.iter().map(|known| Self { stored: known, known }).collect());
        }
        let (stored_columns, known_columns) = (columns(stored.iter()), columns(known.iter()));
        let is_verbatim = |name: &&str| stored_columns.get(name) == known_columns.get(name);
        let verbatim: HashSet<&str> = known_columns.keys().copied().filter(is_verbatim).collect();
        let key = |item: &'a Tree<'a>| -> Vec<&'a Tree<'a>> {
            let fields = item.fields().iter().filter(|(name, _)| verbatim.contains(name.as_str()));
            fields.map(|(_, field)| field).chain([item]).filter(|part| part.is_scalar()).collect()
        };
        let mut by_key: HashMap<_, VecDeque<usize>> = HashMap::new();
        for (at, item) in stored.iter().enumerate() {
            by_key.entry(key(item)).or_default().push_back(at);
        }
        let found: Vec<_> = known.iter().map(|item| by_key.get_mut(&key(item)).and_then(VecDeque::pop_front)).collect();
        let taken: HashSet<usize> = found.iter().flatten().copied().collect();
        let mut rest = (0..stored.len()).filter(|at| !taken.contains(at));
        let item = |(known, at): (_, Option<usize>)| Some(Self { stored: &stored[at.or_else(|| rest.next())?], known });
        Ok(known.iter().zip(found).filter_map(item).collect())
    }

    fn id(self) -> Option<&'a Tree<'a>> {
        id_of(self.stored).and(id_of(self.known))
    }

    /// Whether both have the same `id`, if both have one.
    fn has_id_of(self, new: &Tree<'a>) -> Option<bool> {
        Some(self.id()? == id_of(new)?)
    }

    fn has_strings_of(self, new: &Tree<'a>) -> bool {
        self.fields().all(|(name, old)| !old.known.is_string() || new.fields().get(name) == Some(old.known))
    }

    fn has_string(self) -> bool {
        self.fields().any(|(_, old)| old.known.is_string())
    }

    fn shares_a_value_with(self, new: &Tree<'a>) -> bool {
        self.fields().any(|(name, old)| new.fields().get(name) == Some(old.known))
    }

    /// Whether `new` is an object that has at most gained fields, or at most lost some.
    fn has_shape_of(self, new: &Tree<'a>) -> bool {
        let Tree::Object(new) = new else { return false };
        let old = self.known.fields();
        old.keys().all(|name| new.contains_key(name)) || new.keys().all(|name| old.contains_key(name))
    }

    /// Whether a field now holds another object, or an object of another kind.
    fn is_replaced_by(self, new: &Tree<'a>) -> bool {
        let is_other_kind = matches!(new, Tree::Object(_)) && !self.has_shape_of(new) && !self.shares_a_value_with(new);
        self.has_id_of(new).map_or(is_other_kind, |is_same| !is_same)
    }

    /// Whether the changed item at this one's index is this item.
    fn is_edited_into(self, new: &Tree<'a>, columns: &Columns<'a>) -> bool {
        let are_arrays = matches!((self.known, new), (Tree::Array(_), Tree::Array(_)));
        let is_alike = || (self.has_string() && self.has_strings_of(new)) || self.stands_out_like(new, columns);
        are_arrays || self.has_id_of(new).unwrap_or_else(is_alike)
    }

    /// Whether `new` differs in one field, and has a string that distinguishes this item from the others.
    fn stands_out_like(self, new: &Tree<'a>, columns: &Columns<'a>) -> bool {
        let (same, changed): (Vec<_>, Vec<_>) =
            self.fields().partition(|(name, old)| new.fields().get(*name) == Some(old.known));
        let is_distinguishing = |(name, old): &(&str, Self)| {
            let column = &columns[name];
            let first = column.partition_point(|value| *value < old.known);
            old.known.is_string() && column.len() > 1 && column.get(first + 1) != Some(&old.known)
        };
        changed.len() == 1 && same.iter().any(is_distinguishing)
    }

    /// Whether an object that seems to be new could be this one, which seems to be removed.
    fn may_have_become(self, new: &Tree<'a>) -> bool {
        let is_distinctive = || self.has_string() && self.fields().count() > 1;
        let is_similar = || self.shares_a_value_with(new) || (self.has_shape_of(new) && !is_distinctive());
        self.has_id_of(new).unwrap_or_else(is_similar)
    }

    fn unclear(self) -> Unclear {
        let field = self.unknown().next().map_or_else(String::new, |(name, _)| format!(", such as {name:?},"));
        format!(
            "an object with unknown fields{field} can't be recognized in the result, as it could be by an `id` field"
        )
    }
}

fn id_of<'a>(object: &'a Tree<'a>) -> Option<&'a Tree<'a>> {
    object.fields().get("id").filter(|id| id.is_scalar() && **id != Tree::Scalar("null"))
}

fn columns<'a>(items: impl Iterator<Item = &'a Tree<'a>>) -> Columns<'a> {
    let mut columns = Columns::new();
    for (name, field) in items.flat_map(Tree::fields) {
        columns.entry(name.as_str()).or_default().push(field);
    }
    columns.values_mut().for_each(|column| column.sort());
    columns
}
