//! Lists and purges the trash.

use super::Request;
use crate::nameserver::timeline::Keep;
use crate::nameserver::timeline::trash::{self, Entry};
use crate::paths::{Paths, Place, User};
use dfs_core::access::{Credentials, Privilege};
use dfs_core::attr::Kind;
use dfs_core::name::Name;
use dfs_core::{Ino, Result};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A removed name, which may stand for a whole tree.
#[derive(Clone, Debug)]
pub struct TrashedName {
    /// The entry.
    pub entry: Entry,
    /// The bytes of all entries that it stands for.
    pub bytes: u64,
    /// Their number, including itself.
    pub entries: u64,
}

/// The result of a purge.
#[derive(Clone, Copy, Debug, Default)]
pub struct Purged {
    /// Entries of the trash, or files, that were deleted.
    pub purged: u64,
    /// Files that were spared because they still have a name, or another entry in the trash.
    pub still_linked: u64,
}

/// By owner, the number of entries that a purge would delete, and their bytes.
#[doc(hidden)]
pub type PurgePreview = BTreeMap<u32, (u64, u64)>;

fn may_purge(who: &Credentials, owner: u32) -> bool {
    owner == who.uid || who.may(Privilege::Override)
}

/// Counts each entry towards the outermost removed directory around it, unless `recursive`.
fn summarize(entries: Vec<Entry>, recursive: bool) -> Vec<TrashedName> {
    let (mut shown, mut tops) = (Vec::<TrashedName>::new(), HashMap::new());
    // A directory is removed after its contents.
    for entry in entries.into_iter().rev() {
        let top = tops.get(&entry.removal.dir).copied().unwrap_or(shown.len());
        if entry.removal.inode_kind() == Kind::Directory && !recursive {
            tops.insert(entry.removal.ino, top);
        }
        let bytes = entry.removal.bytes;
        match shown.get_mut(top) {
            Some(top) => {
                (top.bytes, top.entries) = (top.bytes.saturating_add(bytes), top.entries + 1)
            }
            None => shown.push(TrashedName { entry, bytes, entries: 1 }),
        }
    }
    shown.reverse();
    shown
}

/// Leaves the entry with this ID at `path`, those that were inside it, and those above it.
pub(super) fn select(entries: &mut Vec<Entry>, path: &[Name], id: u64) -> Result<()> {
    if !entries.iter().any(|entry| entry.id == id && entry.path == path) {
        fail!(NotFound, "this entry is no longer in your trash");
    }
    let (mut dirs, mut selected) = (BTreeSet::new(), BTreeSet::new());
    // A directory is removed after its contents.
    for entry in entries.iter().rev() {
        if entry.id == id || dirs.contains(&entry.removal.dir) {
            dirs.insert(entry.removal.ino);
            selected.insert(entry.id);
        }
    }
    entries.retain(|entry| selected.contains(&entry.id) || !entry.path.starts_with(path));
    Ok(())
}

impl Paths {
    /// The entries that the caller may see whose path `is_wanted`.
    pub(super) async fn trash_where(
        &self,
        request: &Request,
        is_wanted: fn(&[Name], &[Name]) -> bool,
    ) -> Result<Vec<Entry>> {
        self.recall_changes(request).await?;
        let path = request.path.clone();
        self.read_as(&request.who, move |cx, server| {
            trash::entries(cx, &*server.store, &path, |other| is_wanted(other, &path))
        })
        .await
    }

    /// What was removed at or below a path, oldest first.
    pub async fn trash(
        &self,
        user: &User,
        place: &Place,
        recursive: bool,
    ) -> Result<Vec<TrashedName>> {
        Ok(self.trash_with_preview(user, place, recursive, None).await?.0)
    }

