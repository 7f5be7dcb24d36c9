//! The causal context (Dynamo's vector clock): an opaque token that identifies the versions that a read returned.

use std::{
    fmt,
    hash::{Hash, Hasher},
    str::FromStr,
};

use base64::{Engine as _, display::Base64Display, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use dynamo::token;

use crate::Error;

/// The maximum size of a context that a node accepts, in bytes.
const CONTEXT_BYTES_MAX: usize = schema::convert::CONTEXT_BYTES_MAX;

/// A causal context: an opaque token that identifies the versions of a key that a read returned.
///
/// Pass it to a put or delete to replace exactly those versions. A context is valid only for its own key; nodes reject
/// it for any other. It is immutable, and its text form is base64url in every client and in the CLI.
#[derive(Clone)]
pub struct Context {
    token: Bytes,
    /// Whether its read found no value. The token can't tell: it stays the same when a value expires.
    is_of_absent_key: bool,
}

impl Context {
    /// The empty context. A put with this context replaces nothing and adds a sibling.
    pub const EMPTY: Self = Self::sealed(Bytes::new());

    /// The context for put-if-absent: the put fails with [`Error::Conflict`] if the key has a value. Exactly one of
    /// several concurrent writers succeeds. Requires a strong bucket.
    pub const ABSENT: Self = Self::sealed(Bytes::from_static(&token::ABSENT));

    /// Returns the context as bytes, for storage or transmission.
    pub fn as_bytes(&self) -> &[u8] {
        &self.token
    }

    /// Restores a context from the output of [`Context::as_bytes`]. Nodes validate it when it is used.
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Result<Self, Error> {
        let bytes = bytes.into();
        if bytes.len() > CONTEXT_BYTES_MAX {
            let message = format!("context: {} bytes, but at most {CONTEXT_BYTES_MAX} are allowed", bytes.len());
            return Err(Error::too_large(message));
        }
        Ok(Self::sealed(bytes))
    }

    /// For a write in a strong bucket that depends on the expiry that was read: it also conflicts with a later touch.
    #[doc(hidden)]
    pub fn untouched(&self, expires: u64) -> Self {
        Self::sealed(token::untouched(&self.token, expires))
    }

    /// Marks it as the context of a read that found no value.
    #[doc(hidden)]
    #[must_use]
    pub fn of_absent_key(self) -> Self {
        Self { is_of_absent_key: true, ..self }
    }

    /// Returns whether this is the empty context.
    pub fn is_empty(&self) -> bool {
        self.token.is_empty()
    }

    pub(crate) const fn sealed(token: Bytes) -> Self {
        Self { token, is_of_absent_key: false }
    }

    /// Whether a transaction's condition with this context is that the key has no value.
    pub(crate) fn expects_no_value(&self) -> bool {
        self.is_of_absent_key || *self == Self::ABSENT
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        self.token
    }
}

impl PartialEq for Context {
    fn eq(&self, other: &Self) -> bool {
        self.token == other.token
    }
}

impl Eq for Context {}

impl Hash for Context {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.token.hash(hasher);
    }
}

impl fmt::Display for Context {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        Base64Display::new(&self.token, &URL_SAFE_NO_PAD).fmt(formatter)
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Context({self})")
    }
}

impl FromStr for Context {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        // Some encoders add padding. Padding alone is invalid, and must not be mistaken for the empty context, which
        // replaces nothing.
        let bare = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
        if bare.is_empty() && !text.is_empty() {
            return Err(Error::invalid("context: not base64url (only padding)"));
        }
        let bytes = URL_SAFE_NO_PAD
            .decode(bare)
            .map_err(|error| Error::invalid(format!("context: not base64url ({error})")))?;
        Self::from_bytes(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::Context;

    #[test]
    fn a_context_survives_its_text_form() {
        for bytes in [&b""[..], b"\x00\xff\xfe", b"abcd", b"12345"] {
            let context = Context::from_bytes(bytes.to_vec()).unwrap();
            assert_eq!(context.to_string().parse::<Context>().unwrap(), context);
        }
        assert_eq!(Context::EMPTY.to_string(), "");
        assert_eq!("AA".parse::<Context>().unwrap(), Context::ABSENT);
    }

    #[test]
    fn text_that_is_no_context_is_refused() {
        assert!("with spaces".parse::<Context>().is_err());
        assert!("=".parse::<Context>().is_err());
        assert!("====".parse::<Context>().is_err());
        assert_eq!("YWI=".parse::<Context>().unwrap(), "YWI".parse::<Context>().unwrap());
        assert!("A".repeat(20_000).parse::<Context>().is_err());
    }
}
