//! The content of local files: its checksum, on its way out, and on its way in.

use super::place::{Spot, Stamp};
use super::trouble::Trouble;
use crate::client::Piece;
use crate::transfer::arriving::keep;
use crate::transfer::put::read_all;
use dfs_core::sync::Kept;
use siphasher::sip128::{Hasher128, SipHasher13};
use std::fs::{File, OpenOptions};
use std::hash::Hasher;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use tokio::sync::mpsc;

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
/// A hole is counted and sent in parts: the server hears that it goes on.
const HOLE_MAX: u64 = 64 << 20;

/// The checksum of a whole content, made from its pieces.
#[derive(Default)]
pub struct Sum {
    hasher: SipHasher13,
    /// Bytes so far.
    pub size: u64,
}

impl Sum {
    /// Adds the next piece.
    pub fn add(&mut self, piece: &Piece) {
        match piece {
            Piece::Data(data) => {
                self.hasher.write(data);
                self.size += data.len() as u64;
            }
            Piece::Hole(len) => {
                let mut left = *len;
                while left > 0 {
                    let part = left.min(ZEROS.len() as u64);
                    self.hasher.write(&ZEROS[..part as usize]);
                    left -= part;
                }
                self.size = self.size.saturating_add(*len);
            }
            Piece::End => {}
        }
    }

    /// The checksum of all pieces.
    pub fn end(&self) -> u128 {
        self.hasher.finish128().as_u128()
    }
}

/// Reads a file that is as `stamp` says and hands its pieces on until nobody takes them. Its checksum;
/// `Changed` if it was written meanwhile.
pub fn read(
    spot: &Spot,
    stamp: &Stamp,
    mut take: impl FnMut(Piece) -> bool,
) -> Result<u128, Trouble> {
    let file = opened(spot, stamp)?;
    let mut sum = Sum::default();
    let mut whole = false;
    let read = read_all(&file, stamp.size, |piece| {
        whole = piece == Piece::End;
        in_parts(piece, |part| {
            sum.add(&part);
            whole || take(part)
        })
    });
    check(&file, stamp)?;
    read?;
    if whole {
        take(Piece::End);
    }
    Ok(sum.end())
}

/// Hands a piece on, a long hole in parts, until nobody takes them.
fn in_parts(piece: Piece, mut take: impl FnMut(Piece) -> bool) -> bool {
    let Piece::Hole(mut left) = piece else { return take(piece) };
    while left > HOLE_MAX {
        if !take(Piece::Hole(HOLE_MAX)) {
            return false;
        }
        left -= HOLE_MAX;
    }
    take(Piece::Hole(left))
}

/// The checksum of a file that is as `stamp` says.
pub fn checksum(spot: &Spot, stamp: &Stamp) -> Result<u128, Trouble> {
    read(spot, stamp, |_| true)
}

/// The file, if it is as `stamp` says. All of it is on the disk first: what the server has must not be newer
/// than what is here after a loss of power, and from then on a change through a mapping shows in its times.
fn opened(spot: &Spot, stamp: &Stamp) -> Result<File, Trouble> {
    let file = spot.open()?;
    check(&file, stamp)?;
    file.sync_all()?;
    spot.sync()?;
    check(&file, stamp)?;
    Ok(file)
}

fn check(file: &File, stamp: &Stamp) -> Result<(), Trouble> {
    if Stamp::of(&file.metadata()?) == *stamp { Ok(()) } else { Err(Trouble::Changed) }
}

/// Writes a new file from its pieces and makes sure that the disk has it. Its checksum; `None` if they ended
/// before [`Piece::End`].
pub fn write(
    path: &Path,
    kept: Kept,
    mut pieces: mpsc::Receiver<Piece>,
) -> io::Result<Option<(u128, Stamp)>> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let mut sum = Sum::default();
    while let Some(piece) = pieces.blocking_recv() {
        if let Piece::Data(data) = &piece {
            file.write_all_at(data, sum.size)?;
        }
        if piece == Piece::End {
            file.set_len(sum.size)?;
            keep(&file, kept)?;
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
    fn checksum_is_that_of_the_bytes_however_they_are_cut() {
        let sum = |pieces: &[Piece]| {
            let mut sum = Sum::default();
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
    fn long_hole_goes_out_in_parts_until_nobody_takes_them() {
        let parts = |len, most: usize| {
            let mut taken = Vec::new();
            let all = in_parts(Piece::Hole(len), |part| {
                taken.push(part);
                taken.len() < most
            });
            (all, taken)
        };
        let (part, rest) = (Piece::Hole(HOLE_MAX), Piece::Hole(5));
        assert_eq!(parts(2 * HOLE_MAX + 5, 9), (true, vec![part.clone(), part.clone(), rest]));
        assert_eq!(parts(9 * HOLE_MAX, 1), (false, vec![part.clone()]));
        assert_eq!(parts(HOLE_MAX, 9), (true, vec![part]));
    }
}
