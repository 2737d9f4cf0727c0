//! Reads, writes and checksums the data of local files.

use crate::error::StepError;
use crate::local::fs::{Location, Stamp};
use bytes::Bytes;
use dfs_core::sync::SyncedAttrs;
use dfs_paths::client::{Piece, Pieces, local_digests};
use dfs_paths::transfer::partial::set_attrs;
use dfs_proto::blocks::Digest;
use siphasher::sip128::{Hasher128, SipHasher13};
use std::fs::{File, OpenOptions};
use std::hash::Hasher;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use tokio::sync::mpsc;

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
/// Long holes are hashed and sent in parts of this size, so that the server sees progress.
const HOLE_MAX: u64 = 64 << 20;

/// The checksum of a whole file, computed from its pieces.
#[derive(Default)]
pub struct Checksummer {
    hasher: SipHasher13,
    /// Bytes so far.
    pub size: u64,
}

impl Checksummer {
    /// Adds the next piece.
    pub fn add(&mut self, piece: &Piece) {
        match piece {
            Piece::Data(data) => self.hasher.write(data),
            Piece::Hole(len) => {
                for done in (0..*len).step_by(ZEROS.len()) {
                    self.hasher.write(&ZEROS[..(len - done).min(ZEROS.len() as u64) as usize]);
                }
            }
            Piece::End => {}
        }
        self.size = self.size.saturating_add(piece.length());
    }

    /// The checksum of all pieces.
    pub fn end(&self) -> u128 {
        self.hasher.finish128().as_u128()
    }
}

/// The state of a file that is to be read.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedFile {
    /// Its stamp.
    pub stamp: Stamp,
    /// It may have grown since. The bytes beyond the size of the stamp are left out.
    pub may_grow: bool,
    /// The checksum of an earlier read. Only that shows that a growing file was just appended to.
    pub checksum: Option<u128>,
}

impl From<Stamp> for ExpectedFile {
    fn from(stamp: Stamp) -> ExpectedFile {
        ExpectedFile { stamp, may_grow: false, checksum: None }
    }
}

impl ExpectedFile {
    fn check(&self, file: &File) -> Result<(), StepError> {
        let (now, then) = (Stamp::of(&file.metadata()?), self.stamp);
        let has_grown = self.may_grow && now.ino == then.ino && now.size > then.size;
        if now == then || has_grown { Ok(()) } else { Err(StepError::Changed) }
    }
}

/// Reads a file, sends its pieces to `receiver`, and returns its checksum. Stops early if the
/// receiver is closed. Fails with `Changed` if the file is not as expected.
pub async fn read(
    location: &Location,
    expected: ExpectedFile,
    receiver: Option<mpsc::Sender<Piece>>,
) -> Result<u128, StepError> {
    let file = opened(location, expected)?;
    let (mut sum, mut pieces) = (Checksummer::default(), Pieces::new(&file, expected.stamp.size));
    let is_complete = 'reading: loop {
        let piece = match pieces.read() {
            Ok(Piece::End) => break Ok(true),
            Ok(piece) => piece,
            Err(error) => break Err(error),
        };
        for part in parts(piece) {
            sum.add(&part);
            if let Some(receiver) = &receiver
                && receiver.send(part).await.is_err()
            {
                break 'reading Ok(false);
            }
        }
    };
    expected.check(&file)?;
    if let (true, Some(receiver)) = (is_complete?, receiver) {
        if expected.checksum.is_some_and(|first| first != sum.end()) {
            return Err(StepError::Changed);
        }
        // A receiver that has stopped reports the reason.
        let _ = receiver.send(Piece::End).await;
    }
    Ok(sum.end())
}

/// The block digests of a file. Fails with `Changed` if it is not as expected.
pub fn digests(
    location: &Location,
    expected: ExpectedFile,
    block: u64,
) -> Result<Vec<Digest>, StepError> {
    let file = location.open()?;
    let digests = local_digests(&file, expected.stamp.size, block);
    expected.check(&file)?;
    Ok(digests?)
}

