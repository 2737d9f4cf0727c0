//! Reads the local side of `dfs put`: files that may change meanwhile, and streams.

use super::{LINKS_MAX, mtime};
use crate::client::{Piece, Pieces};
use crate::local;
use rustix::fs::{OFlags, PROC_SUPER_MAGIC, statfs};
use std::fs::{File, Metadata, Permissions};
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

/// A file modified this recently is read twice. Writes through a mapping, and writes within one
/// tick of the clock, do not move its times; writeback ends that state within about 35 s.
const RECENT_SECONDS: i64 = 60;

/// Opens a regular file. It does not wait if a pipe has taken its name.
pub fn open(path: &Path) -> io::Result<File> {
    let flags = (OFlags::NONBLOCK | OFlags::NOFOLLOW).bits() as i32;
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::Error::other("it is no longer a regular file")),
    }
}

/// The state of a file before it is sent.
pub struct Version {
    /// Its attributes.
    pub status: Metadata,
    /// The checksum of its data, if its times are too recent to show every further change.
    sum: Option<u32>,
}

impl Version {
    /// The current state. It may read the whole file, so call it before an upload starts.
    pub fn of(file: &File) -> io::Result<Version> {
        let status = file.metadata()?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
        let mut version = Version { status, sum: None };
        if version.status.ctime() > now - RECENT_SECONDS {
            let mut sum = 0;
            let read = read_all(file, version.status.len(), |piece| {
                sum = checksum(sum, &piece);
                true
            });
            // After an error `send` finds that the file has changed, or meets the error again.
            version.sum = read.ok().map(|()| sum);
        }
        Ok(version)
    }

    /// Reads the file. [`Piece::End`] follows only if the pieces are this version; otherwise the
    /// result is false. Data that is appended meanwhile is left out.
    pub fn send(&self, file: &File, mut take: impl FnMut(Piece) -> bool) -> io::Result<bool> {
        let (before, mut sum, mut complete) = (&self.status, 0, false);
        let read = read_all(file, before.len(), |piece| {
            complete = piece == Piece::End;
            sum = checksum(sum, &piece);
            complete || take(piece)
        });
        let after = file.metadata()?;
        let stamp = |status: &Metadata| (status.len(), mtime(status));
        let ctime = |status: &Metadata| (status.ctime(), status.ctime_nsec());
        let is_plausible = match self.sum {
            Some(_) => stamp(&after) == stamp(before) || after.len() > before.len(),
            None => stamp(&after) == stamp(before) && ctime(&after) == ctime(before),
        };
        if !is_plausible || complete && self.sum.is_some_and(|first| first != sum) {
            return Ok(false);
        }
        read?;
        // If it is incomplete, the receiver has stopped and reports why.
        if complete {
            take(Piece::End);
        }
        Ok(true)
    }
}

/// Passes the [`Pieces`] of a file to `take` until it returns false.
fn read_all(file: &File, size: u64, mut take: impl FnMut(Piece) -> bool) -> io::Result<()> {
    let mut pieces = Pieces::new(file, size);
    loop {
        let piece = pieces.read()?;
        let is_last = piece == Piece::End;
        if !take(piece) || is_last {
            return Ok(());
        }
    }
}

fn checksum(sum: u32, piece: &Piece) -> u32 {
    match piece {
        Piece::Data(data) => crc32c::crc32c_append(sum, data),
        Piece::Hole(len) => crc32c::crc32c_append(sum, &len.to_le_bytes()),
        Piece::End => sum,
    }
}

/// The file descriptor that a path such as `/dev/stdin` or `/dev/fd/63` stands for.
pub fn descriptor(path: &Path) -> Option<u32> {
    let mut path = std::path::absolute(path).ok()?;
    for _ in 0..LINKS_MAX {
        let target = path.read_link().ok()?;
        let dir = path.parent()?.canonicalize().ok()?;
        if dir.ends_with("fd") && is_in_proc(&dir) {
            return path.file_name()?.to_str()?.parse().ok();
        }
        path = dir.join(target);
    }
    None
}

