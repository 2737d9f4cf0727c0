//! Atomic changes to many files. Their data is uploaded before the commit.

use super::{Paths, Piece, Place, User};
use crate::nameserver::NameServer;
use crate::nameserver::data::charge::Charge;
use crate::nameserver::data::guards::UploadGuard;
use crate::nameserver::data::stream::{UploadStream, UploadedData};
use crate::nameserver::data::write::TransactionError;
use crate::nameserver::old_paths::Location;
use crate::nameserver::op::{Change, Condition, Content, Transaction};
use crate::nameserver::resolve::Context;
use crate::nameserver::second_copy;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::request_memory::receive;
use bytes::{Bytes, BytesMut};
use dfs_core::access::Credentials;
use dfs_core::attr::S_ISGID;
use dfs_core::extent::{self, Extent, ObjectName, Source};
use dfs_core::limits::{
    INLINE_MAX, STRIPE_UNIT, TXN_COMPONENT_COST, TXN_INLINE_MAX, TXN_NAMES_MAX, TXN_PARTS,
};
use dfs_core::quota::Usage;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::link::Link;
use std::collections::VecDeque;
use std::sync::Arc;

/// Bounds the memory of a dry run. That is 256 GiB of large files.
const PLACEHOLDERS_MAX: usize = 1 << 16;

/// One element of a transaction's request stream.
#[derive(Clone)]
pub enum Part {
    /// A precondition.
    Condition(Condition),
    /// The next change. A `Store` has no extents; its size says how many data bytes follow.
    Change(Change),
    /// The data of the stored files, concatenated.
    Data(Bytes),
}

/// How much of its limits a transaction has used.
#[derive(Default)]
pub struct Budget {
    parts: usize,
    name_bytes: usize,
}

impl Budget {
    /// Counts a part. Fails with `ArgumentsTooLong` beyond a limit.
    pub fn charge(&mut self, part: &Part) -> Result<()> {
        match part {
            Part::Data(_) => Ok(()),
            Part::Condition(condition) => self.charge_places(&[&condition.place], 0),
            Part::Change(change) => {
                let other_bytes = match change {
                    Change::MakeLink { target, .. } => target.len(),
                    Change::SetXattr { name, value, .. } => {
                        name.len() + value.as_ref().map_or(0, Vec::len)
                    }
                    _ => 0,
                };
                self.charge_places(&change.places(), other_bytes)
            }
        }
    }

    /// Counts a part that consists of these places and `other_bytes`.
    pub fn charge_places(&mut self, places: &[&Place], other_bytes: usize) -> Result<()> {
        self.parts += 1;
        self.name_bytes += other_bytes;
        for place in places {
            if let Place::Path(names) = place {
                let costs = names.iter().map(|name| name.as_bytes().len() + TXN_COMPONENT_COST);
                self.name_bytes += costs.sum::<usize>();
            }
        }
        let limit = if self.parts > TXN_PARTS {
            format!("{TXN_PARTS} conditions and changes")
        } else if self.name_bytes > TXN_NAMES_MAX {
            format!("{} MiB of paths, link targets and attributes", TXN_NAMES_MAX >> 20)
        } else {
            return Ok(());
        };
        Err(FsError::new(Code::ArgumentsTooLong, format!("a transaction has at most {limit}")))
    }
}

/// Where the parts come from.
pub trait Parts: Send {
    /// The next part; `None` at the end. After an error nothing is changed.
    fn next(&mut self) -> impl Future<Output = Result<Option<Part>>> + Send;

    /// The underlying connection. A sender has not stalled while it carries data.
    fn link(&self) -> Link {
        Link::default()
    }

    /// Receives the index of the part that failed, in the conditions followed by the changes.
    fn failed_at(&mut self, _part: u32) {}
}

impl Parts for VecDeque<Part> {
    async fn next(&mut self) -> Result<Option<Part>> {
        Ok(self.pop_front())
    }
}

