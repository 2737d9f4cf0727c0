//! Access checks for inodes that a caller refers to by number.
//!
//! Inode numbers can be guessed, so each one is checked twice. It must lie below the caller's root,
//! or be unlinked and open in its session. And the caller needs a path to it that it may search, or
//! an earlier lookup in its session (`lookups`). A client that may act as root on the whole tree is
//! exempt: it could look up anything.
//!
//! An ephemeral session gets its numbers from the server's own lookups, so it is checked only where
//! a request supplies one ([`Access::demand_path`]).
//!
//! The permissions of a delegated inode may have a pending change. A denial is therefore final only
//! if the check is repeated after a recall.

use super::lookups::{Lookups, PendingPages};
use crate::nameserver::coherence::Coherence;
use crate::nameserver::committer::Work;
use crate::nameserver::mutation::Mutation;
use crate::nameserver::resolve::{self, Context, PresentAccess, objects_of};
use crate::nameserver::state::machines::Machines;
use crate::nameserver::state::{NOBODY, State};
use crate::nameserver::{Caller, views};
use crate::storage::metadata::Inode;
use dfs_core::access::{Credentials, Openers, READ, WRITE};
use dfs_core::attr::{Attr, Kind};
use dfs_core::callback::{Hold, IntentKey, Key};
use dfs_core::extent::ObjectName;
use dfs_core::history::view::{Numbered, numbered};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result, SessionId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The placeholder inode of the intent on the whole tree.
const NO_INODE: Ino = Ino(0);

impl Caller {
    /// Whether the lookups of its session are recorded and checked.
    fn is_tracked(&self) -> bool {
        !self.is_ephemeral && !self.who.reads_all()
    }
}

/// Decides which inodes a caller may use, and records the lookups of sessions.
pub struct Access {
    state: Arc<State>,
    coherence: Arc<Coherence>,
    lookups: Lookups,
    /// Whether the server before this start recorded lookups.
    has_lookups: bool,
    /// Whether the index from inodes to their names is known to exist.
    has_name_index: AtomicBool,
}

impl Access {
    pub(in crate::nameserver) fn new(
        state: &Arc<State>,
        coherence: &Arc<Coherence>,
        has_lookups: bool,
    ) -> Access {
        Access {
            state: state.clone(),
            coherence: coherence.clone(),
            lookups: Lookups::default(),
            has_lookups,
            has_name_index: AtomicBool::new(false),
        }
    }

    /// Refuses an inode outside the caller's root with `Stale`, as if it was removed, and one
    /// behind a directory that the caller may not search with `AccessDenied`.
    pub fn check_scope(&self, caller: &Caller, ino: Ino) -> Result<()> {
        self.demand_below_root(caller, ino)?;
        self.demand_lookup(caller, ino)
    }

    /// Like [`check_scope`](Access::check_scope), but recalls the directories above before it denies.
    pub(crate) async fn check_scope_undelegated(&self, caller: &Caller, ino: Ino) -> Result<()> {
        self.recall_original(caller, ino).await?;
        let reached = self.check_scope(caller, ino);
        if !is_denied(&reached) {
            return reached;
        }
        Box::pin(self.recall_above(caller, ino)).await?;
        self.check_scope(caller, ino)
    }

    /// Runs `check`, which depends on the permissions of `ino` and of its path. After a denial, it
    /// recalls the delegations that may hide a change of them, and runs `check` again.
    pub async fn recheck_denial<T>(
        &self,
        caller: &Caller,
        ino: Ino,
        check: impl Fn() -> Result<T>,
    ) -> Result<T> {
        match check() {
            denied if is_denied(&denied) => {}
            checked => return checked,
        }
        self.check_scope_undelegated(caller, ino).await?;
        Box::pin(self.coherence.recall_for(caller.sid, ino)).await?;
        check()
    }

    /// Has the pending changes arrive that decide about the access to an old inode. Those of the
    /// caller's own session count too, because its client leaves this check to the server.
    pub(crate) async fn recall_original(&self, caller: &Caller, ino: Ino) -> Result<()> {
        let Numbered::Old(number, live) = numbered(ino) else { return Ok(()) };
        let delegated: Vec<Ino> = {
            let cx = self.state.context(caller);
            let mut present = PresentAccess::new(&cx, &*self.state.store);
            present.permits_in_view(number, live, READ)?;
            let machines = self.state.lock();
            let delegated = |ino| machines.hub.delegated_from(NOBODY, Key::Attr(ino));
            present.consulted.into_iter().filter_map(delegated).collect()
        };
        Box::pin(self.coherence.end_delegations(&delegated)).await
    }

