//! What a strong key stores for [transactions](crate::transaction): the *intents* of attempts that are not resolved yet,
//! and the values that it has saved for running backups. Both are part of the register's value, but not of its version.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Object;
use crate::{
    codec::{Buffer, Codec, Malformed, read, structure, take, variants},
    transaction::AttemptId,
};

/// The most intents that share a key.
pub const INTENTS_MAX: usize = 64;

/// Invariant: there is one intent, or all are checks, or all are additions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    pub intents: Vec<Intent>,
    pub saved: Vec<Saved>,
}

/// Reserves a key for an attempt whose condition has held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intent {
    pub effect: Effect,
    pub attempt: AttemptId,
    /// Identifies the round that set it ([`crate::transaction::Commit::tokens`]).
    pub token: u64,
    /// The clock at which its transaction began. An older transaction does not wait for a younger one.
    pub priority: u64,
    pub since_ms: u64,
}

/// What an intent does if its attempt commits. `expires` is a clock, or 0 for never.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Check,
    Put {
        expires: u64,
        value: Bytes,
    },
    Delete,
    /// Stays within its bounds whichever other additions commit. The expiry applies only to a new number.
    Add {
        by: i64,
        minimum: i64,
        maximum: i64,
        expires: u64,
    },
}

/// The key as a backup is to see it: without the transactions that the backup excludes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    pub backup: u64,
    pub clock: u64,
    pub expires: u64,
    pub value: Option<Bytes>,
}

/// What can be read from an encoded [`Pending`] without copying it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outline<'r> {
    pub(crate) has_intents: bool,
    pub(crate) has_saved: bool,
    /// The value that an intent puts, and its expiry.
    pub(crate) put: Option<(&'r [u8], u64)>,
}

const TAG_PUT: u8 = 1;

structure!(Intent { effect, attempt, token, priority, since_ms });
variants!(Effect { 0 Check, 1 Put { expires, value }, 2 Delete, 3 Add { by, minimum, maximum, expires } });
structure!(Saved { backup, clock, expires, value });

/// Both counts come first, so that an [`Outline`] needs no more than the beginning.
impl Codec for Pending {
    fn write(&self, bytes: &mut Buffer) {
        for count in [self.intents.len(), self.saved.len()] {
            u16::try_from(count).expect("intents and backups are few").write(bytes);
        }
        self.intents.iter().for_each(|intent| intent.write(bytes));
        self.saved.iter().for_each(|saved| saved.write(bytes));
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let (intents, saved): (u16, u16) = read(bytes)?;
        Ok(Self {
            intents: (0..intents).map(|_| read(bytes)).collect::<Result<_, _>>()?,
            saved: (0..saved).map(|_| read(bytes)).collect::<Result<_, _>>()?,
        })
    }
}

impl Pending {
    pub fn is_empty(&self) -> bool {
        self.intents.is_empty() && self.saved.is_empty()
    }
}

impl<'r> Outline<'r> {
    pub(crate) fn of(mut bytes: &'r [u8]) -> Self {
        let (intents, saved): (u16, u16) = read(&mut bytes).unwrap_or_default();
        let put = bytes.strip_prefix(&[TAG_PUT]).filter(|_| intents > 0).and_then(|mut rest| {
            let (expires, length): (u64, u32) = read(&mut rest).ok()?;
            Some((take(&mut rest, length as usize).ok()?, expires))
        });
        Self { has_intents: intents > 0, has_saved: saved > 0, put }
    }
}

impl Object {
    pub fn pending(&self) -> Option<&Pending> {
        self.register.as_ref()?.pending.as_deref()
    }

    /// Whether a transaction may already have replaced the value, so that it must not be returned.
    pub fn has_intents(&self) -> bool {
        self.pending().is_some_and(|pending| !pending.intents.is_empty())
    }

    /// The value that a register has saved for a backup.
    pub fn saved_for(&self, backup: u64) -> Option<&Saved> {
        self.pending()?.saved.iter().find(|saved| saved.backup == backup)
    }
}
