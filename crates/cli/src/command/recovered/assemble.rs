//! Reassembles a recovered file from its cached ranges and the server's data for the rest.

use super::areas::RecoveredFile;
use crate::command::cat;
use dfs_core::range::Range;
use dfs_paths::client::{Content, Piece};
use dfs_paths::failure::{Context, Result};
use dfs_paths::{local, text};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use tokio::sync::mpsc;

/// Bytes that are read at a time.
const PIECE: u64 = 64 * 1024;

/// Prints a recovered file.
pub async fn show(found: &RecoveredFile) -> Result<()> {
    let theirs = match found.missing().is_empty() {
        true => None,
        false => Some(base(found).await?),
    };
    cat::print_pieces(async |to| send(found, theirs, to).await).await
}

/// Downloads the version that the unsaved changes are based on.
async fn base(found: &RecoveredFile) -> Result<Content> {
    let hint = format!("the cached part is in {}", text::shown(&found.data()));
    let gone = || found.failure("was only partly cached, and the rest has changed since");
    let client = found.connect().await.map_err(|failure| failure.hint(&hint))?;
    let Some((path, _)) = found.current(&client).await? else { return Err(gone().hint(hint)) };
    let content = client.transfers().fetch(&path).await?;
    match content.entry.attr.content_ver == found.entry.base_ver {
        true => Ok(content),
        false => Err(gone().hint(hint)),
    }
}

/// Sends a recovered file in pieces. Uncached ranges come from `theirs`, or are zeros. A receiver
/// that stops early reports its own error.
pub async fn send(
    found: &RecoveredFile,
    theirs: Option<Content>,
    to: mpsc::Sender<Piece>,
) -> Result<()> {
    let path = found.data();
    let data = File::open(&path).at_path(&path)?;
    let mut theirs = theirs.map(|content| BaseReader { content, piece: Piece::Hole(0), at: 0 });
    let mut at = 0;
    for gap in found.missing().into_iter().chain([Range::new(found.entry.size, u64::MAX)]) {
        while at < gap.start {
            let piece = piece(&data, Range::new(at, gap.start)).at_path(&path)?;
            at += piece.length();
            if to.send(piece).await.is_err() {
                return Ok(());
            }
        }
        while at < gap.end && gap.end != u64::MAX {
            let rest = Range::new(at, gap.end);
            let piece = match &mut theirs {
                Some(theirs) => theirs.next(rest).await?,
                None => Piece::Hole(rest.len()),
            };
            at += piece.length();
            if to.send(piece).await.is_err() {
                return Ok(());
            }
        }
    }
    // A receiver that has stopped reports its own error.
    let _ = to.send(Piece::End).await;
    Ok(())
}

/// Reads the first piece of a range of a local file.
fn piece(data: &File, part: Range) -> io::Result<Piece> {
    let stored = local::next_data(data, part.start)?.map(|(start, end)| Range::new(start, end));
    let stored = stored.map_or(Range::new(part.end, part.end), |stored| stored.intersect(part));
    if stored.is_empty() || stored.start > part.start {
        let hole = if stored.is_empty() { part.len() } else { stored.start - part.start };
        return Ok(Piece::Hole(hole));
    }
    let mut bytes = vec![0; stored.len().min(PIECE) as usize];
    data.read_exact_at(&mut bytes, part.start)?;
    Ok(Piece::Data(bytes.into()))
}

/// A download from which selected ranges are read in ascending order.
struct BaseReader {
    content: Content,
    /// The current piece and its offset.
    piece: Piece,
    at: u64,
}

impl BaseReader {
    /// Returns the first piece of `part`, which must follow all earlier ranges.
    async fn next(&mut self, part: Range) -> Result<Piece> {
        while self.piece != Piece::End && self.at + self.piece.length() <= part.start {
            self.at += self.piece.length();
            self.piece = self.content.next().await?;
        }
        Ok(cut(&self.piece, self.at, part))
    }
}

/// Trims `piece`, which starts at `at` and covers the start of `part`, to `part`. Data past the end
/// of the file reads as zeros.
fn cut(piece: &Piece, at: u64, part: Range) -> Piece {
    let here = Range::of_len(at, piece.length()).intersect(part);
    match piece {
        Piece::End => Piece::Hole(part.len()),
        Piece::Hole(_) => Piece::Hole(here.len()),
        Piece::Data(data) => {
            Piece::Data(data.slice((here.start - at) as usize..(here.end - at) as usize))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piece_is_trimmed_to_the_requested_range() {
        let data = Piece::Data("abcdef".into());
        assert_eq!(cut(&data, 10, Range::new(12, 14)), Piece::Data("cd".into()));
        assert_eq!(cut(&data, 10, Range::new(14, 99)), Piece::Data("ef".into()));
        assert_eq!(cut(&Piece::Hole(6), 10, Range::new(12, 99)), Piece::Hole(4));
        assert_eq!(cut(&Piece::End, 10, Range::new(12, 99)), Piece::Hole(87));
    }

    #[test]
    fn piece_of_a_sparse_file_is_a_hole_or_data() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[7; 4096], 1 << 20).unwrap();
        file.set_len(3 << 20).unwrap();
        let (mut at, mut sum, end) = (5, 0, 2 << 20);
        while at < end {
            let piece = piece(&file, Range::new(at, end)).unwrap();
            if let Piece::Data(data) = &piece {
                sum += data.iter().map(|byte| u64::from(*byte)).sum::<u64>();
            }
            assert!(piece.length() > 0);
            at += piece.length();
        }
        assert_eq!((at, sum), (end, 7 * 4096));
    }
}
