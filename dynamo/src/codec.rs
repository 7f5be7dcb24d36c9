//! The binary encoding of the cluster's shared state and of the messages between nodes that have no schema. Records and
//! other data on the path of reads and writes have their own, more compact encodings.
//!
//! Fields are written in order, and integers big-endian. A `u32` count precedes a sequence, and a tag precedes an enum
//! variant. Much of this is stored on disk, so tags and field orders never change; new variants get new tags.
//!
//! Decoding is safe for untrusted input: it never panics, and allocates only for elements that it has read.

use alloc::{borrow::Cow, boxed::Box, collections::BTreeMap, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;

/// The maximum number of elements in a sequence. It bounds the memory that a short message can make a node allocate.
const ELEMENTS_MAX: u32 = 1 << 20;

pub type Buffer = Vec<u8>;

pub trait Codec: Sized {
    fn write(&self, bytes: &mut Buffer);

    /// Consumes a value from the front.
    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed>;

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    /// Reads a value that takes up all the bytes.
    fn decode(mut bytes: &[u8]) -> Result<Self, Malformed> {
        let value = Self::read(&mut bytes)?;
        expect_end(bytes).map(|()| value)
    }
}

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("the data is truncated")]
    Truncated,
    #[error("the data is followed by {0} trailing bytes")]
    Trailing(usize),
    #[error("{value} is not a valid {field}: the data is damaged or was written by a newer version")]
    Choice { field: &'static str, value: u8 },
    #[error("the entries of a map are out of order")]
    Order,
    #[error("the data has an invalid {0}")]
    Invalid(&'static str),
}

/// [`Codec::read`], for a type that is inferred.
pub fn read<T: Codec>(bytes: &mut &[u8]) -> Result<T, Malformed> {
    T::read(bytes)
}

pub(crate) fn take<'b>(bytes: &mut &'b [u8], length: usize) -> Result<&'b [u8], Malformed> {
    bytes.split_off(..length).ok_or(Malformed::Truncated)
}

pub(crate) fn expect_end(rest: &[u8]) -> Result<(), Malformed> {
    if rest.is_empty() { Ok(()) } else { Err(Malformed::Trailing(rest.len())) }
}

/// A count that doesn't fit saturates, and is then refused when it is read.
pub(crate) fn write_count(count: usize, bytes: &mut Buffer) {
    u32::try_from(count).unwrap_or(u32::MAX).write(bytes);
}

/// Every element takes at least a byte.
fn read_count(bytes: &mut &[u8]) -> Result<u32, Malformed> {
    u32::read(bytes).and_then(|count| if count as usize > bytes.len() { Err(Malformed::Truncated) } else { Ok(count) })
}

/// Writes a map whose values depend on the format's version.
pub(crate) fn write_map<K: Codec, V>(map: &BTreeMap<K, V>, bytes: &mut Buffer, write_value: impl Fn(&V, &mut Buffer)) {
    write_count(map.len(), bytes);
    for (key, value) in map {
        key.write(bytes);
        write_value(value, bytes);
    }
}

/// The keys must ascend, so that a map has only one encoding. Only the input limits their number, because merges can
/// exceed any other limit.
pub(crate) fn read_map<K: Codec + Ord, V>(
    bytes: &mut &[u8],
    read_value: impl Fn(&mut &[u8]) -> Result<V, Malformed>,
) -> Result<BTreeMap<K, V>, Malformed> {
    let mut map = BTreeMap::new();
    for _ in 0..read_count(bytes)? {
        let key = K::read(bytes)?;
        if map.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err(Malformed::Order);
        }
        map.insert(key, read_value(bytes)?);
    }
    Ok(map)
}

/// Writes values one after the other.
macro_rules! write_all {
    ($bytes:ident, $($value:expr),+) => {{ $($value.write($bytes);)+ }};
}

