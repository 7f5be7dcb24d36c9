//! The envelope format of a backup's files: the content is compressed, optionally encrypted, and checksummed together
//! with the file's name.
//!
//! ```text
//! "QBAK" | format u8 | encrypted u8 | body | BLAKE3 of the name and all bytes before it
//! body: a DEFLATE stream; if encrypted, a 24-byte nonce and XChaCha20-Poly1305 of that, with the name as associated data
//! ```
//!
//! The checksum needs no key, so damage is never mistaken for a wrong key.

use std::io::{Read, Write};

use admin::AdminError;
use chacha20poly1305::{
    KeyInit, XChaCha20Poly1305,
    aead::{Aead, Payload},
};
use flate2::{Compression, bufread::DeflateDecoder, write::DeflateEncoder};

use crate::{Result, damaged, random};

const MAGIC: &[u8] = b"QBAK";
const FORMAT: u8 = 1;
/// Format number of a manifest that lists layers (incremental backups from the change log). Earlier releases must
/// refuse such a manifest rather than ignore its layers.
const FORMAT_LAYERS: u8 = 2;
const NONCE_BYTES: usize = 24;

/// Minimum length of the key material: 128 bits in hexadecimal. There is no key stretching, so a password would be too
/// weak.
const KEY_BYTES_MIN: usize = 32;

/// Context string for key derivation. Changing it changes every derived key.
const KEY_CONTEXT: &str = "quorate 2026-12 backup encryption key, version 1";

#[derive(Clone)]
pub struct Key(XChaCha20Poly1305);