/// The data of a small file that the caller has flushed. Fails with `Changed` if it does not match
/// `stamp`.
pub fn read_small(location: &Location, stamp: Stamp) -> Result<Bytes, StepError> {
    let (file, mut data) = (location.open()?, vec![0; stamp.size as usize]);
    let read = file.read_exact_at(&mut data, 0);
    ExpectedFile::from(stamp).check(&file)?;
    Ok(read.map(|()| data.into())?)
}

/// The checksum of a whole file.
pub fn checksum(data: &Bytes) -> u128 {
    let mut sum = Checksummer::default();
    sum.add(&Piece::Data(data.clone()));
    sum.end()
}

/// Splits a long hole, and leaves other pieces as they are.
fn parts(piece: Piece) -> impl Iterator<Item = Piece> {
    let (full, last) = match piece {
        Piece::Hole(len @ 1..) => ((len - 1) / HOLE_MAX, Piece::Hole((len - 1) % HOLE_MAX + 1)),
        other => (0, other),
    };
    (0..full).map(|_| Piece::Hole(HOLE_MAX)).chain([last])
}

/// Opens and syncs the file, if it is still as expected. The sync ensures that the server never
/// has newer data than this disk after a power loss, and that later writes through a memory mapping
/// update the file's times.
fn opened(location: &Location, expected: ExpectedFile) -> Result<File, StepError> {
    let file = location.open()?;
    expected.check(&file)?;
    file.sync_all()?;
    location.sync()?;
    expected.check(&file)?;
    Ok(file)
}

/// Writes a new small file without flushing it, and returns its stamp.
pub fn write_small(path: &Path, kept: SyncedAttrs, data: &[u8]) -> io::Result<Stamp> {
    let file = create(path)?;
    file.write_all_at(data, 0)?;
    set_attrs(&file, kept)?;
    Ok(Stamp::of(&file.metadata()?))
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Writes and syncs a new file. Returns its checksum and stamp, or `None` if the pieces ended
/// before [`Piece::End`].
pub async fn write(
    path: &Path,
    kept: SyncedAttrs,
    mut pieces: mpsc::Receiver<Piece>,
) -> io::Result<Option<(u128, Stamp)>> {
    let file = create(path)?;
    let mut sum = Checksummer::default();
    while let Some(piece) = pieces.recv().await {
        if let Piece::Data(data) = &piece {
            file.write_all_at(data, sum.size)?;
        }
        if piece == Piece::End {
            file.set_len(sum.size)?;
            set_attrs(&file, kept)?;
            file.sync_all()?;
            return Ok(Some((sum.end(), Stamp::of(&file.metadata()?))));
        }
        sum.add(&piece);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_does_not_depend_on_piece_boundaries() {
        let sum = |pieces: &[Piece]| {
            let mut sum = Checksummer::default();
            pieces.iter().for_each(|piece| sum.add(piece));
            (sum.end(), sum.size)
        };
        let whole = sum(&[Piece::Data(vec![0; 200_001].into()), Piece::Data("ab".into())]);
        assert_eq!(
            whole,
            sum(&[Piece::Hole(200_001), Piece::Data("a".into()), Piece::Data("b".into())])
        );
        assert_ne!(whole.0, sum(&[Piece::Hole(200_000), Piece::Data("ab".into())]).0);
    }

    #[test]
    fn long_hole_is_sent_in_parts() {
        let parts = |len| parts(Piece::Hole(len)).collect::<Vec<_>>();
        let (part, rest) = (Piece::Hole(HOLE_MAX), Piece::Hole(5));
        assert_eq!(parts(2 * HOLE_MAX + 5), [part.clone(), part.clone(), rest]);
        assert_eq!(parts(HOLE_MAX), [part]);
    }

    #[tokio::test]
    async fn reading_stops_when_the_receiver_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        File::create(dir.path().join("f")).unwrap().set_len(1 << 40).unwrap();
        let location =
            crate::local::fs::Root::open(dir.path()).unwrap().locate(b"f").unwrap().unwrap();
        let stamp = Stamp::of(&location.meta().unwrap().unwrap());
        let (sender, mut receiver) = mpsc::channel(1);
        let take_one = async move { receiver.recv().await };
        let (read, first) = tokio::join!(read(&location, stamp.into(), Some(sender)), take_one);
        assert!(read.is_ok());
        assert_eq!(first, Some(Piece::Hole(HOLE_MAX)));
    }
}
