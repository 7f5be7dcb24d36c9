//! Checks that a strong bucket is linearizable: every key has one value and one order of changes, and each operation
//! takes effect at one moment between its request and its reply.
//!
//! Every value that clients write names the value that it replaces, in the format `DEPTH.ITSELF.PREVIOUS.`. So all
//! observed values must form a single chain, and no operation may see an earlier position in that chain than an earlier
//! operation saw. For such writes, these two conditions are equivalent to linearizability, and checking them needs no
//! search.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use dynamo::ident::OpId;

use crate::documents::id_of;

/// A value's position in the chain of its key, and its name. The first position is 1; 0 means no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub depth: usize,
    pub name: String,
}

/// A write as its client intends it.
#[derive(Clone, Debug)]
pub struct Change {
    /// The value that this write replaces.
    pub previous: Link,
    pub name: String,
    /// The highest position that had been seen when this write was first requested.
    began: usize,
    /// True if an earlier attempt may have stored this write.
    is_unclear: bool,
}

#[derive(Debug, Default)]
struct Chain {
    /// The name of the value at each position, from 1; `None` if no operation has observed it.
    names: Vec<Option<String>>,
    /// The highest position that any completed operation has seen.
    seen: usize,
    contexts: HashMap<Bytes, Link>,
    /// Writes whose clients received an error saying that nothing was written.
    denied: BTreeSet<String>,
    /// Writes that failed their condition: the position that each expected, and the highest one seen when it began.
    refused: Vec<(usize, usize)>,
}

#[derive(Debug)]
pub struct Registers {
    chains: Vec<Chain>,
    changes: HashMap<OpId, Change>,
}

type Broken = Result<(), String>;

impl Registers {
    pub fn new(keys: usize) -> Self {
        Self { chains: (0..keys).map(|_| Chain::default()).collect(), changes: HashMap::new() }
    }

    /// Returns the highest position seen so far in a key's chain.
    pub fn seen(&self, key: usize) -> usize {
        self.chains[key].seen
    }

    /// Builds the value that follows the one read with `context`, or the first value of the chain if there is no
    /// context.
    pub fn next(&mut self, key: usize, context: Option<&Bytes>, op_id: OpId, name: String) -> Bytes {
        let absent = Link { depth: 0, name: String::new() };
        let previous = context.and_then(|context| self.chains[key].contexts.get(context).cloned()).unwrap_or(absent);
        let value = format!("{}.{name}.{}.", previous.depth + 1, previous.name);
        let began = self.chains[key].seen;
        self.changes.insert(op_id, Change { previous, name, began, is_unclear: false });
        Bytes::from(value)
    }

    /// A read that began when place `began` had been seen has found a value, or none.
    pub fn found(&mut self, key: usize, began: usize, value: Option<&Bytes>, context: &Bytes) -> Broken {
        let (link, previous) = match value {
            Some(value) => parse(value).ok_or_else(|| format!("nobody has written {value:?} to key {key}"))?,
            None => (Link { depth: 0, name: String::new() }, String::new()),
        };
        if link.depth < began {
            return Err(format!("a read of key {key} found place {}, after place {began} had been seen", link.depth));
        }
        self.chains[key].contexts.insert(context.clone(), link.clone());
        self.take_place(key, &link, &previous)
    }

    /// A write has succeeded.
    pub fn stored(&mut self, key: usize, op_id: &OpId, context: Option<&Bytes>) -> Broken {
        let Some(change) = self.changes.get(op_id).cloned() else { return Err(format!("{op_id:?} was not requested")) };
        let link = Link { depth: change.previous.depth + 1, name: change.name };
        if change.previous.depth < change.began {
            let (was, began) = (change.previous.depth, change.began);
            return Err(format!("a write of key {key} replaced place {was}, after place {began} had been seen"));
        }
        context.into_iter().for_each(|context| drop(self.chains[key].contexts.insert(context.clone(), link.clone())));
        self.take_place(key, &link, &change.previous.name)
    }

    /// A write has failed. `is_refused`: because of what it was to replace.
    pub fn failed(&mut self, key: usize, op_id: &OpId, maybe_applied: bool, is_refused: bool) -> Broken {
        let Some(change) = self.changes.get_mut(op_id) else { return Ok(()) };
        if maybe_applied || change.is_unclear {
            change.is_unclear = true;
            return Ok(());
        }
        let (name, chain) = (change.name.clone(), &mut self.chains[key]);
        if is_refused {
            chain.refused.push((change.previous.depth, change.began));
        }
        if chain.names.iter().flatten().any(|known| *known == name) {
            return Err(format!("{name} was written to key {key}, and its client was told that it was not"));
        }
        // A retry may still succeed.
        if is_refused {
            chain.denied.insert(name);
        }
        Ok(())
    }

    /// After the last read: no write may have been refused because of a value that was there all the time.
    pub fn judge_end(&self) -> Broken {
        for (key, chain) in self.chains.iter().enumerate() {
            let last = chain.names.len();
            if chain.refused.iter().any(|&(replaced, began)| replaced == last && began == last) {
                return Err(format!("a write of key {key} was refused although place {last} is still there"));
            }
        }
        Ok(())
    }

    fn take_place(&mut self, key: usize, link: &Link, previous: &str) -> Broken {
        let chain = &mut self.chains[key];
        chain.seen = chain.seen.max(link.depth);
        if chain.names.len() < link.depth {
            chain.names.resize(link.depth, None);
        }
        let before = Link { depth: link.depth.saturating_sub(1), name: previous.to_owned() };
        for Link { depth, name } in [link, &before].into_iter().filter(|link| link.depth > 0) {
            if chain.denied.contains(name) {
                return Err(format!("{name} is in key {key}, and its client was told that it is not"));
            }
            match &mut chain.names[depth - 1] {
                Some(known) if known != name => {
                    return Err(format!("place {depth} of key {key} was taken twice: by {known} and by {name}"));
                }
                place => *place = Some(name.clone()),
            }
        }
        Ok(())
    }
}

fn parse(value: &Bytes) -> Option<(Link, String)> {
    let text = std::str::from_utf8(id_of(value)).ok()?;
    let mut parts = text.split('.');
    let (depth, name, previous) = (parts.next()?.parse().ok()?, parts.next()?.to_owned(), parts.next()?.to_owned());
    Some((Link { depth, name }, previous))
}
