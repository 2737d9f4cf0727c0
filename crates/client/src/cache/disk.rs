//! I/O helpers for the cache's local file system, and their error messages.

use dfs_core::range::{Range, RangeSet};
use dfs_core::{Code, FsError, errno};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::uio::pwritev;
use nix::unistd::{Whence, lseek};
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// Granularity in bytes at which all known file systems free space.
pub const DISK_BLOCK: u64 = 4096;
/// Size and alignment of the steps in which application data is written. On ext4 (Linux 6.18) a
/// later 4 KiB overwrite takes 2.5 us with steps of 256 KiB, 3.4 us with 512 KiB and 6.2 us with 1
/// MiB. Steps of 64 KiB make reads slower.
pub const WRITE_STEP: u64 = 256 * 1024;
/// Write step for fetched data. It is larger because the data is about to be read, and a mapping
/// takes one page fault per step (docs/internals/design/client-cache.md).
pub const FILL_STEP: u64 = 512 * 1024;
/// Maximum number of buffers per call (writev(2), "C library/kernel differences").
const IOV_MAX: usize = 1024;
/// Unit of `st_blocks` (stat(2)).
const STAT_BLOCK: u64 = 512;

/// Converts a failed system call on a cache file. An exceeded quota is reported as a full disk.
pub fn io_error(what: &str, path: &Path, e: &io::Error) -> FsError {
    let code = match e.raw_os_error().map_or(Code::Io, errno::code_of) {
        Code::QuotaExceeded => Code::NoSpace,
        code => code,
    };
    FsError::new(code, format!("cannot {what} {}: {e}", path.display()))
}

/// Whether the process or the system has no file descriptor left.
pub fn is_out_of_descriptors(e: &io::Error) -> bool {
    matches!(e.raw_os_error().map(Errno::from_raw), Some(Errno::EMFILE | Errno::ENFILE))
}

