//! Writes the ZIP format of APPNOTE 6.3 as a stream, without compression.
//!
//! The checksum of a file follows its data. Streaming readers such as Java's accept that only for
//! deflated entries, so the data is in the uncompressed blocks of RFC 1951. The ZIP libraries either
//! compress such entries, which is slow, or change their names.

use bytes::BufMut;
use dfs_core::time::Timestamp;
use jiff::tz::Offset;

/// The largest uncompressed block, and the size of its header.
const BLOCK: u64 = u16::MAX as u64;
const BLOCK_HEADER: u64 = 5;
/// A field with this value is in the ZIP64 extension.
const LARGE: u64 = u32::MAX as u64;
/// The versions that readers need, and the system that has made the archive.
const VERSION: u16 = 20;
const VERSION_ZIP64: u16 = 45;
const UNIX: u16 = 3 << 8;
/// The flags of an entry.
const HAS_DESCRIPTOR: u16 = 1 << 3;
const IS_UTF8: u16 = 1 << 11;
const DEFLATED: u16 = 8;
/// The MS-DOS attribute of a directory, and the MS-DOS time of 1 January 1980.
const DOS_DIRECTORY: u32 = 0x10;
const DOS_EPOCH: u32 = 0x21 << 16;

/// The description of an entry.
pub struct Entry {
    /// At most 65,000 bytes. That of a directory ends with `/`.
    pub name: String,
    /// With the bits of the file type.
    pub mode: u32,
    pub mtime: Timestamp,
    pub size: u64,
}

/// An entry whose data is being written.
struct OpenEntry {
    entry: Entry,
    offset: u64,
    written: u64,
    crc: crc32fast::Hasher,
}

/// An archive. The caller writes exactly the announced size of each entry.
#[derive(Default)]
pub struct ZipStream {
    output: Vec<u8>,
    /// The bytes that were taken from `output`.
    taken: u64,
    index: Vec<u8>,
    entries: u64,
    open: Option<OpenEntry>,
}

impl ZipStream {
    /// Starts an entry. Returns false if the previous one lacks data.
    #[must_use]
    pub fn start(&mut self, entry: Entry) -> bool {
        if self.open.is_some() {
            return false;
        }
        let offset = self.position();
        // Streaming readers learn from the extension that the descriptor has 64-bit sizes.
        let extra = entry.extra(if entry.is_large() { &[0, 0] } else { &[] });
        let size = if entry.is_large() { u32::MAX } else { 0 };
        self.output.put_slice(b"PK\x03\x04");
        entry.put_fields(&mut self.output, [0, size, size], entry.is_large(), &extra);
        self.output.put_slice(&[entry.name.as_bytes(), &extra].concat());
        self.open = Some(OpenEntry { entry, offset, written: 0, crc: crc32fast::Hasher::new() });
        self.write(&[])
    }

    /// Appends data to the entry, and completes it at its size. Returns false beyond that.
    #[must_use]
    pub fn write(&mut self, mut bytes: &[u8]) -> bool {
        let Some(open) = &mut self.open else { return bytes.is_empty() };
        while !bytes.is_empty() && open.written < open.entry.size {
            let left = open.entry.size - open.written;
            let len = left.min(BLOCK - open.written % BLOCK);
            if open.written.is_multiple_of(BLOCK) {
                self.output.put_u8((left <= BLOCK).into());
                self.output.put_u16_le(len as u16);
                self.output.put_u16_le(!(len as u16));
            }
            let part;
            (part, bytes) = bytes.split_at(bytes.len().min(len as usize));
            self.output.put_slice(part);
            open.crc.update(part);
            open.written += part.len() as u64;
        }
        if let Some(open) = self.open.take_if(|open| open.written == open.entry.size) {
            self.complete(open);
        }
        bytes.is_empty()
    }

    /// Takes the output if it has at least `min_bytes`.
    pub fn take(&mut self, min_bytes: usize) -> Option<Vec<u8>> {
        let output = (self.output.len() >= min_bytes).then(|| std::mem::take(&mut self.output))?;
        self.taken += output.len() as u64;
        Some(output)
    }

    /// The rest of the output, with the index; `None` if the last entry lacks data.
    pub fn finish(mut self) -> Option<Vec<u8>> {
        let (start, len) = (self.position(), self.index.len() as u64);
        let out = &mut self.output;
        out.append(&mut self.index);
        if self.entries >= u16::MAX.into() || start.max(len) >= LARGE {
            out.put_slice(b"PK\x06\x06");
            // The size of the rest of this record.
            out.put_u64_le(44);
            out.put_u16_le(UNIX | VERSION_ZIP64);
            out.put_u16_le(VERSION_ZIP64);
            [0, self.entries, self.entries, len, start].into_iter().for_each(|n| out.put_u64_le(n));
            out.put_slice(b"PK\x06\x07\0\0\0\0");
            out.put_u64_le(start + len);
            // The number of disks.
            out.put_u32_le(1);
        }
        out.put_slice(b"PK\x05\x06\0\0\0\0");
        (0..2).for_each(|_| out.put_u16_le(self.entries.try_into().unwrap_or(u16::MAX)));
        [len, start].into_iter().for_each(|number| out.put_u32_le(number.min(LARGE) as u32));
        // The length of the comment.
        out.put_u16_le(0);
        self.open.is_none().then_some(self.output)
    }

    fn position(&self) -> u64 {
        self.taken + self.output.len() as u64
    }

