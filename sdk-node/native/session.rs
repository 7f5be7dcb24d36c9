//! Exposes read-your-writes sessions to TypeScript. Requests are encoded as bytes and can't hold an object, so they
//! refer to a session by its number in a process-wide table.

use std::{
    collections::HashMap,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
};

use napi::bindgen_prelude::Either;
use napi_derive::napi;
use quorate::Session;

use crate::failure::Failure;

/// The sessions that TypeScript holds, by number.
static SESSIONS: LazyLock<Mutex<Sessions>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Sessions {
    last: u32,
    by_number: HashMap<u32, Session>,
}

/// A session; its number is valid as long as this object.
#[napi]
pub struct NativeSession {
    number: u32,
    session: Session,
}

#[napi]
impl NativeSession {
    /// Goes on with a session by its token; the empty one begins another.
    #[napi(catch_unwind)]
    #[allow(clippy::use_self)] // The generated types need the name.
    pub fn open(token: String) -> Either<NativeSession, Failure> {
        let session = match Session::from_token(&token) {
            Ok(session) => session,
            Err(error) => return Either::B(error.into()),
        };
        let mut sessions = lock();
        let number = loop {
            sessions.last = sessions.last.wrapping_add(1).max(1);
            if !sessions.by_number.contains_key(&sessions.last) {
                break sessions.last;
            }
        };
        sessions.by_number.insert(number, session.clone());
        Either::A(Self { number, session })
    }

    /// The number that requests name it by.
    #[napi(getter, catch_unwind)]
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Goes on with it elsewhere.
    #[napi(catch_unwind)]
    pub fn token(&self) -> String {
        self.session.token()
    }
}

/// Returns the session with this number, if it exists.
pub(crate) fn numbered(number: u32) -> Option<Session> {
    lock().by_number.get(&number).cloned()
}

impl Drop for NativeSession {
    fn drop(&mut self) {
        lock().by_number.remove(&self.number);
    }
}

fn lock() -> MutexGuard<'static, Sessions> {
    SESSIONS.lock().unwrap_or_else(PoisonError::into_inner)
}