    /// Recalls the directories on the paths to an inode from other sessions.
    async fn recall_above(&self, caller: &Caller, ino: Ino) -> Result<()> {
        let Some(row) = self.state.store.inode(ino)? else { return Ok(()) };
        let above = resolve::ancestors(&*self.state.store, &row.attr, caller.who.reach.root)?;
        let delegated: Vec<Ino> = {
            let machines = self.state.lock();
            let delegated = |dir| machines.hub.delegated_from(caller.sid, Key::Dir(dir));
            above.into_iter().filter_map(delegated).collect()
        };
        self.coherence.end_delegations(&delegated).await
    }

    /// Repeats [`check_scope_of_all`](Access::check_scope_of_all) after a denial and the recalls that it needs.
    pub(crate) async fn recheck_all(
        &self,
        caller: &Caller,
        mutation: &Mutation,
        intents: &[(IntentKey, Hold)],
    ) -> Result<()> {
        for (key, _) in intents {
            if is_denied(&self.check_scope(caller, key.ino())) {
                self.recall_above(caller, key.ino()).await?;
            }
        }
        self.check_scope_of_all(caller, mutation, intents)
    }

    /// Applies [`check_scope`](Access::check_scope) to every inode that a change touches.
    pub(crate) fn check_scope_of_all(
        &self,
        caller: &Caller,
        mutation: &Mutation,
        intents: &[(IntentKey, Hold)],
    ) -> Result<()> {
        // Intents are sorted, so those of one inode are adjacent.
        for keys in intents.chunk_by(|(one, _), (next, _)| one.ino() == next.ino()) {
            let ino = keys[0].0.ino();
            self.demand_below_root(caller, ino)?;
            let is_new = mutation.drawn.is_some_and(|(new, _)| new == ino);
            match self.demand_lookup(caller, ino) {
                // The operation itself checks the directory of a name.
                Err(_) if is_new || self.is_named_by(intents, ino) => {}
                checked => checked?,
            }
        }
        Ok(())
    }

    fn is_named_by(&self, intents: &[(IntentKey, Hold)], ino: Ino) -> bool {
        intents.iter().any(|(key, _)| match key {
            IntentKey::Name(dir, name) => self.state.named(*dir, name) == Some(ino),
            _ => false,
        })
    }

    fn demand_below_root(&self, caller: &Caller, ino: Ino) -> Result<()> {
        let root = caller.who.reach.root;
        if caller.who.reach.is_whole()
            || ino == root
            || ino == NO_INODE
            || self.is_in_scope(caller, root, ino)?
        {
            return Ok(());
        }
        Err(FsError::new(Code::Stale, format!("inode {ino} does not exist below inode {root}")))
    }

    /// Demands an earlier lookup, a lease or a path, which then counts as a lookup.
    fn demand_lookup(&self, caller: &Caller, ino: Ino) -> Result<()> {
        if !caller.is_tracked() || ino == caller.who.reach.root || ino == NO_INODE {
            return Ok(());
        }
        let was_looked_up = |ino| self.was_looked_up(caller.sid, ino);
        if was_looked_up(ino)? || self.has_lease(caller, ino) {
            return Ok(());
        }
        let attr = resolve::attr(&*self.state.store, ino)?;
        self.demand_view(caller, ino)?;
        self.index_names();
        resolve::demand_session_path(
            &self.state.context(caller),
            &*self.state.store,
            &attr,
            was_looked_up,
        )?;
        self.record_lookup(caller, ino)
    }

    /// An old inode also needs the access that its directory allowed at the time.
    fn demand_view(&self, caller: &Caller, ino: Ino) -> Result<()> {
        let state = &self.state;
        views::demand_view(&state.context(caller), &*state.store, &state.catalog, ino)
    }

    /// Whether the session has looked an inode up, or has created it.
    pub(super) fn was_looked_up(&self, sid: SessionId, ino: Ino) -> Result<bool> {
        self.lookups.contains(&*self.state.store, sid, ino)
    }

