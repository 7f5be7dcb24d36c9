//! Implements the Redis `EXPIRE` and `TTL` command families, and the expiry options of other commands.

use bytes::Bytes;
use quorate::hlc;

use super::{integer, is};
use crate::{
    reply::{Reply, error, quoted, refusal},
    state::{Expiry, State},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl Unit {
    pub(super) fn of_option(option: &[u8]) -> Option<Self> {
        let options = [
            ("EX", Self::Seconds),
            ("PX", Self::Milliseconds),
            ("EXAT", Self::UnixSeconds),
            ("PXAT", Self::UnixMilliseconds),
        ];
        options.into_iter().find(|(name, _)| is(option, name)).map(|(_, unit)| unit)
    }

    /// Parses the expiry of `SET` and related commands, which accept only positive amounts.
    pub(super) fn positive(self, amount: &[u8], now_ms: i64) -> Result<Expiry, Reply> {
        self.expiry(Some(integer(amount)?).filter(|amount| *amount > 0).ok_or_else(invalid)?, now_ms)
    }

    fn expiry(self, amount: i64, now_ms: i64) -> Result<Expiry, Reply> {
        let amount_ms = amount.checked_mul(self.milliseconds()).ok_or_else(invalid)?;
        let (expiry, time_ms) = match self.is_absolute() {
            true => (Expiry::At(amount_ms), amount_ms),
            false => (Expiry::After(amount_ms), now_ms.checked_add(amount_ms).ok_or_else(invalid)?),
        };
        if time_ms >= hlc::wall_ms_of(hlc::NEVER_FROM) as i64 {
            return Err(refusal("an expiry time must be before the year 10000"));
        }
        Ok(expiry)
    }

    fn milliseconds(self) -> i64 {
        if matches!(self, Self::Seconds | Self::UnixSeconds) { 1_000 } else { 1 }
    }

    fn is_absolute(self) -> bool {
        matches!(self, Self::UnixSeconds | Self::UnixMilliseconds)
    }
}

pub(super) fn expire(state: &mut State, arguments: &[Bytes], unit: Unit) -> Result<Reply, Reply> {
    const CONDITIONS: [&str; 4] = ["NX", "XX", "GT", "LT"];
    let options = &arguments[1..];
    if let Some(unknown) = options.iter().find(|option| !CONDITIONS.iter().any(|name| is(option, name))) {
        return Err(refusal(format!("Unsupported option {}", quoted(unknown))));
    }
    let [if_none, if_some, if_later, if_earlier] = CONDITIONS.map(|name| options.iter().any(|option| is(option, name)));
    if if_none && (if_some || if_later || if_earlier) || if_later && if_earlier {
        return Err(error("ERR NX and XX, GT or LT options at the same time are not compatible"));
    }
    let (expiry, now_ms) = (unit.expiry(integer(&arguments[0])?, state.now_ms)?, state.now_ms);
    let new = expiry.time_ms(now_ms).unwrap_or(i64::MAX);
    let old = if if_later || if_earlier { state.expires_ms() } else { state.expiry().time_ms(now_ms) };
    let is_refused = match old {
        None => if_some || if_later,
        Some(old) => if_none || if_later && new <= old || if_earlier && new >= old,
    };
    Ok((!is_refused && state.set_expiry(expiry)).into())
}

pub(super) fn persist(state: &mut State) -> bool {
    state.expiry() != Expiry::Never && state.set_expiry(Expiry::Never)
}

pub(super) fn remaining(state: &mut State, unit: Unit) -> Reply {
    let now_ms = state.now_ms;
    Reply::Integer(match state.entry().is_some().then(|| state.expires_ms()) {
        None => -2,
        Some(None) => -1,
        Some(Some(time_ms)) => {
            let amount_ms = if unit.is_absolute() { time_ms } else { (time_ms - now_ms).max(0) };
            (amount_ms + unit.milliseconds() / 2) / unit.milliseconds()
        }
    })
}

fn invalid() -> Reply {
    error("ERR invalid expire time")
}