    /// Like [`trash`](Paths::trash), with what [`purge_entry`](Paths::purge_entry) would delete.
    #[doc(hidden)]
    pub async fn trash_with_preview(
        &self,
        user: &User,
        place: &Place,
        recursive: bool,
        id: Option<u64>,
    ) -> Result<(Vec<TrashedName>, PurgePreview)> {
        let result = async {
            let request = self.request(user, place).await?;
            let all = self.trash_where(&request, <[Name]>::starts_with).await?;
            let mut selected = None;
            if let Some(id) = id {
                select(selected.insert(all.clone()), &request.path, id)?;
            }
            let mut preview = PurgePreview::new();
            for Entry { removal, .. } in selected.as_ref().unwrap_or(&all) {
                if may_purge(&request.who, removal.owner) {
                    let (entries, bytes) = preview.entry(removal.owner).or_default();
                    (*entries, *bytes) = (*entries + 1, bytes.saturating_add(removal.bytes));
                }
            }
            Ok((summarize(all, recursive), preview))
        };
        self.explain(user, &[place], result.await).await
    }

    /// Deletes the caller's files at or below a path from the trash and from automatic history.
    /// A caller that overrides permissions deletes the files of all users.
    pub async fn purge_trash(&self, user: &User, place: &Place) -> Result<Purged> {
        self.purge_entry(user, place, None).await
    }

    /// Like [`purge_trash`](Paths::purge_trash), for only the entry `id` if that is given.
    #[doc(hidden)]
    pub async fn purge_entry(&self, user: &User, place: &Place, id: Option<u64>) -> Result<Purged> {
        let result = async {
            let request = self.request(user, place).await?;
            request.may_change()?;
            let (who, mut own) =
                (&request.who, self.trash_where(&request, <[Name]>::starts_with).await?);
            id.map_or(Ok(()), |id| select(&mut own, &request.path, id))?;
            let is_own = |owner| may_purge(who, owner);
            own.retain(|entry| is_own(entry.removal.owner));
            let files = own.iter().filter(|entry| entry.removal.inode_kind() != Kind::Directory);
            let (mut files, mut paths): (BTreeSet<Ino>, Vec<_>) =
                files.map(|entry| (Ino(entry.removal.ino), entry.path.clone())).unzip();
            // A file that was restored elsewhere has left no entry, but still has its past here.
            paths.extend(Some(request.path.clone()).filter(|_| id.is_none()));
            let former = self
                .read_as(who, move |cx, server| trash::former_files(cx, &*server.store, &paths));
            files.extend(former.await?.iter().filter(|file| is_own(file.uid)).map(|file| file.ino));
            let entries =
                self.server.timeline.forget(own.iter().map(|entry| entry.id).collect()).await?;
            let (timeline, files) = (&self.server.timeline, Vec::from_iter(files));
            let (erased, still_linked) = timeline.purge_counting(files, Keep::Snapshots).await?;
            self.server.activity.changes.note_erasure();
            Ok(Purged { purged: if entries > 0 { entries } else { erased }, still_linked })
        };
        self.explain(user, &[place], result.await).await
    }

    /// Deletes every file that ever had this path from all history. The caller is an administrator.
    /// Errors: `Exists` unless the file has been removed, `NotFound`, `IsDirectory`.
    pub async fn purge_everywhere(&self, user: &User, place: &Place) -> Result<Purged> {
        let result = async {
            let request = self.request(user, place).await?;
            request.may_change()?;
            let versions = self.all_versions_of(&request).await?;
            if versions.iter().any(|version| version.source == "current") {
                fail!(Exists, "the file still exists: remove it first");
            }
            let files =
                Vec::from_iter(BTreeSet::from_iter(versions.iter().map(|other| other.attr.ino)));
            let rows = self.server.store.inode_batch(&files)?;
            let still_linked =
                rows.iter().flatten().filter(|row| row.attr.nlink > 0).count() as u64;
            let purged = files.len() as u64 - still_linked;
            self.server.timeline.purge(files, Keep::Nothing).await?;
            self.server.activity.changes.note_erasure();
            Ok(Purged { purged, still_linked })
        };
        self.explain(user, &[place], result.await).await
    }
}
