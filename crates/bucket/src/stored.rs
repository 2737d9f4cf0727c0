//! The stored form of a value (`docs/internals/formats.md`).
//!
//! ```text
//! value   header body check
//! header  "dfsb" format:u8 codec:u8 length:u32 key:u32 salt:[u8; 32]
//! check   key 0: crc32c(context, header, body):u32; otherwise the AES-256-GCM tag
//! ```
//!
//! Numbers are little-endian. The context names the volume and the key, so a value is valid in one
//! place only. Each value is encrypted with a key of its own, which is derived from the salt.

use crate::keys::{Keys, random};
use crate::s3::{compress, decompress};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use bytes::{Buf, Bytes};
use dfs_core::{Code, FsError, Result};

const MAGIC: &[u8; 4] = b"dfsb";
const FORMAT: u8 = 1;
const RAW: u8 = 0;
const ZSTD: u8 = 1;
const SALT: usize = 32;
pub(crate) const HEADER: usize = 14 + SALT;
/// Most bytes of content, which bounds the memory for a forged header.
pub(crate) const LENGTH_MAX: usize = 64 << 20;
/// A key encrypts one value, so the nonce can be constant.
const NONCE: [u8; 12] = [0; 12];

struct Header<'a> {
    codec: u8,
    len: usize,
    key: u32,
    salt: &'a [u8],
}

fn header(value: &[u8]) -> Result<Header<'_>, &'static str> {
    let fields = value.get(..HEADER).and_then(|header| header.strip_prefix(MAGIC));
    let mut fields = fields.ok_or("is cut off or was not written by dfs")?;
    if fields.get_u8() != FORMAT {
        return Err("is corrupt or has a newer format");
    }
    let (codec, len, key) = (fields.get_u8(), fields.get_u32_le() as usize, fields.get_u32_le());
    let header = Header { codec, len, key, salt: fields };
    Some(header).filter(|_| len <= LENGTH_MAX).ok_or("has an invalid length")
}

/// The length of the content, from the unverified start of a value.
pub(crate) fn content_len(start: &[u8]) -> Result<u64, &'static str> {
    Ok(header(start)?.len as u64)
}

/// The ID of the data key, from the unverified start of a value.
pub(crate) fn data_key(start: &[u8]) -> Option<u32> {
    Some(header(start).ok()?.key)
}

/// Compresses content if that saves an eighth, and encrypts it if there is a key.
pub(crate) fn seal(keys: &Keys, context: &str, content: &[u8]) -> Result<Bytes> {
    if content.len() > LENGTH_MAX {
        return Err(FsError::new(Code::FileTooBig, format!("{context} is too large for a bucket")));
    }
    let (key, salt) = (keys.current(), random::<SALT>()?);
    let mut value = Vec::with_capacity(HEADER + content.len() + AES_256_GCM.tag_len());
    value.resize(HEADER, 0);
    let is_compressed = compress(content, content.len() - content.len().div_ceil(8), &mut value);
    if !is_compressed {
        value.extend_from_slice(content);
    }
    let codes = [FORMAT, if is_compressed { ZSTD } else { RAW }];
    let len = (content.len() as u32).to_le_bytes();
    let header = [&MAGIC[..], &codes, &len, &key.to_le_bytes(), &salt].concat();
    value[..HEADER].copy_from_slice(&header);
    let Some(secret) = keys.get(key) else {
        value.extend(checksum(context, &value));
        return Ok(value.into());
    };
    let (nonce, aad) = (Nonce::assume_unique_for_key(NONCE), associated(context, &header));
    let tag = cipher(secret, &salt)
        .and_then(|key| key.seal_in_place_separate_tag(nonce, aad, &mut value[HEADER..]).ok());
    value.extend(tag.ok_or(FsError::new(Code::Io, "cannot encrypt a value"))?.as_ref());
    Ok(value.into())
}

/// Verifies a value and returns its content. The error completes a sentence about the value.
pub(crate) fn open(keys: &Keys, context: &str, value: Bytes) -> Result<Bytes, &'static str> {
    let Header { codec, len, key, salt } = header(&value)?;
    // With keys, a value that is not encrypted is forged.
    let body = if keys.current() == 0 {
        let (checked, sum) = value.split_last_chunk().ok_or("is cut off")?;
        if key != 0 || checked.len() < HEADER || *sum != checksum(context, checked) {
            return Err("does not match its checksum");
        }
        value.slice(HEADER..checked.len())
    } else {
        let secret = keys.get(key).ok_or("is corrupt or has a key of a later rotation")?;
        let (cipher, aad) = (cipher(secret, salt), associated(context, &value[..HEADER]));
        let (mut value, nonce) = (Vec::from(value), Nonce::assume_unique_for_key(NONCE));
        let body = cipher.and_then(|key| key.open_in_place(nonce, aad, &mut value[HEADER..]).ok());
        let end = HEADER + body.ok_or("fails its integrity check")?.len();
        Bytes::from(value).slice(HEADER..end)
    };
    let content = match codec {
        RAW => Some(body),
        ZSTD => decompress(&body, len).map(Bytes::from),
        _ => None,
    };
    content.filter(|content| content.len() == len).ok_or("cannot be decompressed")
}

fn checksum(context: &str, bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(context.as_bytes()), bytes).to_le_bytes()
}

fn associated(context: &str, header: &[u8]) -> Aad<Vec<u8>> {
    Aad::from([header, context.as_bytes()].concat())
}

fn cipher(secret: &[u8], salt: &[u8]) -> Option<LessSafeKey> {
    let extracted = Salt::new(HKDF_SHA256, salt).extract(secret);
    let key = extracted.expand(&[b"dfs bucket 1"], &AES_256_GCM).ok()?;
    Some(LessSafeKey::new(UnboundKey::from(key)))
}