/// Encodes a struct as these fields, in this order.
#[macro_export]
macro_rules! structure {
    ($name:ident $(<$generic:ident>)? { $($field:tt),+ $(,)? }) => {
        impl $(<$generic: $crate::codec::Codec>)? $crate::codec::Codec for $name $(<$generic>)? {
            fn write(&self, bytes: &mut $crate::codec::Buffer) {
                $($crate::codec::Codec::write(&self.$field, bytes);)+
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, $crate::codec::Malformed> {
                Ok(Self { $($field: $crate::codec::read(bytes)?),+ })
            }
        }
    };
}

/// Encodes an enum as a tag and the variant's fields.
#[macro_export]
macro_rules! variants {
    ($name:ident $(<$($generic:ident),+>)? {
        $($tag:literal $variant:ident $(($($item:ident),+))? $({ $($field:ident),+ })?),+ $(,)?
    }) => {
        impl $(<$($generic: $crate::codec::Codec),+>)? $crate::codec::Codec for $name $(<$($generic),+>)? {
            fn write(&self, bytes: &mut $crate::codec::Buffer) {
                match self {
                    $(Self::$variant $(($($item),+))? $({ $($field),+ })? => {
                        bytes.push($tag);
                        $($($crate::codec::Codec::write($item, bytes);)+)?
                        $($($crate::codec::Codec::write($field, bytes);)+)?
                    })+
                }
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, $crate::codec::Malformed> {
                match $crate::codec::read::<u8>(bytes)? {
                    $($tag => {
                        $($(let $item = $crate::codec::read(bytes)?;)+)?
                        $($(let $field = $crate::codec::read(bytes)?;)+)?
                        Ok(Self::$variant $(($($item),+))? $({ $($field),+ })?)
                    })+
                    value => Err($crate::codec::Malformed::Choice { field: stringify!($name), value }),
                }
            }
        }
    };
}

/// Encodes a type as another one. The conversion back returns `None` for an invalid value.
macro_rules! converted {
    ($name:ty as $form:ty, $to:expr, $from:expr) => {
        impl $crate::codec::Codec for $name {
            fn write(&self, bytes: &mut $crate::codec::Buffer) {
                let convert: fn(&Self) -> $form = $to;
                $crate::codec::Codec::write(&convert(self), bytes);
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, $crate::codec::Malformed> {
                let convert: fn($form) -> Option<Self> = $from;
                convert($crate::codec::read(bytes)?).ok_or($crate::codec::Malformed::Invalid(stringify!($name)))
            }
        }
    };
}

macro_rules! integers {
    ($($name:ty),+) => {
        $(converted!($name as [u8; size_of::<$name>()], |it| it.to_be_bytes(), |it| Some(Self::from_be_bytes(it)));)+
    };
}

macro_rules! pointers {
    ($($name:ident),+) => {$(
        impl<T: Codec> Codec for $name<T> {
            fn write(&self, bytes: &mut Buffer) {
                T::write(self, bytes);
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
                T::read(bytes).map(Self::new)
            }
        }
    )+};
}

pub(crate) use {converted, write_all};
pub use {structure, variants};

integers!(u8, u16, u32, u64, u128, i64);
pointers!(Box, Arc);
converted!(() as [u8; 0], |()| [], |[]| Some(()));
converted!(bool as u8, |flag| (*flag).into(), |byte| (byte <= 1).then_some(byte == 1));
converted!(String as Bytes, |text| text.clone().into(), |bytes| Self::from_utf8(bytes.into()).ok());
converted!(Cow<'static, str> as String, |text| text.as_ref().into(), |text| Some(text.into()));
variants!(Option<T> { 0 None, 1 Some(value) });
variants!(Result<T, E> { 0 Ok(value), 1 Err(error) });

impl<const LENGTH: usize> Codec for [u8; LENGTH] {
    fn write(&self, bytes: &mut Buffer) {
        bytes.extend_from_slice(self);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        take(bytes, LENGTH)?.try_into().map_err(|_| Malformed::Truncated)
    }
}

impl Codec for Bytes {
    fn write(&self, bytes: &mut Buffer) {
        write_count(self.len(), bytes);
        bytes.extend_from_slice(self);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let length = u32::read(bytes)?;
        take(bytes, length as usize).map(Self::copy_from_slice)
    }
}

impl<T: Codec> Codec for Vec<T> {
    fn write(&self, bytes: &mut Buffer) {
        write_count(self.len(), bytes);
        self.iter().for_each(|item| item.write(bytes));
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        match read_count(bytes)? {
            count @ ..=ELEMENTS_MAX => (0..count).map(|_| T::read(bytes)).collect(),
            _ => Err(Malformed::Invalid("number of elements")),
        }
    }
}

impl<K: Codec + Ord, V: Codec> Codec for BTreeMap<K, V> {
    fn write(&self, bytes: &mut Buffer) {
        write_map(self, bytes, V::write);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        read_map(bytes, V::read)
    }
}

impl<A: Codec, B: Codec> Codec for (A, B) {
    fn write(&self, bytes: &mut Buffer) {
        write_all!(bytes, self.0, self.1);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok((A::read(bytes)?, B::read(bytes)?))
    }
}