    /// Checks a number that a request without a session has supplied. Fails with `AccessDenied`,
    /// and with `Stale` for an unlinked inode.
    pub async fn demand_path(self: &Arc<Self>, caller: &Caller, attr: &Attr) -> Result<()> {
        if self.has_lease(caller, attr.ino) {
            return Ok(());
        }
        self.demand_view(caller, attr.ino)?;
        if attr.kind != Kind::Directory {
            self.prepare_path_checks(caller).await;
        }
        let check = || resolve::demand_path(&self.state.context(caller), &*self.state.store, attr);
        let checked = check();
        if !is_denied(&checked) {
            return checked;
        }
        Box::pin(self.recall_above(caller, attr.ino)).await?;
        check()
    }

    /// Makes the recalls of [`demand_path`](Access::demand_path) for an operation that checks the
    /// number itself, and reports its own refusal.
    pub(crate) async fn prepare_path_check(
        self: &Arc<Self>,
        caller: &Caller,
        ino: Ino,
    ) -> Result<()> {
        if resolve::searches_all(&self.state.context(caller)) {
            return Ok(());
        }
        self.prepare_path_checks(caller).await;
        if let Some(row) = self.state.store.inode(ino)?
            && is_permitted(self.demand_below_root(caller, ino))?
        {
            is_permitted(self.demand_path(caller, &row.attr).await)?;
        }
        Ok(())
    }

    /// Checks a number for the calling user of a client that may also act as others.
    pub async fn demand_path_of_user(self: &Arc<Self>, caller: &Caller, ino: Ino) -> Result<()> {
        match caller.who.openers {
            // `check_scope` has checked it for these users.
            Openers::Among(_) => Ok(()),
            _ => self.demand_path(caller, &resolve::attr(&*self.state.store, ino)?).await,
        }
    }

    /// Builds the index of names on the blocking pool, if checks of this caller need it.
    pub async fn prepare_path_checks(self: &Arc<Self>, caller: &Caller) {
        let is_ready = self.has_name_index.load(Ordering::Relaxed);
        if !is_ready && !resolve::searches_all(&self.state.context(caller)) {
            self.prepare_name_index().await;
        }
    }

    /// Builds that index on the blocking pool.
    pub(super) async fn prepare_name_index(self: &Arc<Self>) {
        if !self.has_name_index.load(Ordering::Relaxed) {
            let this = self.clone();
            // It is cancelled only when the server stops.
            let _ = self.state.spawn_blocking(async move { this.index_names() }).await;
        }
    }

    /// Builds the index from inodes to their names, which may take long the first time. Without
    /// it, for example on a full disk, the checks are slow but correct.
    pub fn index_names(&self) {
        if self.has_name_index.load(Ordering::Relaxed) {
            return;
        }
        match self.state.store.index_names() {
            Ok(()) => self.has_name_index.store(true, Ordering::Relaxed),
            Err(error) => tracing::warn!(%error, "cannot build the index of names"),
        }
    }

    fn has_lease(&self, caller: &Caller, ino: Ino) -> bool {
        self.state.lock().grants.holders(ino).any(|grant| grant.session == caller.sid)
    }

    /// Lets the caller's session use the number of an inode from now on.
    pub(crate) fn record_lookup(&self, caller: &Caller, ino: Ino) -> Result<()> {
        // Callers that named the session of another member share the number 0.
        let has_session = caller.sid != SessionId(0);
        if caller.is_tracked()
            && has_session
            && self.lookups.insert(&*self.state.store, caller.sid, ino)?
        {
            self.save_lookups();
        }
        Ok(())
    }

    /// Whether the caller's session could have had an inode open before this start.
    pub(crate) fn could_have_open(&self, caller: &Caller, ino: Ino) -> Result<bool> {
        if !caller.is_tracked() {
            return Ok(true);
        }
        let Some(Inode { attr, .. }) = self.state.store.inode(ino)? else {
            return Ok(ino < self.state.first_ino);
        };
        // The session's holds are not restored yet, so an unlinked file is below no root.
        let below = if attr.nlink == 0 { Ok(()) } else { self.demand_below_root(caller, ino) };
        // An earlier release recorded no lookups, and open files must survive the upgrade.
        let is_upgraded = !self.has_lookups && caller.epoch.epoch() < self.state.leader_epoch;
        is_permitted(below.and_then(|()| match is_upgraded {
            true => self.record_lookup(caller, ino),
            false => self.demand_lookup(caller, ino),
        }))
    }

