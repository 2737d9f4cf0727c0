//! Renaming.

use super::{Found, RenameFlags, Vfs};
use crate::client::{Client, change, lock_holders};
use crate::content::lost_locks::{self, Subject};
use crate::kernel::StaleEntry;
use crate::metadata::{Edit, Key, LinkOrRename, NameChange, RequestStamp, Target};
use crate::pending::queue::Place;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::name::Name;
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;

fn check_flags(flags: RenameFlags) -> Result<()> {
    match flags.exchange && (flags.noreplace || flags.whiteout) {
        true => Err(FsError::new(Code::Invalid, "exchanging names excludes the other flags")),
        false => Ok(()),
    }
}

impl Vfs {
    /// Moves a name (renameat2(2)). Errors: `NotFound`, `Exists` (no-replace), `NotEmpty`,
    /// `IsDirectory`, `NotDirectory`, `Invalid` (into itself, or an exchange with another flag),
    /// `AccessDenied`, `NotPermitted`, `ReadOnly`.
    pub async fn rename(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &[u8],
        dir2: Ino,
        name2: &[u8],
        flags: RenameFlags,
    ) -> Result<()> {
        self.writable()?;
        check_flags(flags)?;
        let (name, name2) = (Name::new(name)?, Name::new(name2)?);
        let names = || [(dir, name.clone()), (dir2, name2.clone())].map(Subject::Name).into();
        let guard = lost_locks::guard(&self.content.services, names).await?;
        let place =
            self.client.pending.queue.push_waiting_removal(creds.uid).guarded(guard.clone());
        let victim = if flags.noreplace { None } else { self.victim(creds, dir2, &name2).await? };
        let open = if flags.exchange { Vec::new() } else { self.open_of(victim) };
        let request = v1::RenameReq {
            from_dir: dir.0,
            from_name: name.as_bytes().to_vec().into(),
            to_dir: dir2.0,
            to_name: name2.as_bytes().to_vec().into(),
            noreplace: flags.noreplace,
            exchange: flags.exchange,
            whiteout: flags.whiteout,
            open: open.clone(),
            ..Default::default()
        };
        let moved = self.cached_inode(dir, &name);
        if !planted(Fault::RenamedBeforeClose) {
            self.save_open_files(moved).await?;
        }
        let plain = !flags.exchange && !flags.whiteout && victim.is_none() && dir == dir2;
        if let Some(ino) = moved.filter(|_| plain && place.check().is_ok()) {
            let naming = LinkOrRename { dir, ino, old: Some(name.clone()), new: name2.clone() };
            if self.rename_early(creds, naming, &request).await? {
                return Ok(());
            }
        }
        if dir != dir2 {
            self.content.services.files.forget_quotas(moved.filter(|_| !flags.exchange));
        }
        if !flags.noreplace && self.client.metadata.name(dir2, &name2) != Some(Target::Absent) {
            Box::pin(self.save_replacement(creds, dir, &name, moved)).await?;
        }
        if flags.exchange {
            Box::pin(self.save_replacement(creds, dir2, &name2, victim)).await?;
        }
        let mut touched = Key::touched_by(dir, &name);
        touched.extend(Key::touched_by(dir2, &name2));
        touched.extend(victim.into_iter().chain(moved).map(Key::Attr));
        let args = RenameArgs { name, name2, flags, open };
        if let Some(next) = self.push_replacement(creds, dir == dir2, moved, victim) {
            place.check()?;
            let (next, args) = (next.guarded(guard), args.clone());
            match self.send_rename(creds, touched.clone(), request.clone(), next, args).await {
                // The create of the file may have been postponed.
                Err(error) if error.code == Code::NotFound => {}
                done => return done,
            }
        }
        if let Some(ino) = moved {
            self.content.sender.send_create(ino).await?;
            if victim.is_some() && self.content.is_close_in_flight(ino) {
                // No order keeps this request behind that commit, or cancels it with a refusal.
                Box::pin(self.content.save(ino)).await?;
            }
        }
        if dir != dir2 {
            moved.iter().chain(&victim).for_each(|ino| self.client.metadata.mark_shared(*ino));
        }
        self.send_rename(creds, touched, request, place, args).await
    }