impl Key {
    /// Derives the key from the contents of a key file. If the file is text, its encoding and white space are ignored.
    pub fn new(file: &[u8]) -> Result<Self> {
        let utf16 = |unit: fn([u8; 2]) -> u16| {
            let units: Vec<u16> = file[2..].as_chunks().0.iter().copied().map(unit).collect();
            String::from_utf16(&units).ok().filter(|text| text.is_ascii())
        };
        let text = match file {
            [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
            [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
            _ => String::from_utf8(file.to_vec()).ok(),
        };
        let text =
            text.map(|text| text.replace(|letter: char| letter.is_ascii_whitespace() || letter == '\u{feff}', ""));
        let secret = text.as_ref().map_or(file, String::as_bytes);
        if secret.len() < KEY_BYTES_MIN {
            let message = format!("the key has {} bytes, but needs at least {KEY_BYTES_MIN}", secret.len());
            return Err(
                AdminError::invalid(message).next("create one with `(umask 077; openssl rand -hex 32 > backup.key)`")
            );
        }
        Ok(Self(XChaCha20Poly1305::new(&blake3::derive_key(KEY_CONTEXT, secret).into())))
    }
}

pub(crate) fn seal(key: Option<&Key>, name: &str, plain: &[u8], compression: Compression) -> Result<Vec<u8>> {
    let failed = || AdminError::failed(format!("can't encode {name}; please report this bug"));
    let mut encoder = DeflateEncoder::new(Vec::new(), compression);
    let mut body = encoder.write_all(plain).and_then(|()| encoder.finish()).map_err(|_| failed())?;
    let mut sealed = [MAGIC, &[FORMAT, key.is_some().into()]].concat();
    if let Some(Key(cipher)) = key {
        let nonce: [u8; NONCE_BYTES] = random()?;
        body = cipher.encrypt(&nonce.into(), Payload { msg: &body, aad: name.as_bytes() }).map_err(|_| failed())?;
        sealed.extend(nonce);
    }
    sealed.reserve_exact(body.len() + blake3::OUT_LEN);
    sealed.extend(body);
    sealed.extend(checksum(name, &sealed));
    Ok(sealed)
}

/// Gives a sealed manifest the format that has layers.
pub(crate) fn mark_layered(name: &str, sealed: &mut Vec<u8>) {
    sealed.truncate(sealed.len() - blake3::OUT_LEN);
    sealed[MAGIC.len()] = FORMAT_LAYERS;
    let sum = checksum(name, sealed);
    sealed.extend(sum);
}

/// Verifies the checksum. Returns the format, whether the body is encrypted, and the body.
pub(crate) fn check<'a>(name: &str, sealed: &'a [u8]) -> Result<(u8, bool, &'a [u8])> {
    let intact = sealed.split_last_chunk().filter(|(bytes, sum)| checksum(name, bytes) == **sum);
    let Some([format, is_encrypted, body @ ..]) = intact.and_then(|(bytes, _)| bytes.strip_prefix(MAGIC)) else {
        return Err(damaged(name, "is truncated or altered: its checksum does not match"));
    };
    Ok((*format, *is_encrypted != 0, body))
}

pub(crate) fn open(key: Option<&Key>, name: &str, sealed: &[u8]) -> Result<Vec<u8>> {
    let (format, is_encrypted, body) = check(name, sealed)?;
    if ![FORMAT, FORMAT_LAYERS].contains(&format) {
        let message = format!("{name} has backup format {format}, but this release reads up to format {FORMAT_LAYERS}");
        return Err(AdminError::invalid(message).next("use a newer release"));
    }
    let mismatch = |problem: &str, next: &str| {
        AdminError::invalid(format!("{problem}; nothing was changed")).next(format!("{next}; a location has one key"))
    };
    let decrypted;
    let compressed = match (key, is_encrypted) {
        (None, false) => body,
        (None, true) => return Err(mismatch("the backups here are encrypted", "pass their key with --key-file")),
        // Accepting it would let anyone who can write to the storage forge a backup.
        (Some(_), false) => return Err(mismatch("the backups here are not encrypted", "omit --key-file")),
        (Some(Key(cipher)), true) => {
            let (nonce, msg) = body.split_first_chunk::<NONCE_BYTES>().ok_or_else(|| damaged(name, "has no nonce"))?;
            let result = cipher.decrypt(&(*nonce).into(), Payload { msg, aad: name.as_bytes() });
            decrypted =
                result.map_err(|_| mismatch(&format!("wrong key: it does not decrypt {name}"), "check --key-file"))?;
            &decrypted
        }
    };
    let mut plain = Vec::new();
    DeflateDecoder::new(compressed).read_to_end(&mut plain).map_err(|_| damaged(name, "can't be decompressed"))?;
    Ok(plain)
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; blake3::OUT_LEN] {
    blake3::Hasher::new().update(name.as_bytes()).update(bytes).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn every_flipped_byte_truncation_and_renaming_is_damage() {
        for key in [None, Some(&Key::new(SECRET.as_bytes()).unwrap())] {
            let sealed = seal(key, "name", b"content", Compression::fast()).unwrap();
            assert_eq!(open(key, "name", &sealed).unwrap(), b"content");
            assert_eq!(open(key, "other", &sealed).unwrap_err().code, crate::DAMAGED);
            for at in 0..sealed.len() {
                let mut flipped = sealed.clone();
                flipped[at] ^= 1;
                assert_eq!(open(key, "name", &flipped).unwrap_err().code, crate::DAMAGED);
                assert_eq!(open(key, "name", &sealed[..at]).unwrap_err().code, crate::DAMAGED);
            }
        }
    }

    #[test]
    fn a_key_survives_editors_and_no_other_key_is_accepted() {
        let key = Key::new(SECRET.as_bytes()).unwrap();
        let sealed = seal(Some(&key), "name", b"content", Compression::none()).unwrap();
        assert!(!sealed.windows(7).any(|window| window == b"content"));
        let saved = format!("\u{feff}{SECRET} \r\n");
        let utf16 = |unit: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for file in [saved.as_bytes(), &utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes)] {
            assert!(open(Some(&Key::new(file).unwrap()), "name", &sealed).is_ok());
        }
        assert!(Key::new(&SECRET.as_bytes()[1..]).is_err());
        let error = |key, sealed| open(key, "name", sealed).unwrap_err().message;
        let (other, plain) = (Key::new(&[0xff; 32]).unwrap(), seal(None, "name", b"", Compression::none()).unwrap());
        assert!(error(Some(&other), &sealed).contains("wrong key") && error(None, &sealed).contains("are encrypted"));
        assert!(error(Some(&key), &plain).contains("not encrypted"));
    }
}