    /// Checks that the caller may read an object for file `ino`. Copied files share objects.
    pub fn may_fetch(&self, caller: &Caller, ino: Ino, name: ObjectName) -> Result<()> {
        self.state.may_read(caller)?;
        if caller.who.reads_all() {
            return Ok(());
        }
        let has_content = |ino| {
            self.check_scope(caller, ino)?;
            let attr = resolve::attr(&*self.state.store, ino)?;
            resolve::demand_data(&self.state.context(caller), &*self.state.store, &attr)
        };
        has_content(ino)?;
        let reads_origin = name.ino == ino || has_content(name.ino).is_ok();
        if reads_origin || objects_of(&*self.state.store, ino)?.contains(&name) {
            return Ok(());
        }
        Err(FsError::new(Code::Stale, format!("{name:?} is not an object of inode {ino}")))
    }

    /// Whether a previous run could have granted the caller a write lease (if `write`) or a read
    /// lease or lock. Grants are not recorded, and a lease is all that a commit needs.
    pub(crate) fn could_hold(&self, caller: &Caller, ino: Ino, write: bool) -> Result<bool> {
        if write && caller.who.reach.read_only {
            return Ok(false);
        }
        if caller.who.reads_all() {
            return Ok(true);
        }
        let Some(Inode { attr, .. }) = self.state.store.inode(ino)? else {
            // Created in a delegated directory and not yet sent to the server.
            let is_reserved = self.state.lock().reserved.has(caller.sid, ino);
            let is_own = is_reserved || self.has_lease(caller, ino);
            let is_trusted = caller.who.openers == Openers::Anybody;
            return Ok((is_trusted || is_own) && ino < self.state.first_ino);
        };
        let cx = self.state.context(caller);
        let permitted = match write {
            true => resolve::demand_open(&cx, &*self.state.store, &attr, WRITE, true),
            false => resolve::demand_content(&cx, &*self.state.store, &attr, true),
        };
        Ok(is_permitted(permitted)? && self.could_have_open(caller, ino)?)
    }

    /// Resolves the root directory to which a client is confined. May be slow the first time.
    pub fn confine(&self, path: &[Name]) -> Result<Ino> {
        let root = Credentials::root();
        let cx = Context { who: &root, cookie_key: &self.state.cookie_key };
        let found = resolve::lookup_path(&cx, &*self.state.store, Ino::ROOT, path)?;
        let dir = found.filter(|attr| attr.kind == Kind::Directory);
        let missing = || {
            let path = resolve::Place::Path(path.to_vec());
            let text = format!("the client's root directory {path} does not exist");
            FsError::new(Code::NotPermitted, text)
        };
        let dir = dir.ok_or_else(missing)?;
        self.index_names();
        Ok(dir.ino)
    }

    fn is_in_scope(&self, caller: &Caller, root: Ino, ino: Ino) -> Result<bool> {
        // The inode does not exist; the operation itself reports that.
        let Some(row) = self.state.store.inode(ino)? else { return Ok(true) };
        if row.attr.nlink == 0 {
            return Ok(self.state.lock().hub.holders(ino).any(|sid| sid == caller.sid));
        }
        if row.attr.kind == Kind::Directory {
            return self.is_below(root, ino);
        }
        for name in self.state.store.names_of(ino)? {
            if self.is_below(root, name.dir)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a directory is `root` or below it.
    fn is_below(&self, root: Ino, mut dir: Ino) -> Result<bool> {
        while dir != root {
            let Some(row) = self.state.store.inode(dir)? else { return Ok(false) };
            if row.attr.parent == dir {
                return Ok(false);
            }
            dir = row.attr.parent;
        }
        Ok(true)
    }

    /// Commits the lookups that are only in memory, without waiting.
    pub fn save_lookups(&self) {
        let machines = self.state.lock();
        let saving = self.lookups.begin_save(&machines);
        if !saving.is_empty() {
            self.state.committer.submit(Work::Rows(saving.rows()), |done| saving.end(done.is_ok()));
        }
    }

    /// Takes the unsaved lookups for a commit that the caller queues before it unlocks `machines`.
    pub(super) fn begin_save(&self, machines: &Machines) -> PendingPages {
        self.lookups.begin_save(machines)
    }
}

/// Whether permissions have refused a request.
pub(super) fn is_denied<T>(checked: &Result<T>) -> bool {
    checked.as_ref().is_err_and(|error| error.code == Code::AccessDenied)
}

/// Separates a refusal from a failure.
fn is_permitted(checked: Result<()>) -> Result<bool> {
    match checked {
        Err(error) if matches!(error.code, Code::Stale | Code::AccessDenied) => Ok(false),
        other => other.map(|()| true),
    }
}