/// Whether only reading it to the end tells its size: a file descriptor, or a file in `/proc`.
pub fn is_stream(path: &Path, local: &Metadata) -> bool {
    match local.is_symlink() {
        true => descriptor(path).is_some(),
        false => local.is_file() && local.len() == 0 && is_in_proc(path),
    }
}

fn is_in_proc(path: &Path) -> bool {
    statfs(path).is_ok_and(|status| status.f_type == PROC_SUPER_MAGIC)
}

/// The data of a stream as a regular file. It is buffered in a temporary file, because the server
/// ends an upload that pauses, and because an upload may have to be repeated.
pub fn buffer(path: &Path) -> io::Result<File> {
    let mut stream = match descriptor(path) {
        // Opening the path again would lose the offset, and fails for a socket.
        Some(0) => File::from(io::stdin().as_fd().try_clone_to_owned()?),
        _ => File::open(path)?,
    };
    let status = stream.metadata()?;
    if status.is_file() && status.blocks() > 0 && stream.stream_position()? == 0 {
        return Ok(stream);
    }
    if status.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let dir = local::temporary_dir();
    let failed =
        |error| io::Error::other(format!("cannot buffer it in {}: {error}", dir.display()));
    let mut file = tempfile::tempfile_in(&dir).map_err(failed)?;
    // A new copy gets these permissions, as from cp(1) with a pipe.
    file.set_permissions(Permissions::from_mode(0o600)).map_err(failed)?;
    io::copy(&mut stream, &mut file).map_err(failed)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;
    use std::time::SystemTime;

    const SIZE: usize = 200_000;

    /// Reads a file that `change` modifies after the first piece. Returns the complete data.
    fn read_during(change: impl Fn(&File)) -> Option<Vec<u8>> {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&vec![1; SIZE], 0).unwrap();
        let (mut data, mut ended) = (Vec::new(), false);
        let intact = Version::of(&file).unwrap().send(&file, |piece| {
            if data.is_empty() {
                change(&file);
            }
            ended = piece == Piece::End;
            if let Piece::Data(bytes) = piece {
                data.extend(bytes);
            }
            true
        });
        assert_eq!(intact.unwrap(), ended);
        ended.then_some(data)
    }

    #[test]
    fn file_is_read_with_its_holes_up_to_the_size_it_had() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let file = File::create(&path).unwrap();
        file.write_all_at(b"ab", 0).unwrap();
        file.write_all_at(b"cdef", 1 << 20).unwrap();
        file.set_len(3 << 20).unwrap();
        let mut pieces = Vec::new();
        let mut read = |size| {
            pieces.clear();
            read_all(&File::open(&path).unwrap(), size, |piece| {
                pieces.push(piece);
                true
            })
            .map(|()| pieces.iter().map(Piece::length).sum::<u64>())
        };
        assert_eq!(read((1 << 20) + 2).unwrap(), (1 << 20) + 2);
        assert_eq!(read(3 << 20).unwrap(), 3 << 20);
        read(4 << 20).unwrap_err();
        assert_ne!(pieces.last(), Some(&Piece::End), "a truncated file must not be completed");
    }

    #[test]
    fn regression_file_that_changes_while_it_is_read_is_not_completed() {
        let overwrite = |file: &File, len| file.write_all_at(&vec![2; len], 0).unwrap();
        assert_eq!(read_during(|file| overwrite(file, SIZE)), None);
        assert_eq!(read_during(|file| overwrite(file, SIZE + 1)), None);
        assert_eq!(read_during(|file| file.set_len(5).unwrap()), None);
        let hidden = read_during(|file| {
            let time: SystemTime = file.metadata().unwrap().modified().unwrap();
            overwrite(file, SIZE);
            file.set_modified(time).unwrap();
        });
        assert_eq!(hidden, None);
    }

    #[test]
    fn file_that_is_appended_to_is_read_up_to_its_old_size() {
        let read = read_during(|file| file.write_all_at(b"more", SIZE as u64).unwrap());
        assert_eq!(read, Some(vec![1; SIZE]));
    }
}