    /// Commits the files that move before their close, also with a directory, because others take
    /// the new name as a sign that they are complete. A refusal is left to that close. Errors:
    /// `Interrupted`.
    async fn save_open_files(&self, moved: Option<Ino>) -> Result<()> {
        let attr = moved.and_then(|ino| self.client.metadata.attr(ino));
        let files = match attr.filter(|attr| attr.kind != Kind::Directory) {
            Some(attr) => vec![attr.ino],
            None => self.content.services.files.all().iter().map(|file| file.ino).collect(),
        };
        for ino in files {
            if self.content.has_writers(ino)
                && lock_holders::covers(&self.client, moved, &[ino])
                && !self.content.is_work_sent(ino)
                && let Err(error) = Box::pin(self.content.save_replacement(ino)).await
                && error.code == Code::Interrupted
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Keeps a file from replacing another before the server has its data. `moved` is its inode, if
    /// that is cached.
    async fn save_replacement(
        &self,
        creds: &Credentials,
        dir: Ino,
        name: &Name,
        mut moved: Option<Ino>,
    ) -> Result<()> {
        if moved.is_none()
            && self.content.has_unsaved_data()
            && let Found::Entry(entry) = self.lookup(creds, dir, name.as_bytes()).await?
        {
            moved = Some(entry.attr.ino);
        }
        match moved {
            Some(ino) => self.content.save_replacement(ino).await,
            None => Ok(()),
        }
    }

    /// Renames a file locally in a delegated directory and sends `request`. Returns false if the
    /// caller must make a synchronous request.
    async fn rename_early(
        &self,
        creds: &Credentials,
        naming: LinkOrRename,
        request: &v1::RenameReq,
    ) -> Result<bool> {
        let (dir, ino, new) = (naming.dir, naming.ino, naming.new.clone());
        if self.client.locks.has_exclusive(ino) {
            return Ok(false);
        }
        let kind = if request.noreplace { ChangeKind::ExclusiveCreate } else { ChangeKind::Update };
        match self.name_early(creds, naming, kind, |at| early_request(request, ino, at)).await {
            Ok(true) => {
                moved_in_kernel(&self.client, dir, &new);
                Ok(true)
            }
            // Another client has taken the name while the caller waited.
            Err(error) if error.code == Code::Exists && !request.noreplace => Ok(false),
            other => other,
        }
    }

    /// The place at which a new file can replace another one in its directory without waiting for
    /// the replies to its create and its later changes. Such a save costs one round trip.
    fn push_replacement(
        &self,
        creds: &Credentials,
        in_one_dir: bool,
        moved: Option<Ino>,
        victim: Option<Ino>,
    ) -> Option<Arc<Place>> {
        let (creates, queue) = (&self.client.pending.creates, &self.client.pending.queue);
        let is_changing = |ino| {
            let is_file = self.client.metadata.attr(ino).is_some_and(|it| it.kind == Kind::File);
            // The attributes of a private file are hidden while its commit is in flight.
            let is_file = is_file || self.client.metadata.home(ino).is_some();
            creates.has(ino) || is_file && queue.is_sent(ino).is_some()
        };
        // The next daemon would create a removed file again until its create has left the journal.
        let is_possible = in_one_dir && is_changing(moved?) && !creates.has(victim?);
        let change = Change::new(ChangeKind::Removal, creds.uid, moved);
        is_possible.then(|| self.client.push_after_pending(change)).flatten()
    }

    async fn send_rename(
        &self,
        creds: &Credentials,
        touched: Vec<Key>,
        request: v1::RenameReq,
        place: Arc<Place>,
        args: RenameArgs,
    ) -> Result<()> {
        let stamp = self.client.metadata.stamp();
        let apply =
            move |client: &Client, reply: &v1::RenameRep| apply_rename(client, stamp, reply, &args);
        change::run(&self.client, creds, touched, request, place, apply).await.map(drop)
    }
}

/// The request for a rename of `ino` that was applied locally at `at`. It may arrive late, so it
/// must neither move nor replace the file of another client.
fn early_request(request: &v1::RenameReq, ino: Ino, at: Timestamp) -> v1::RenameReq {
    let at = Some(convert::time_to(at));
    v1::RenameReq { at, expected_ino: ino.0, noreplace: true, ..request.clone() }
}

/// The arguments of a rename.
#[derive(Clone)]
struct RenameArgs {
    name: Name,
    name2: Name,
    flags: RenameFlags,
    open: Vec<u64>,
}

/// The kernel gives a renamed entry the TTL of the old name, without a lookup.
fn moved_in_kernel(client: &Client, dir: Ino, name: &Name) {
    if !client.metadata.moved_in_kernel(dir, name, client.ttl()) {
        let name = name.clone();
        let entry = StaleEntry { dir, name, deleted: None, lapsed: false };
        client.kernel.forget_entries(vec![entry], Vec::new(), Box::new(|| {}));
    }
}

/// Applies the reply to a rename to the cache.
fn apply_rename(
    client: &Client,
    stamp: RequestStamp,
    reply: &v1::RenameRep,
    what: &RenameArgs,
) -> Result<()> {
    let mark = reply.mark.unwrap_or_default();
    let moved = convert::need_attr(reply.moved.clone())?;
    let replaced = reply.replaced.clone().map(convert::attr_from).transpose()?;
    let from = convert::need_attr(reply.from_dir.clone())?;
    let to = reply.to_dir.clone().map(convert::attr_from).transpose()?;
    let to = to.unwrap_or_else(|| from.clone());
    let replaced_ino = replaced.as_ref().map(|attr| attr.ino);
    let target = match replaced_ino {
        // Two names of one inode: POSIX has rename() do nothing.
        Some(ino) if ino == moved.ino || what.flags.exchange => Some(Target::Present(ino)),
        _ if what.flags.whiteout => None,
        _ => Some(Target::Absent),
    };
    let [edit, edit2] = edits(&from, &to, &moved, replaced_ino, what);
    let target2 = Some(Target::Present(moved.ino));
    if from.ino != to.ino {
        // Includes inodes whose names were not cached.
        [Some(moved.ino), replaced_ino]
            .iter()
            .flatten()
            .for_each(|i| client.metadata.mark_shared(*i));
    }
    client.metadata.own_attr(stamp, &mark, moved);
    if let Some(replaced) = replaced {
        // In this order, a concurrent close either sees the removal or is seen to be over.
        client.metadata.own_attr(stamp, &mark, replaced.clone());
        client.keep_orphan(&replaced, &what.open);
    }
    let (from_ino, to_ino) = (from.ino, to.ino);
    let left = NameChange { dir: from, name: &what.name, target, edit };
    client.metadata.own_name(stamp, &mark, left);
    let entered = NameChange { dir: to, name: &what.name2, target: target2, edit: edit2 };
    client.metadata.own_name(stamp, &mark, entered);
    moved_in_kernel(client, to_ino, &what.name2);
    if what.flags.exchange {
        moved_in_kernel(client, from_ino, &what.name);
    }
    Ok(())
}

/// The edits of the source and target listings. Within one directory there is a single edit.
fn edits(
    from: &Attr,
    to: &Attr,
    moved: &Attr,
    replaced: Option<Ino>,
    what: &RenameArgs,
) -> [Option<Edit>; 2] {
    if what.flags.exchange || what.flags.whiteout || replaced == Some(moved.ino) {
        return [Some(Edit::Unknown), Some(Edit::Unknown)];
    }
    let (left, entered) = (what.name.clone(), what.name2.clone());
    let add = |gone| Some(Edit::Moved(gone, entered.clone(), moved.ino, moved.kind));
    match from.ino == to.ino {
        true => [None, add(vec![left, entered.clone()])],
        false => [Some(Edit::Removed(left)), add(vec![entered.clone()])],
    }
}
