//! Assembles a download from local files and from the blocks that they lack (PROTOCOL 6.11).
//!
//! Every block is checked against the server's digest, wherever it came from. So the result is the
//! version whose digests were sent, even if either side changes meanwhile.

use super::Transfers;
use super::local_file::local_digests;
use super::piece::reply;
use super::stream::{Stream, changed};
use super::task::Task;
use crate::client::connection::body;
use crate::client::{Entry, Piece, entry_of, with_read_retries};
use crate::failure::joined;
use crate::path::TreePath;
use dfs_core::range::Range;
use dfs_core::{Code, Result};
use dfs_proto::blocks::{self, Digest, Hasher};
use dfs_proto::v1::{DigestsRep, DigestsReq, Place};
use dfs_threads::spawn_blocking;
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// A smaller file is transferred whole, which saves a round trip.
pub const DELTA_MIN: u64 = 256 << 10;
/// Adjacent blocks of one origin are read together, up to this many bytes.
const RUN_BYTES: u64 = 1 << 20;
/// Maximum number of runs in flight.
const RUNS_AHEAD: usize = 4;

/// The block digests of one version of a file on the server.
pub struct Blocks {
    /// The attributes of that version.
    pub entry: Entry,
    /// Bytes per block.
    pub block: u64,
    /// One for each block.
    pub digests: Vec<Digest>,
}

impl Transfers {
    /// The block digests of a file; `None` if the server does not compute them.
    pub async fn blocks(&self, path: &TreePath) -> Result<Option<Blocks>> {
        let request = DigestsReq { user: self.connection.user(), place: Some(path.place()) };
        let blocks = with_read_retries(|| async {
            let mut replies = body(self.service().digests(request.clone()).await)?;
            let DigestsRep { node, block_bytes: block, .. } = reply(&mut replies).await?;
            let (entry, mut digests) = (entry_of(node)?, Vec::new());
            while digests.len() < blocks::count(entry.attr.size, block)? {
                digests.extend_from_slice(blocks::decode(&reply(&mut replies).await?.digests)?);
            }
            digests.truncate(blocks::count(entry.attr.size, block)?);
            Ok(Blocks { entry, block, digests })
        });
        match blocks.await {
            Err(error) if matches!(error.code, Code::TooOld | Code::NotSupported) => Ok(None),
            blocks => blocks.map(Some),
        }
    }
}

/// Where a block comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Zeros,
    /// The local file with this index.
    Base(usize),
    Server,
}

/// What the runs of a download share.
struct Sources {
    transfers: Transfers,
    place: Place,
    blocks: Blocks,
    bases: Vec<File>,
}

/// A download in progress.
pub struct Patch {
    sources: Arc<Sources>,
    runs: VecDeque<(Origin, Range)>,
    in_flight: VecDeque<(Origin, Task<Vec<Piece>>)>,
    /// The current limit of `in_flight`. It starts at 1, because concurrent runs share a slow link
    /// and an early interruption would lose them all.
    window: usize,
    ready: VecDeque<Piece>,
}

impl Patch {
    /// Compares the server's file with `bases`. `None` if that saves nothing.
    pub async fn plan(
        transfers: &Transfers,
        path: &TreePath,
        mut bases: Vec<File>,
    ) -> Result<Option<(Entry, Patch)>> {
        bases.retain(|base| base.metadata().is_ok_and(|meta| meta.len() >= DELTA_MIN));
        if bases.is_empty() {
            return Ok(None);
        }
        let Some(blocks) = transfers.blocks(path).await? else { return Ok(None) };
        let sources =
            Arc::new(Sources { transfers: transfers.clone(), place: path.place(), blocks, bases });
        let compared = sources.clone();
        let runs = joined(spawn_blocking(move || compared.runs()).await);
        let saves = runs.iter().any(|(origin, _)| matches!(origin, Origin::Base(_)));
        let (entry, (in_flight, ready)) = (sources.blocks.entry.clone(), Default::default());
        Ok(saves.then_some((entry, Patch { sources, runs, in_flight, window: 1, ready })))
    }

    /// The next verified piece. Repeats [`Piece::End`] at the end.
    pub async fn piece(&mut self) -> Result<Piece> {
        while self.ready.is_empty() {
            while self.in_flight.len() < self.window
                && let Some((origin, range)) = self.runs.pop_front()
            {
                let run = Task::spawn(self.sources.clone().read(origin, range));
                self.in_flight.push_back((origin, run));
            }
            let Some((origin, mut run)) = self.in_flight.pop_front() else { break };
            self.ready = run.join().await?.into();
            if origin == Origin::Server {
                self.window = RUNS_AHEAD.min(self.window + 1);
            }
        }
        Ok(self.ready.pop_front().unwrap_or(Piece::End))
    }
}

impl Sources {
    /// Cuts the file into runs. A base that cannot be read has no blocks.
    fn runs(&self) -> VecDeque<(Origin, Range)> {
        let Blocks { entry, block, digests } = &self.blocks;
        let of_base =
            |base: &File| local_digests(base, base.metadata()?.len().min(entry.attr.size), *block);
        let local: Vec<_> =
            self.bases.iter().map(|base| of_base(base).unwrap_or_default()).collect();
        let mut zeros = Hasher::new(*block);
        zeros.add_zeros(*block);
        let mut runs = VecDeque::<(Origin, Range)>::new();
        for (index, range) in Range::new(0, entry.attr.size).cut(*block).enumerate() {
            let base = local
                .iter()
                .position(|base_digests| base_digests.get(index) == Some(&digests[index]));
            let origin = match digests[index] == zeros.digests()[0] {
                true => Origin::Zeros,
                false => base.map_or(Origin::Server, Origin::Base),
            };
            match runs.back_mut() {
                Some((last, run))
                    if *last == origin && (origin == Origin::Zeros || run.len() < RUN_BYTES) =>
                {
                    run.end = range.end;
                }
                _ => runs.push_back((origin, range)),
            }
        }
        runs
    }

    /// Reads a run. If a base has changed since it was compared, the server supplies the run.
    async fn read(self: Arc<Self>, origin: Origin, range: Range) -> Result<Vec<Piece>> {
        match origin {
            Origin::Zeros => return Ok(vec![Piece::Hole(range.len())]),
            Origin::Base(index) => {
                let sources = self.clone();
                if let Some(pieces) =
                    joined(spawn_blocking(move || sources.copy(index, range)).await)
                {
                    return Ok(pieces);
                }
            }
            Origin::Server => {}
        }
        let (mut stream, mut pieces) =
            (Box::pin(Stream::part(&self.transfers, self.place.clone(), range)).await, vec![]);
        loop {
            match Box::pin(stream.piece()).await? {
                Piece::End => return self.verified(range, pieces).ok_or_else(changed),
                piece => pieces.push(piece),
            }
        }
    }

    fn copy(&self, base: usize, range: Range) -> Option<Vec<Piece>> {
        let mut data = vec![0; range.len() as usize];
        self.bases[base].read_exact_at(&mut data, range.start).ok()?;
        self.verified(range, vec![Piece::Data(data.into())])
    }

    fn verified(&self, range: Range, pieces: Vec<Piece>) -> Option<Vec<Piece>> {
        let Blocks { block, digests, .. } = &self.blocks;
        if pieces.iter().map(Piece::length).fold(0, u64::saturating_add) != range.len() {
            return None;
        }
        let mut hasher = Hasher::new(*block);
        pieces.iter().for_each(|piece| piece.hash(&mut hasher));
        digests[(range.start / block) as usize..].starts_with(&hasher.finish()).then_some(pieces)
    }
}
