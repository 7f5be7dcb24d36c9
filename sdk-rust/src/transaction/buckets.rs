//! The handles that the actions of a transaction accept: buckets, groups, typed buckets, and a client's default bucket.

use bytes::Bytes;

use crate::{Bucket, Client, Codec, Error, Group, IntoBytes, TypedBucket};

/// A handle in which a [`Transaction`](crate::Transaction) can put a `V`: bytes or text, or a reference to a value of a
/// [`TypedBucket`].
pub trait Accepts<V>: AsRef<Bucket> {
    /// Converts a value into the bytes to store.
    fn to_stored(&self, value: V) -> Result<Bytes, Error>;
}

macro_rules! of_bytes {
    ($($handle:ty),*) => {$(
        impl AsRef<Bucket> for $handle {
            fn as_ref(&self) -> &Bucket {
                self
            }
        }

        impl<V: IntoBytes> Accepts<V> for $handle {
            fn to_stored(&self, value: V) -> Result<Bytes, Error> {
                Ok(value.into_bytes())
            }
        }
    )*};
}

of_bytes!(Bucket, Group, Client);

impl<C: Codec> AsRef<Bucket> for TypedBucket<C> {
    fn as_ref(&self) -> &Bucket {
        self.raw()
    }
}

impl<C: Codec> Accepts<&C::Value> for TypedBucket<C> {
    fn to_stored(&self, value: &C::Value) -> Result<Bytes, Error> {
        self.encode(value)
    }
}

impl<V, B: Accepts<V>> Accepts<V> for &B {
    fn to_stored(&self, value: V) -> Result<Bytes, Error> {
        B::to_stored(self, value)
    }
}