/// Reads `range` into `buf`, replacing its contents. Bytes past the end of the file are zero.
pub fn read_zero_filled(file: &File, range: Range, buf: &mut Vec<u8>) -> io::Result<()> {
    buf.clear();
    let len =
        usize::try_from(range.len()).map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?;
    buf.resize(len, 0);
    let mut done = 0;
    while done < len {
        match file.read_at(&mut buf[done..], range.start + done as u64) {
            Ok(0) => break,
            Ok(n) => done += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Writes `pieces` consecutively from `start`, splitting at each multiple of `step`. A file system
/// keeps the data of one write in one folio, and each later small write scans the whole folio.
pub fn write_in_steps(file: &File, mut start: u64, pieces: &[&[u8]], step: u64) -> io::Result<()> {
    let mut together = Vec::with_capacity(pieces.len());
    let mut end = start;
    for piece in pieces {
        let mut rest = *piece;
        while !rest.is_empty() {
            let (now, then) = rest.split_at(rest.len().min((step - end % step) as usize));
            together.push(IoSlice::new(now));
            end += now.len() as u64;
            rest = then;
            if end.is_multiple_of(step) {
                write_all_vectored(file, start, &mut together)?;
                together.clear();
                start = end;
            }
        }
    }
    write_all_vectored(file, start, &mut together)
}

fn write_all_vectored(file: &File, mut at: u64, mut left: &mut [IoSlice<'_>]) -> io::Result<()> {
    while !left.is_empty() {
        let off = i64::try_from(at).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        match pwritev(file, &left[..left.len().min(IOV_MAX)], off) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                at += written as u64;
                IoSlice::advance_slices(&mut left, written);
            }
            Err(Errno::EINTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// Appends `range` to `buf`; bytes past the end of the file are zero.
pub fn append_zero_filled(file: &File, range: Range, buf: &mut Vec<u8>) -> io::Result<()> {
    let len =
        usize::try_from(range.len()).map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?;
    let (start, mut filled) = (buf.len(), 0);
    buf.resize(start + len, 0);
    // One call, where `read_to_end` would make the disk serve several of growing length.
    while filled < len {
        match file.read_at(&mut buf[start + filled..], range.start + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Punches a hole over `range`, keeping the file length. Does nothing on a file system without
/// holes, which is safe because punched bytes are never read.
pub fn punch(file: &File, range: Range) -> io::Result<()> {
    let Ok(start) = i64::try_from(range.start) else { return Ok(()) };
    let len = range.len().min(i64::MAX as u64 - range.start);
    if len == 0 {
        return Ok(());
    }
    let how = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, how, start, len as i64) {
        Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

/// Punches a hole over `range`. Returns whether the file system supports that.
pub fn can_punch(file: &File, range: Range) -> io::Result<bool> {
    let how = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let (Ok(start), Ok(len)) = (i64::try_from(range.start), i64::try_from(range.len())) else {
        return Ok(false);
    };
    match fallocate(file, how, start, len) {
        Ok(()) => Ok(true),
        Err(Errno::EOPNOTSUPP) => Ok(false),
        Err(e) => Err(e.into()),
    }
}

/// Bytes the file takes on disk.
pub fn allocated(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.blocks() * STAT_BLOCK)
}

/// The ranges of a file that are not holes. Some file systems report the whole file.
pub fn stored_ranges(file: &File) -> io::Result<RangeSet> {
    let (mut stored, mut end) = (RangeSet::new(), 0);
    loop {
        let start = match lseek(file, end, Whence::SeekData) {
            Err(Errno::ENXIO) => return Ok(stored),
            start => start?,
        };
        end = lseek(file, start, Whence::SeekHole)?.max(start + 1);
        stored.insert(Range::new(start as u64, end as u64));
    }
}

/// Replaces a small file atomically: a crash leaves the old or the new version.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), FsError> {
    let temp = path.with_extension("tmp");
    let written = dfs_private::create(&temp).and_then(|mut file| file.write_all(bytes));
    written.map_err(|e| io_error("write", &temp, &e))?;
    std::fs::rename(&temp, path).map_err(|e| io_error("rename to", path, &e))
}

/// Makes a file and its name durable.
pub fn sync_with_name(path: &Path) -> Result<(), FsError> {
    [path, path.parent().unwrap_or(path)].into_iter().try_for_each(|path| {
        File::open(path).and_then(|file| file.sync_all()).map_err(|e| io_error("sync", path, &e))
    })
}

/// An ID as the cache's files have it: 32 hexadecimal digits.
pub fn format_id(id: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(id))
}

/// Undoes [`format_id`].
pub fn parse_id(text: &str) -> Option<[u8; 16]> {
    (text.len() == 32).then(|| u128::from_str_radix(text, 16).ok())?.map(u128::to_be_bytes)
}

/// Removes a file if it exists.
pub fn remove(path: &Path) -> Result<(), FsError> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path, &e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regression_quota_of_the_cache_is_a_full_disk() {
        let failed =
            |errno| io_error("write", Path::new("x"), &io::Error::from_raw_os_error(errno));
        let codes = [122, 28, 5].map(|errno| failed(errno).code);
        assert_eq!(codes, [Code::NoSpace, Code::NoSpace, Code::Io]);
    }

    #[test]
    fn write_in_steps_handles_more_than_iov_max_pieces() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let bytes = [7; 3 * IOV_MAX + 1];
        let pieces: Vec<&[u8]> = bytes.chunks(1).collect();
        write_in_steps(file.as_file(), 0, &pieces, FILL_STEP).unwrap();
        assert_eq!(std::fs::read(file.path()).unwrap(), bytes);
    }

    #[test]
    fn write_in_steps_writes_pieces_consecutively_across_steps() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let bytes: Vec<u8> = (0..2 * FILL_STEP + 70_000).map(|at| (at % 251) as u8).collect();
        for cuts in [vec![], vec![0, 1], vec![100_000, 100_001, FILL_STEP as usize + 5]] {
            for start in [0, 4096, FILL_STEP - 3] {
                let mut pieces = Vec::new();
                let mut from = 0;
                for to in cuts.iter().copied().chain([bytes.len()]) {
                    pieces.push(&bytes[from..to]);
                    from = to;
                }
                let file = File::create(&path).unwrap();
                write_in_steps(&file, start, &pieces, FILL_STEP).unwrap();
                let all = std::fs::read(&path).unwrap();
                assert!(all[..start as usize].iter().all(|b| *b == 0));
                assert!(all[start as usize..] == bytes, "cut at {cuts:?}, from {start}");
            }
        }
    }
}
