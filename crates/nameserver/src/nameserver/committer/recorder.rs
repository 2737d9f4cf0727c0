//! Adds the records of history and quotas to each batch, so that they commit with the change and no
//! operation can forget them.

use super::accounts::{Accounts, Trees};
use super::capture::{self, Capture, Sources};
use super::counts::ReplacedStripes;
use super::diff::{AttrChange, Diff, linked};
use super::homes::Homes;
use super::link_renames::LinkRenames;
use super::{Edit, Setup};
use crate::nameserver::catalog::Catalog;
use crate::nameserver::catalog::unlinked::Charge;
use crate::nameserver::resolve::lineage;
use crate::storage::metadata::number_names::INO_LIMIT;
use crate::storage::metadata::records::{self, Era, Removal, Stored, Table, Totals};
use crate::storage::metadata::{Batch, MetaStore, Overlay, Read};
use dfs_core::attr::Kind;
use dfs_core::quota::{Account, Enforcement, Usage};
use dfs_core::{Ino, Result};

/// The state behind the derived records.
pub(super) struct Recorder {
    accounts: Accounts,
    homes: Homes,
    link_renames: LinkRenames,
    capture: Capture,
    /// The change of the totals in the batch that is being built.
    totals: Totals,
    /// No inode from this one on existed before that batch.
    first_new: Ino,
    /// Its time.
    now: i64,
    /// The era that begins with it, and its first ID.
    era: Option<(u64, Era)>,
    /// The charges of files without a name that it has replaced.
    replaced: Vec<(Ino, Option<Charge>)>,
}

impl Recorder {
    pub fn new() -> Recorder {
        let (capture, totals, replaced) = Default::default();
        let (accounts, homes) = (Accounts::new(), Homes::new());
        Recorder {
            accounts,
            homes,
            link_renames: LinkRenames::new(),
            capture,
            totals,
            first_new: Ino(0),
            now: 0,
            era: None,
            replaced,
        }
    }

    /// Begins a batch.
    pub fn begin(&mut self, setup: &Setup) {
        (self.totals, self.first_new) = (Totals::default(), setup.numbers.next_ino());
        let (now, era) = setup.catalog.time_of_change(&*setup.clock);
        (self.now, self.era) = (now, era.map(|era| (setup.numbers.next_version(), era)));
    }

    /// Adds to the `rows` of one operation what follows from them. `batch` has the earlier
    /// operations, and no inode from `first_new` on. Fails with `QuotaExceeded`.
    pub fn record(
        &mut self,
        setup: &mut Setup,
        (batch, first_new): (&Batch, Ino),
        rows: &mut Batch,
        (uid, rule): (u32, Enforcement),
    ) -> Result<()> {
        let store = setup.store.clone();
        let before = &Overlay { store: &*store, batch };
        let mut diff = Diff::new(before, rows, first_new)?;
        self.homes.assign(&*store, before, rows, &mut diff)?;
        let trees =
            Trees { store: &*store, before, after: &Overlay { store: before, batch: rows } };
        self.accounts.count(trees, &diff, &setup.catalog, rule)?;
        self.charge_unlinked(trees.after, &diff, &setup.catalog, rule)?;
        let is_capturing = setup.catalog.tables().is_capturing();
        for entry in diff.removed.iter().filter(|entry| !diff.added.contains_key(&entry.ino)) {
            let account = Account::Directory(entry.ino);
            if let Some(quota) = setup.catalog.tables().quotas.get(&account) {
                rows.records.insert(Table::Quota.key_of(account), None);
                let limits = records::store_limits(quota.limits).filter(|_| is_capturing);
                rows.records.insert(Table::RemovedQuota.key(&[entry.ino.0]), limits);
            }
        }
        if setup.catalog.tables().is_automatic() {
            for removal in self.removals(before, rows, &diff, uid)? {
                let id = setup.numbers.new_version(rows);
                self.totals.trash = self.totals.trash.wrapping_add(removal.cost());
                rows.records.extend(removal.index_keys(id).map(|key| (key, Some(Vec::new()))));
                rows.records.insert(Table::Removal.key(&[id]), Some(removal.to_bytes()));
            }
        }
        Ok(())
    }

    fn charge_unlinked(
        &mut self,
        view: &dyn Read,
        diff: &Diff,
        catalog: &Catalog,
        rule: Enforcement,
    ) -> Result<()> {
        for AttrChange { old, new } in diff.inodes.values() {
            if let Some(old) = old.as_ref().filter(|old| old.nlink == 0 || linked(new).is_none()) {
                let charge = catalog.unlinked_charge(view, old, new.as_ref(), rule)?;
                self.replaced.push((old.ino, catalog.unlinked().replace(old.ino, charge)));
            }
        }
        Ok(())
    }

