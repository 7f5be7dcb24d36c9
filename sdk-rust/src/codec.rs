//! Typed buckets, which encode and decode values as text, JSON or with a custom codec.
//!
//! ```no_run
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Product {
//!     price: u32,
//! }
//!
//! # async fn example(db: quorate::Client) -> Result<(), quorate::Error> {
//! let products = db.bucket("products").json::<Product>();
//! products.put("tea", &Product { price: 420 }).await?;
//! let price = products.get_value("tea").await?.map(|product| product.price);
//! # Ok(())
//! # }
//! ```

mod pairing;
mod tree;
mod unknown_fields;

use std::{any::type_name, fmt, marker::PhantomData};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::{Bucket, Delete, Error, Found, IntoBytes, Merged, Put, Stored, Updated, error::Origin};

// For the language bindings, whose codecs are not `Codec`s.
#[doc(hidden)]
pub use unknown_fields::keep_unknown_fields;

/// Why a codec rejected a value.
pub type CodecError = Box<dyn std::error::Error + Send + Sync>;

/// Converts between values and the bytes that are stored.
pub trait Codec {
    /// The type of the values.
    type Value;

    /// Encodes a value. Equal values should give equal bytes, because siblings with equal bytes count as one value.
    fn encode(&self, value: &Self::Value) -> Result<Bytes, CodecError>;

    /// Decodes a stored value.
    fn decode(&self, bytes: &[u8]) -> Result<Self::Value, CodecError>;
}

/// UTF-8 text.
#[derive(Clone, Copy, Debug, Default)]
pub struct Text;

/// JSON, written with sorted names and no spaces.
pub struct Json<T>(PhantomData<fn(T) -> T>);

/// A bucket whose values pass through a [`Codec`]. Created by [`Bucket::json`], [`Bucket::text`] or [`Bucket::codec`].
///
/// A stored value that the codec rejects gives [`Error::Decode`]. A value that it can't encode gives
/// [`Error::InvalidRequest`].
#[derive(Clone, Debug)]
pub struct TypedBucket<C> {
    bucket: Bucket,
    codec: C,
}

impl Bucket {
    /// Returns a handle whose values are `T`, stored as JSON. It keeps this handle's options.
    pub fn json<T: Serialize + DeserializeOwned>(&self) -> TypedBucket<Json<T>> {
        self.codec(Json::default())
    }

    /// Returns a handle whose values are strings. It keeps this handle's options.
    pub fn text(&self) -> TypedBucket<Text> {
        self.codec(Text)
    }

    /// Returns a handle whose values pass through `codec`. It keeps this handle's options.
    pub fn codec<C: Codec>(&self, codec: C) -> TypedBucket<C> {
        TypedBucket { bucket: self.clone(), codec }
    }
}

impl Found {
    /// Returns the value as text. Fails with [`Error::Decode`] unless it is UTF-8, and like [`Found::value`].
    pub fn text(&self) -> Result<&str, Error> {
        str::from_utf8(self.value()?).map_err(|why| undecodable::<str>(self.origin(), &why))
    }

    /// Parses the value as JSON. Fails with [`Error::Decode`] unless it is a `T`, and like [`Found::value`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(self.value()?).map_err(|why| undecodable::<T>(self.origin(), &why))
    }
}

impl<C: Codec> TypedBucket<C> {
    /// Returns the underlying bucket, for the calls that this handle lacks.
    pub fn raw(&self) -> &Bucket {
        &self.bucket
    }

    /// Reads a key's value. Returns `None` if it has none, and [`Error::Siblings`] if it has several.
    pub async fn get_value(&self, key: impl IntoBytes) -> Result<Option<C::Value>, Error> {
        self.bucket.get(key).await?.map(|found| self.value_of(&found)).transpose()
    }

    /// Decodes the result of another call, such as a renewing read, a scan or a group's list.
    pub fn value_of(&self, found: &Found) -> Result<C::Value, Error> {
        self.decode_at(found.origin(), found.value()?)
    }

    /// Decodes stored bytes, such as a sibling or the value of a watched change.
    pub fn decode(&self, bytes: &[u8]) -> Result<C::Value, Error> {
        self.decode_at(None, bytes)
    }

