//! Sessions, which provide read-your-writes and monotonic reads. A session records which versions a user has written
//! and read, so that later reads return nothing older.

mod evidence;
mod following;
mod seen;
mod token;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::Error;
use seen::Seen;

/// Provides read-your-writes and monotonic reads for one user.
///
/// Reads through [`Bucket::session`](crate::Bucket::session) reflect everything the session has written or read, at any
/// consistency level and on any node. If that is impossible, they fail with `session_behind`. A key that was deleted or
/// has expired is reported as not found, even after its tombstones have been purged.
///
/// The session's [`token`](Self::token) fits in a cookie, so the user's next request can resume the session in another
/// process or language.
///
/// ```no_run
/// # async fn example(db: quorate::Client, cookie: &str) -> Result<String, quorate::Error> {
/// let session = quorate::Session::from_token(cookie)?;
/// let carts = db.bucket("carts").session(&session);
/// carts.put("ann", "milk").await?;
/// let cart = carts.get("ann").await?; // sees the write, whichever node answers
/// # let _ = cart;
/// # Ok(
/// session.token() // the new cookie
/// # )
/// # }
/// ```
///
/// A response that is recent enough costs nothing extra. Otherwise the client reads the key again from a majority of
/// its owners, and then from all of them. A session tracks on the order of a hundred keys and reads any others from a
/// majority. Sessions do not apply to scans and watches, and strong buckets do not need them.
#[derive(Clone, Default)]
pub struct Session(Arc<Mutex<Seen>>);

impl Session {
    /// Creates an empty session.
    pub fn new() -> Self {
        Self::default()
    }

    /// Resumes a session from its [`token`](Self::token). An empty string starts a new session.
    pub fn from_token(token: &str) -> Result<Self, Error> {
        Ok(Self(Arc::new(Mutex::new(token::parse(token)?))))
    }

    /// Returns the session's state as a string that is safe to use in a cookie or URL. It stays under 3,000 characters
    /// unless the session has written hundreds of keys at `one` or `available`.
    pub fn token(&self) -> String {
        token::to_text(&self.lock())
    }

    /// Returns a number that distinguishes this session from others.
    pub(crate) fn number(&self) -> usize {
        Arc::as_ptr(&self.0) as usize
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        // No code that holds the lock can panic halfway through a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Session({:?})", self.token())
    }
}