impl Paths {
    /// Applies all changes atomically, after waiting for the writers of the files that it replaces.
    /// Returns an upper bound of all content versions stored so far. Errors: `TxnConflict` with the
    /// index of a failed condition; those of the source and of each change; `Busy` if a writer
    /// keeps a lease.
    pub async fn transact(&self, user: &User, parts: &mut impl Parts) -> Result<u64> {
        let session = self.session(user)?;
        let mut gathered = TransactionParts::new(self, &session).await?;
        let (link, mut is_prechecked) = (parts.link(), false);
        while let Some(part) = receive(&link, parts.next()).await?? {
            if matches!(part, Part::Data(_))
                && !is_prechecked
                && self.server.uploads.displaces_history(gathered.unchecked)
            {
                is_prechecked = true;
                let changes = with_placeholders(gathered.changes.clone());
                let so_far = self.assemble(&session, gathered.conditions.clone(), changes).await?;
                if let Err(failed) = Box::pin(self.precheck(&session, &so_far)).await {
                    return Err(self.describe_failure(user, parts, &so_far, failed).await);
                }
            }
            gathered.take(part).await?;
        }
        let upload = gathered.store_uploaded().await?;
        let TransactionParts { conditions, changes, .. } = gathered;
        let transaction = self.assemble(&session, conditions, changes).await?;
        match self.server.writer.transact(&session, upload, transaction.clone()).await {
            Ok(bound) if transaction.changes.is_empty() => Ok(bound),
            Ok(bound) => Box::pin(second_copy::for_program(&self.server)).await.map(|()| bound),
            Err(failed) => Err(self.describe_failure(user, parts, &transaction, failed).await),
        }
    }

    async fn assemble(
        &self,
        session: &EphemeralSession,
        conditions: Vec<Condition>,
        changes: Vec<Change>,
    ) -> Result<Transaction> {
        let places = conditions.iter().map(|condition| &condition.place);
        let number = |place: &Place| if let Place::File(ino) = place { Some(*ino) } else { None };
        let places = places.chain(changes.iter().flat_map(Change::places));
        let numbers: Vec<_> = places.filter_map(number).collect();
        for ino in numbers {
            self.server.access.prepare_path_check(&session.caller(), ino).await?;
            tokio::task::consume_budget().await;
        }
        let (conditions, changes) = (conditions.into(), changes.into());
        let recent = self.server.coherence.recent.clone();
        Ok(Transaction { conditions, changes, leased: Default::default(), recent })
    }

    /// Refuses a transaction before its data arrives, so that no history gives way to it.
    async fn precheck(
        &self,
        session: &EphemeralSession,
        transaction: &Transaction,
    ) -> Result<(), TransactionError> {
        let (mutator, caller) = (&self.server.mutator, session.caller());
        if mutator.precheck(&caller, transaction).await.is_ok() {
            return Ok(());
        }
        // It may depend on changes that a mount has acknowledged but not sent.
        self.server.coherence.recall_below(Ino::ROOT).await?;
        let Err(error) = mutator.precheck(&caller, transaction).await else { return Ok(()) };
        let part = mutator.failed_part(&caller, transaction.clone(), error.clone()).await;
        Err(TransactionError { error, part })
    }

    async fn describe_failure(
        &self,
        user: &User,
        parts: &mut impl Parts,
        transaction: &Transaction,
        TransactionError { error, part }: TransactionError,
    ) -> FsError {
        part.into_iter().for_each(|part| parts.failed_at(part));
        let places = part.map_or(Vec::new(), |part| transaction.places_of(part));
        Box::pin(self.with_names(user, &places, error)).await
    }
}

/// Gives the files extents that count towards quotas like their data, for a dry run.
fn with_placeholders(mut changes: Vec<Change>) -> Vec<Change> {
    let mut left = PLACEHOLDERS_MAX;
    for change in &mut changes {
        let Change::Store { content: Content { size, extents, .. }, .. } = change else { continue };
        let stripe = |start| Extent {
            range: Range::of_len(start, STRIPE_UNIT.min(*size - start)),
            source: Source::Object(ObjectName { ino: Ino::ROOT, born: 1, n: 0 }, 0),
        };
        *extents = (0..*size).step_by(STRIPE_UNIT as usize).take(left).map(stripe).collect();
        left -= extents.len();
    }
    changes
}

/// The quotas that a file at `place` would be charged to. `None` if the caller cannot reach it now,
/// which an earlier change of the transaction may alter.
fn charge_at(server: &NameServer, who: &Credentials, place: &Place) -> Option<Charge> {
    let (cx, store) = (Context { who, cookie_key: &server.cookie_key() }, &*server.store);
    if let Ok(Some(old)) = place.find(&cx, store) {
        return Some(Charge::new(&server.catalog, (old.parent, old.uid, old.gid), Usage::of(&old)));
    }
    let dir = Location::of_path(&cx, store, place.split().ok()?.1).ok()?.dirs.pop()?;
    let gid = if dir.mode & S_ISGID == 0 { who.gid } else { dir.gid };
    Some(Charge::new(&server.catalog, (dir.ino, who.uid, gid), Usage::default()))
}

/// The parts received so far.
struct TransactionParts<'a> {
    server: &'a Arc<NameServer>,
    who: Credentials,
    /// Those of the files in `upload`.
    charges: Vec<Charge>,
    conditions: Vec<Condition>,
    changes: Vec<Change>,
    budget: Budget,
    /// Files whose bytes are still to come.
    due: VecDeque<PendingFile>,
    /// Bytes that are stored inline in the metadata.
    inline: u64,
    /// Other bytes that were announced since the last check of the free space.
    unchecked: u64,
    /// All other file data, concatenated.
    upload: UploadStream<'a>,
    /// The range of `upload` that belongs to each change.
    uploaded: Vec<(usize, Range)>,
}