    /// Writes a value. See [`Bucket::put`].
    pub fn put(&self, key: impl IntoBytes, value: &C::Value) -> Put {
        match self.encode(value) {
            Ok(bytes) => self.bucket.put(key, bytes),
            Err(error) => Put(self.bucket.put(key, Bytes::new()).0.failing(error)),
        }
    }

    /// Deletes a key. See [`Bucket::delete`].
    pub fn delete(&self, key: impl IntoBytes) -> Delete {
        self.bucket.delete(key)
    }

    /// Performs a read-modify-write. See [`Bucket::update`]. A value that can't be decoded is not overwritten.
    ///
    /// If the codec writes JSON, stored fields that it does not know are kept, and so are all digits of the numbers that
    /// `merge` leaves unchanged. Where that would need a guess, the update fails with [`Error::InvalidRequest`].
    pub async fn update(
        &self,
        key: impl IntoBytes,
        mut merge: impl FnMut(Vec<C::Value>) -> C::Value,
    ) -> Result<Stored, Error> {
        Ok(self.update_encoded(key.into_bytes(), |values| Merged::Value(merge(values))).await?.stored)
    }

    /// Performs a read-modify-write that can also delete or keep the value. See [`Bucket::update_with`].
    pub async fn update_with(
        &self,
        key: impl IntoBytes,
        merge: impl FnMut(Vec<C::Value>) -> Merged<C::Value>,
    ) -> Result<Updated<C::Value>, Error> {
        let key = key.into_bytes();
        let Updated { values, stored } = self.update_encoded(key.clone(), merge).await?;
        let values = self.decode_all(&key, &values).map_err(Error::with_something_applied)?;
        Ok(Updated { values, stored })
    }

    async fn update_encoded(
        &self,
        key: Bytes,
        mut merge: impl FnMut(Vec<C::Value>) -> Merged<C::Value>,
    ) -> Result<Updated, Error> {
        let merge_bytes =
            |values: &[Bytes]| merge(self.decode_all(&key, values)?).try_map(|value| self.encode_over(&value, values));
        self.bucket.try_update(key.clone(), merge_bytes).await
    }

    fn decode_all(&self, key: &Bytes, values: &[Bytes]) -> Result<Vec<C::Value>, Error> {
        let origin = Origin::of(&self.bucket.address(key.clone()));
        values.iter().map(|bytes| self.decode_at(Some(&origin), bytes)).collect()
    }

    pub(crate) fn encode(&self, value: &C::Value) -> Result<Bytes, Error> {
        let invalid = |why| Error::invalid(format!("the value can't be encoded: {why}; it was not sent"));
        self.codec.encode(value).map_err(invalid)
    }

    /// Encodes the result of an update that has read `stored`.
    fn encode_over(&self, value: &C::Value, stored: &[Bytes]) -> Result<Bytes, Error> {
        keep_unknown_fields(self.encode(value)?, stored, |bytes| self.encode(&self.decode(bytes)?), Error::invalid)
    }

    fn decode_at(&self, origin: Option<&Origin>, bytes: &[u8]) -> Result<C::Value, Error> {
        self.codec.decode(bytes).map_err(|why| undecodable::<C::Value>(origin, &why))
    }
}

impl Codec for Text {
    type Value = String;

    fn encode(&self, value: &String) -> Result<Bytes, CodecError> {
        Ok(Bytes::copy_from_slice(value.as_bytes()))
    }

    fn decode(&self, bytes: &[u8]) -> Result<String, CodecError> {
        Ok(str::from_utf8(bytes)?.to_owned())
    }
}

impl<T: Serialize + DeserializeOwned> Codec for Json<T> {
    type Value = T;

    fn encode(&self, value: &T) -> Result<Bytes, CodecError> {
        let mut value = serde_json::to_value(value)?;
        // Any crate in the application's build may enable serde_json's `preserve_order`.
        value.sort_all_objects();
        Ok(serde_json::to_vec(&value)?.into())
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

// Deriving these would require them of `T`.
impl<T> Default for Json<T> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T> Clone for Json<T> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<T> fmt::Debug for Json<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Json<{}>", type_name::<T>())
    }
}

fn undecodable<T: ?Sized>(origin: Option<&Origin>, why: &dyn fmt::Display) -> Error {
    let place = origin.map_or_else(String::new, |origin| format!(" of {origin}"));
    Error::decode(format!("the value{place} can't be decoded as {}: {why}", type_name::<T>()))
}