    /// The entries of the trash for the names that an operation removes.
    fn removals(
        &mut self,
        before: &dyn Read,
        rows: &Batch,
        diff: &Diff,
        remover: u32,
    ) -> Result<Vec<Removal>> {
        for (ino, entry) in &diff.added {
            if let Some(AttrChange { old: Some(old), new: Some(new) }) = diff.inodes.get(ino) {
                let is_link = new.nlink > old.nlink && new.kind != Kind::Directory;
                self.link_renames.added(entry, is_link.then_some(new.nlink), self.now);
            }
        }
        let mut removals = Vec::new();
        for entry in diff.removed.iter().filter(|entry| !diff.added.contains_key(&entry.ino)) {
            let Some(changed) = diff.inodes.get(&entry.ino) else { continue };
            let Some(old) = &changed.old else { continue };
            let nlink = linked(&changed.new).map_or(0, |new| new.nlink);
            let replacement =
                rows.dentries.get(&(entry.dir, entry.cookie)).and_then(Option::as_ref);
            let successor =
                replacement.filter(|new| new.name == entry.name && new.kind == entry.kind);
            let removal = Removal {
                dir: entry.dir.0,
                name: entry.name.as_bytes().to_vec(),
                ino: entry.ino.0,
                kind: Removal::number_of(entry.kind),
                owner: old.uid,
                remover,
                time: self.now,
                bytes: if nlink == 0 { Usage::of(old).bytes.cast_unsigned() } else { 0 },
                lineage: lineage(before, entry.dir)?.iter().map(|dir| dir.0).collect(),
                successor: successor.map_or(0, |new| new.ino.0),
            };
            removals.extend(self.link_renames.removed(entry, nlink, removal));
        }
        Ok(removals)
    }

    /// Executes an edit that is alone in its batch. Returns the ID of the point that it adds, or
    /// the first inode number that it skips.
    pub fn edit(&mut self, setup: &mut Setup, edit: &Edit, batch: &mut Batch) -> Result<u64> {
        match edit {
            Edit::Records(rows, totals) => {
                batch.append(Batch::clone(rows));
                self.totals = *totals;
                if rows.numbers.contains_key(INO_LIMIT) {
                    return Ok(self.first_new.0);
                }
            }
            Edit::Point(snapshot) => {
                return Ok(self.sources(setup).add_point(batch, snapshot.clone()).0);
            }
            Edit::Limit(account, limits) => {
                batch.records.insert(Table::Quota.key_of(*account), records::store_limits(*limits));
                // The catalog learns the usage from the batch.
                let key = Table::Usage.key_of(*account);
                batch.records.insert(key.clone(), records::get(&*setup.store, &key)?);
            }
            Edit::Recount(_) => self.accounts = Accounts::new(),
        }
        Ok(0)
    }

    fn sources<'a>(&self, setup: &'a mut Setup) -> Sources<'a> {
        let Setup { store, catalog, numbers, .. } = setup;
        Sources { store: &**store, catalog, numbers, first_new: self.first_new, now: self.now }
    }

    /// Completes a batch, which replaces these stripes.
    pub fn complete(
        &mut self,
        setup: &mut Setup,
        batch: &mut Batch,
        replaced: &ReplacedStripes,
    ) -> Result<()> {
        self.accounts.write(batch);
        let mut sources = self.sources(setup);
        let change = self.totals.plus(self.capture.derive(&mut sources, batch, replaced)?);
        if change != Totals::default() {
            let totals = setup.catalog.tables().totals.plus(change);
            batch.records.insert(Table::Totals.key(&[]), Some(totals.to_bytes()));
        }
        let is_dated = !batch.records.is_empty() || capture::is_visible(batch);
        let has_history = setup.catalog.tables().settings.is_some()
            || batch.records.contains_key(&Table::Settings.key(&[]));
        if let Some((id, era)) = self.era.filter(|_| is_dated && has_history) {
            batch.records.insert(Table::Era.key(&[id]), Some(era.to_bytes()));
        }
        Ok(())
    }

    /// Ends a batch.
    pub fn end(&mut self, setup: &Setup, committed: Option<&Batch>) {
        self.accounts.end(committed.is_some());
        self.capture.end(committed.is_some());
        for (ino, charge) in self.replaced.drain(..).rev().filter(|_| committed.is_none()) {
            setup.catalog.unlinked().replace(ino, charge);
        }
        if let Some(batch) = committed {
            setup.catalog.apply(batch, capture::is_visible(batch).then_some(self.now));
        }
    }
}

/// Fails with `QuotaExceeded` if the `rows` of a dry run could not be committed now.
pub(crate) fn check_quotas(
    store: &dyn MetaStore,
    catalog: &Catalog,
    mut rows: Batch,
) -> Result<()> {
    let mut diff = Diff::new(store, &rows, Ino(u64::MAX))?;
    Homes::new().assign(
        store,
        &Overlay { store, batch: &Batch::default() },
        &mut rows,
        &mut diff,
    )?;
    let trees = Trees { store, before: store, after: &Overlay { store, batch: &rows } };
    Accounts::new().count(trees, &diff, catalog, Enforcement::Exact)
}