/// A file whose bytes are still to come.
struct PendingFile {
    /// Which change stores it.
    change: usize,
    missing: u64,
    /// The data received so far, if the file is stored inline.
    small: Option<BytesMut>,
}

impl<'a> TransactionParts<'a> {
    async fn new(paths: &'a Paths, session: &'a EphemeralSession) -> Result<TransactionParts<'a>> {
        // This number only names the objects; no file ever gets it.
        let ino = paths.server.writer.lease_new_file(session).await?.keep().ino;
        let upload = paths.server.writer.upload(session, ino);
        Ok(TransactionParts {
            server: &paths.server,
            who: session.caller().who,
            charges: Vec::new(),
            conditions: Vec::new(),
            changes: Vec::new(),
            budget: Budget::default(),
            due: VecDeque::new(),
            inline: 0,
            unchecked: 0,
            upload,
            uploaded: Vec::new(),
        })
    }

    async fn take(&mut self, part: Part) -> Result<()> {
        self.budget.charge(&part)?;
        match part {
            Part::Condition(condition) => self.conditions.push(condition),
            Part::Change(change) => {
                if let Change::Store {
                    content: Content { size: size @ 1.., .. }, ref place, ..
                } = change
                {
                    let is_small = size <= INLINE_MAX && self.inline + size <= TXN_INLINE_MAX;
                    self.inline += if is_small { size } else { 0 };
                    if !is_small && !self.server.catalog.tables().quotas.is_empty() {
                        self.charge(place.clone(), size).await?;
                    }
                    self.unchecked = self.unchecked.saturating_add(if is_small { 0 } else { size });
                    let small = is_small.then(BytesMut::new);
                    let change = self.changes.len();
                    self.due.push_back(PendingFile { change, missing: size, small });
                }
                self.changes.push(change);
            }
            Part::Data(mut bytes) => {
                self.upload.reserve_space(std::mem::take(&mut self.unchecked)).await?;
                while !bytes.is_empty() {
                    self.receive(&mut bytes).await?;
                }
            }
        }
        Ok(())
    }

    /// Charges a file before its data arrives. Fails with `QuotaExceeded`.
    async fn charge(&mut self, place: Place, size: u64) -> Result<()> {
        let who = self.who.clone();
        let charged = self.server.blocking(move |server| {
            let charge = charge_at(server, &who, &place);
            charge.map(|charge| charge.in_transaction(&*server.store, size)).transpose()
        });
        self.charges.extend(charged.await?);
        Ok(())
    }

    /// Gives the next file its part of these bytes.
    async fn receive(&mut self, bytes: &mut Bytes) -> Result<()> {
        let too_many = || FsError::new(Code::Invalid, "more bytes than the changes store");
        let due = self.due.front_mut().ok_or_else(too_many)?;
        let part =
            bytes.split_to(bytes.len().min(usize::try_from(due.missing).unwrap_or(usize::MAX)));
        due.missing -= part.len() as u64;
        let is_whole = due.missing == 0;
        match &mut due.small {
            Some(small) => small.extend_from_slice(&part),
            None => {
                let range = Range::of_len(self.upload.end(), part.len() as u64);
                match self.uploaded.last_mut() {
                    Some((change, all)) if *change == due.change => all.end = range.end,
                    _ => self.uploaded.push((due.change, range)),
                }
                self.upload.take(Piece::Data(part, None)).await?;
            }
        }
        if is_whole
            && let Some(PendingFile { change, small: Some(small), .. }) = self.due.pop_front()
        {
            let range = Range::new(0, small.len() as u64);
            self.store(change, vec![Extent { range, source: Source::Inline(small.freeze()) }]);
        }
        Ok(())
    }

    fn store(&mut self, change: usize, extents: Vec<Extent>) {
        if let Change::Store { content, .. } = &mut self.changes[change] {
            content.extents = extents;
        }
    }

    /// Completes the upload and assigns each file its extents.
    async fn store_uploaded(&mut self) -> Result<Option<UploadGuard<'a>>> {
        require!(self.due.is_empty(), Invalid, "fewer bytes than the changes store");
        let UploadedData { extents: stored, guard, .. } = self.upload.finish().await?;
        for (change, range) in std::mem::take(&mut self.uploaded) {
            self.store(change, extent::share(&stored, range, 0, STRIPE_UNIT));
        }
        Ok(guard)
    }
}
