//! The `IntoBytes` trait, which lets callers pass keys and values as strings, slices, vectors or `Bytes`.

use bytes::Bytes;

/// Conversion into [`Bytes`]. Owned data is moved and borrowed data is copied.
pub trait IntoBytes {
    /// Performs the conversion.
    fn into_bytes(self) -> Bytes;
}

/// Implements the trait for types that share a conversion.
macro_rules! convert_with {
    ($convert:path: $($source:ty),+) => {$(
        impl IntoBytes for $source {
            fn into_bytes(self) -> Bytes {
                $convert(self)
            }
        }
    )+};
}

convert_with!(Bytes::from: Bytes, Vec<u8>, String);
convert_with!(Bytes::clone: &Bytes);
convert_with!(copy: &str, &String, &[u8], &Vec<u8>);

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

impl<const LENGTH: usize> IntoBytes for &[u8; LENGTH] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const LENGTH: usize> IntoBytes for [u8; LENGTH] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}