    /// Writes the descriptor of an entry, and adds the entry to the index.
    fn complete(&mut self, OpenEntry { entry, offset, crc, .. }: OpenEntry) {
        let (crc, sizes) = (crc.finalize(), [entry.stored_size(), entry.size]);
        if entry.size > 0 {
            self.output.put_slice(b"PK\x07\x08");
            self.output.put_u32_le(crc);
            let width = if entry.is_large() { 8 } else { 4 };
            sizes.into_iter().for_each(|size| self.output.put_uint_le(size, width));
        }
        let is_large = entry.is_large() || offset >= LARGE;
        let numbers = [entry.size, entry.stored_size(), offset];
        let extra = entry.extra(if is_large { &numbers } else { &[] });
        let [size, stored, offset] = numbers.map(|n| if is_large { u32::MAX } else { n as u32 });
        let index = &mut self.index;
        index.put_slice(b"PK\x01\x02");
        index.put_u16_le(UNIX | VERSION_ZIP64);
        entry.put_fields(index, [crc, stored, size], is_large, &extra);
        // The length of the comment, the disk and the internal attributes.
        index.put_bytes(0, 6);
        index.put_u32_le(
            entry.mode << 16 | if entry.name.ends_with('/') { DOS_DIRECTORY } else { 0 },
        );
        index.put_u32_le(offset);
        index.put_slice(&[entry.name.as_bytes(), &extra].concat());
        self.entries += 1;
    }
}

impl Entry {
    fn stored_size(&self) -> u64 {
        self.size + self.size.div_ceil(BLOCK) * BLOCK_HEADER
    }

    fn is_large(&self) -> bool {
        self.stored_size() >= LARGE
    }

    /// The fields that the header and the index share. An empty entry needs no descriptor.
    fn put_fields(&self, out: &mut Vec<u8>, crc_and_sizes: [u32; 3], is_large: bool, extra: &[u8]) {
        let (flags, method) = if self.size > 0 { (HAS_DESCRIPTOR, DEFLATED) } else { (0, 0) };
        let version = if is_large { VERSION_ZIP64 } else { VERSION };
        [version, IS_UTF8 | flags, method].into_iter().for_each(|field| out.put_u16_le(field));
        out.put_u32_le(dos_time(self.mtime).unwrap_or(DOS_EPOCH));
        crc_and_sizes.into_iter().for_each(|field| out.put_u32_le(field));
        out.put_u16_le(self.name.len() as u16);
        out.put_u16_le(extra.len() as u16);
    }

    /// The extensions: ZIP64 with these numbers, and the time, because the standard field has
    /// neither a time zone nor odd seconds.
    fn extra(&self, large_numbers: &[u64]) -> Vec<u8> {
        let mut extra = Vec::new();
        if !large_numbers.is_empty() {
            extra.put_u16_le(1);
            extra.put_u16_le(8 * large_numbers.len() as u16);
            large_numbers.iter().for_each(|number| extra.put_u64_le(*number));
        }
        if let Ok(seconds) = u32::try_from(self.mtime.seconds) {
            extra.put_slice(b"UT\x05\0\x01");
            extra.put_u32_le(seconds);
        }
        extra
    }
}

/// `None` outside the years 1980 to 2107.
fn dos_time(time: Timestamp) -> Option<u32> {
    let utc = Offset::UTC.to_datetime(jiff::Timestamp::from_second(time.seconds).ok()?);
    let year = u32::try_from(utc.year() - 1980).ok().filter(|year| *year < 128)?;
    let [month, day, hour, minute, second] =
        [utc.month(), utc.day(), utc.hour(), utc.minute(), utc.second()].map(|n| n as u32);
    Some(year << 25 | month << 21 | day << 16 | hour << 11 | minute << 5 | (second / 2))
}

#[test]
fn archive_is_read_from_its_index_whatever_the_sizes_and_the_pieces() {
    use std::io::{Cursor, Read};
    let sizes = [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 2 * BLOCK].map(|size| size as usize);
    let data = Vec::from_iter((0..2 * BLOCK).map(|index| (index % 251) as u8));
    let entry = |name: String, size: usize| Entry {
        name,
        mode: 0o100_640,
        mtime: Timestamp { seconds: 1 << 30, nanos: 0 },
        size: size as u64,
    };
    let (mut stream, mut output) = (ZipStream::default(), Vec::new());
    for size in sizes {
        assert!(stream.start(entry(format!("\u{fc}:{size}"), size)));
        assert!(
            data[..size].chunks(40_000).all(|piece| stream.write(piece)) && !stream.write(b"x")
        );
        output.extend(stream.take(1).unwrap());
    }
    // More than the index can count without ZIP64.
    assert!((0..1 << 16).all(|index| stream.start(entry(index.to_string(), 0))));
    output.extend(stream.finish().unwrap());
    let mut archive = ::zip::ZipArchive::new(Cursor::new(output)).unwrap();
    assert_eq!(archive.len(), sizes.len() + (1 << 16));
    for size in sizes {
        let (mut file, mut read) =
            (archive.by_name(&format!("\u{fc}:{size}")).unwrap(), Vec::new());
        file.read_to_end(&mut read).unwrap();
        assert!(read == data[..size] && file.unix_mode() == Some(0o100_640), "{size}");
        let is_deflated = file.compression() == ::zip::CompressionMethod::Deflated;
        assert_eq!(is_deflated, size > 0, "a streaming reader finds the end of the data");
    }
    let mut short = ZipStream::default();
    assert!(short.start(entry("a".into(), 1)) && !short.start(entry("b".into(), 0)));
    assert!(short.finish().is_none());
}
