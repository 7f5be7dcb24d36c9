//! Keeps the parts of a stored JSON value that an update's codec does not represent: the fields that its model does not
//! know, and the digits that its types do not hold.
//!
//! This is a three-way merge of the stored value, the *known* value (what the codec writes after reading the stored
//! one) and the update's result. It needs no knowledge of the model, so it serves every codec in every language.

use std::{
    collections::{BTreeMap, HashMap},
    ptr,
};

use bytes::Bytes;

use super::{
    pairing::{self, Old},
    tree::Tree,
};

/// The most kinds of unknown fields that are tested one by one. Each test decodes the whole value.
const PROBES_MAX: usize = 64;

/// Two numbers this close, relative to their size, differ only by rounding. It allows for 32-bit floats.
const ROUNDING: f64 = 1e-6;

/// What to restore in the result, by the address of a part: a field of an object, or without a name, a scalar's text.
type Kept<'a> = HashMap<*const Tree<'a>, BTreeMap<Option<&'a String>, &'a Tree<'a>>>;

/// A kind of thing to restore: a field's name with the names beside it, or `None` for the texts of scalars.
type Kind<'a> = Option<(&'a String, Vec<&'a String>)>;

/// Returns `result`, the encoded result of an update, with what the codec has left out of the `stored` values.
///
/// `reencode` decodes a value and encodes it again. `refuse` makes the error for a result in which that would be lost.
/// Values other than JSON objects and arrays are returned as they are.
pub fn keep_unknown_fields<E>(
    result: Bytes,
    stored: &[Bytes],
    mut reencode: impl FnMut(&[u8]) -> Result<Bytes, E>,
    refuse: impl Fn(String) -> E,
) -> Result<Bytes, E> {
    let refuse = |why: String| {
        refuse(format!(
            "the update would lose stored data, so its result was not sent: {why}; add the missing fields to the \
             model, or update this key as plain JSON"
        ))
    };
    let mut lossy = Vec::new();
    for stored in stored.iter().filter(|stored| matches!(stored.trim_ascii_start().first(), Some(b'{' | b'['))) {
        let known = reencode(stored)?;
        if known != stored {
            lossy.push((stored, known));
        }
    }
    let olds: Vec<_> = lossy.iter().filter_map(|(stored, known)| Tree::parse(stored).zip(Tree::parse(known))).collect();
    if olds.iter().all(|(stored, known)| stored == known) {
        return Ok(result);
    }
    let Some(new) = Tree::parse(&result) else { return Ok(result.clone()) };
    let kinds = kept_by_kind(&olds, &new).map_err(&refuse)?;
    if kinds.is_empty() {
        return Ok(result.clone());
    }

    let expected = reencode(&result)?;
    let expected = Tree::parse(&expected).map(Tree::sorted);
    let mut restore = |kinds: &[&Kept<'_>]| {
        let text = restored(&new, kinds).text();
        let reads_alike = reencode(text.as_bytes()).is_ok_and(|read| Tree::parse(&read).map(Tree::sorted) == expected);
        reads_alike.then(|| Bytes::from(text))
    };
    let mut kinds: Vec<_> = kinds.values().collect();
    if let Some(merged) = restore(&kinds) {
        return Ok(merged);
    }
    // The codec does read some of them, such as the former name of a field. Those would override the update.
    if kinds.len() <= PROBES_MAX {
        kinds.retain(|kind| restore(&[*kind]).is_some());
        if let Some(merged) = restore(&kinds) {
            return Ok(merged);
        }
    }
    Err(refuse("with its unknown fields, the result would be read back as a different value".to_owned()))
}

fn kept_by_kind<'a>(
    olds: &'a [(Tree<'a>, Tree<'a>)],
    new: &'a Tree<'a>,
) -> Result<BTreeMap<Kind<'a>, Kept<'a>>, String> {
    let mut kinds: BTreeMap<Kind<'a>, Kept<'a>> = BTreeMap::new();
    for (stored, known) in olds {
        for (old, part) in pairing::pair(Old { stored, known }, new)? {
            let address = ptr::from_ref(part);
            if old.known == part && is_rounded(old) {
                kinds.entry(None).or_default().entry(address).or_default().insert(None, old.stored);
            }
            for (name, field) in old.unknown().filter(|(name, _)| !part.fields().contains_key(*name)) {
                let kept = kinds.entry(Some((name, part.fields().keys().collect()))).or_default();
                if kept.entry(address).or_default().insert(Some(name), field).is_some_and(|other| other != field) {
                    return Err(format!("concurrent values differ in the unknown field {name:?}"));
                }
            }
        }
    }
    Ok(kinds)
}

/// Whether the codec writes a number or a time with other digits. Any other change to a scalar is the model's intent.
fn is_rounded(old: Old<'_>) -> bool {
    let (Tree::Scalar(stored), Tree::Scalar(known)) = (old.stored, old.known) else { return false };
    let number = |text: &str| text.trim_matches('"').parse::<f64>().ok();
    let may_be_time = |text: &str| text.as_bytes().get(1).is_some_and(u8::is_ascii_digit) && text.contains(':');
    stored != known
        && match number(stored).zip(number(known)) {
            Some((stored, known)) if stored.fract() == 0.0 && known.fract() == 0.0 => {
                (stored - known).abs() <= stored.abs() * f64::EPSILON
            }
            Some((stored, known)) => (stored - known).abs() <= stored.abs() * ROUNDING,
            None => may_be_time(stored) && may_be_time(known),
        }
}

fn restored<'a>(part: &'a Tree<'a>, kinds: &[&Kept<'a>]) -> Tree<'a> {
    let mut kept = kinds.iter().filter_map(|kind| kind.get(&ptr::from_ref(part))).flatten();
    match part {
        Tree::Scalar(_) => kept.next().map_or(part, |(_, stored)| *stored).clone(),
        Tree::Array(items) => Tree::Array(items.iter().map(|item| restored(item, kinds)).collect()),
        Tree::Object(fields) => {
            let known = fields.iter().map(|(name, field)| (name.clone(), restored(field, kinds)));
            let unknown = kept.filter_map(|(name, field)| Some(((*name)?.clone(), (*field).clone())));
            Tree::Object(known.chain(unknown).collect())
        }
    }
}

#[cfg(test)]
mod tests;
