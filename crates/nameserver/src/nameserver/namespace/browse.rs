//! The entries of `.snapshots` directories: one view for each snapshot, and one for any time.

use crate::nameserver::Caller;
use crate::nameserver::catalog::Tables;
use crate::nameserver::committer::Edit;
use crate::nameserver::old_paths::{Location, is_hidden, snapshots_named};
use crate::nameserver::resolve::{self, Context, Page};
use crate::nameserver::state::State;
use crate::nameserver::views::demand_old_dir;
use crate::storage::metadata::past::At;
use crate::storage::metadata::records::{self, Point, Stored, Table, View};
use crate::storage::metadata::{Batch, Dentry, cookie_base};
use dfs_core::access::READ;
use dfs_core::attr::{Attr, Kind};
use dfs_core::history::view::{VIEWS_MAX, in_view};
use dfs_core::history::when;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;

/// Older views than this many end, and are created again under new numbers when they are needed.
const VIEWS_KEPT: u64 = if cfg!(test) { 1024 } else { 65_536 };
/// Seconds by which a client's clock may be ahead.
const CLOCK_SLACK: i64 = 2;

fn not_found(text: String) -> FsError {
    FsError::new(Code::NotFound, text)
}

/// The automatic point that shows a time, given without its `@`. Fails with `NotFound`.
pub async fn point_at(state: &State, text: &[u8]) -> Result<(u64, Point)> {
    let (text, now) = (String::from_utf8_lossy(text), state.clock.wall());
    let time = when::parse(&text, now, |utc| utc)
        .ok_or_else(|| not_found(format!("'{text}' is not a time {}", when::FORMS)))?;
    if time.seconds > now.seconds + CLOCK_SLACK {
        return Err(not_found(format!("'{text}' is in the future of the server's clock")));
    }
    if !state.catalog.settings()?.automatic {
        return Err(not_found("automatic history is off: see `dfs history`".into()));
    }
    let time = records::nanos(time);
    let is_present = || {
        let tables = state.catalog.tables();
        tables.is_dirty() && tables.eras.current_since(tables.last_change) <= time
    };
    if is_present() {
        let _editing = state.catalog.editing.lock().await;
        if is_present() {
            state.edit(Edit::Point(None)).await?;
        }
    }
    let found = {
        let tables = state.catalog.tables();
        let shows = |(_, point): &(u64, &Point)| tables.eras.current_since(point.since) <= time;
        tables.automatic().rfind(shows).map(|(id, _)| id)
    };
    let found = found.and_then(|id| Some((id, state.catalog.use_point(id)?)));
    found.ok_or_else(|| not_found(format!("history does not reach back to '{text}'")))
}

/// Looks a name up in `snapshots`, which is the `.snapshots` of `dir`.
pub async fn open(
    state: &Arc<State>,
    caller: &Caller,
    snapshots: Ino,
    dir: Ino,
    name: &Name,
) -> Result<Option<Attr>> {
    resolve::search(&state.context(caller), &*state.store, snapshots)?;
    let candidates = match name.as_bytes().strip_prefix(b"@") {
        Some(time) => vec![point_at(state, time).await?],
        None => snapshots_named(&state.catalog.tables(), Some(name.as_bytes())),
    };
    if let [(point, _)] = candidates[..]
        && let Some(found) = known_root(state, caller, point, dir)?
    {
        return Ok(Some(found));
    }
    Ok(view_roots(state, caller, dir, candidates).await?.pop().map(|(_, attr)| attr))
}

/// The root of a view that exists already.
fn known_root(state: &State, caller: &Caller, point: u64, dir: Ino) -> Result<Option<Attr>> {
    let number = state.catalog.tables().view_numbers.get(&(point, dir)).copied();
    let Some((number, view)) = number.and_then(|n| Some((n, state.catalog.use_view(n)?))) else {
        return Ok(None);
    };
    let (store, root) = (&*state.store, Ino(view.root));
    match demand_old_dir(&state.context(caller), &At { store, point }, root) {
        Err(error) if is_hidden(&error) => return Ok(None),
        demanded => demanded?,
    }
    let row = in_view(number, root).map(|ino| store.inode(ino)).transpose()?;
    Ok(row.flatten().map(|row| row.attr))
}

/// A page of the listing of `snapshots`, which is the `.snapshots` of `dir`.
pub async fn list(
    state: &Arc<State>,
    caller: &Caller,
    snapshots: Ino,
    dir: Ino,
    after: u64,
    limit: usize,
) -> Result<Page> {
    let listed = resolve::access(&state.context(caller), &*state.store, snapshots, READ)?;
    let (candidates, mut entries) = (snapshots_named(&state.catalog.tables(), None), Vec::new());
    for (point, attr) in view_roots(state, caller, dir, candidates).await? {
        let name = Name::new(point.snapshot.unwrap_or_default().name.as_bytes())?;
        let cookie = cookie_base(&state.cookie_key, &name);
        let entry = Dentry { dir: snapshots, cookie, name, ino: attr.ino, kind: attr.kind };
        entries.extend((cookie > after).then_some((entry, Some(attr))));
    }
    entries.sort_by_key(|(entry, _)| entry.cookie);
    let end = entries.len() <= limit;
    entries.truncate(limit);
    Ok(Page { dir: listed, entries, end })
}

/// The roots of the views of `dir` at those of these points that show it to the caller.
async fn view_roots(
    state: &Arc<State>,
    caller: &Caller,
    dir: Ino,
    candidates: Vec<(u64, Point)>,
) -> Result<Vec<(Point, Attr)>> {
    if candidates.is_empty() {
        return Ok(Vec::new());
    }
    let who = caller.who.clone();
    let mut found = state
        .read(move |state| {
            let (cx, store) = (Context { who: &who, cookie_key: &state.cookie_key }, &*state.store);
            let location = Location::of_dir(store, dir)?;
            match &candidates[..] {
                [(id, point)] if point.automatic => {
                    let found = location.find(&cx, &At { store, point: *id }, point)?;
                    Ok(Vec::from_iter(found.map(|attr| (*id, point.clone(), attr))))
                }
                _ => location.snapshots((&cx, store), candidates),
            }
        })
        .await?;
    found.retain(|(_, _, attr)| attr.kind == Kind::Directory);
    let views =
        found.iter().map(|(id, _, attr)| View { point: *id, root: attr.ino.0, shown_in: dir.0 });
    add_views(state, views.collect()).await?;
    let mut roots = Vec::new();
    for (id, point, _) in found {
        roots.extend(known_root(state, caller, id, dir)?.map(|attr| (point, attr)));
    }
    Ok(roots)
}

/// Numbers the views that have no number yet. The numbers are durable, as clients keep them.
async fn add_views(state: &State, mut views: Vec<View>) -> Result<()> {
    let _editing = state.catalog.editing.lock().await;
    let batch = {
        let tables = state.catalog.tables();
        views.retain(|view| {
            !tables.view_numbers.contains_key(&(view.point, Ino(view.shown_in)))
                && tables.points.get(&view.point).is_some_and(Point::is_retained)
        });
        number_views(&tables, &views)
    };
    if !batch.is_empty() {
        state.edit(Edit::Records(batch.into(), Default::default())).await?;
    }
    Ok(())
}

/// The records that give these views the next numbers, and end the oldest ones.
fn number_views(tables: &Tables, views: &[View]) -> Batch {
    let mut batch = Batch::default();
    let key = |count: u64| Table::View.key(&[count % VIEWS_MAX + 1]);
    // A skip can pass the count at which a view would have ended.
    let is_free = |count: &u64| !tables.views.contains_key(&(count % VIEWS_MAX + 1));
    let counts = (tables.view_count..tables.view_count + VIEWS_MAX).filter(is_free);
    for (count, view) in counts.zip(views) {
        batch.records.extend(count.checked_sub(VIEWS_KEPT).map(|old| (key(old), None)));
        batch.records.insert(key(count), Some(view.to_bytes()));
        batch.records.insert(Table::ViewCount.key(&[]), Some((count + 1).to_bytes()));
    }
    batch
}

/// Leaves out view numbers after a rollback. How many depends on the time, so that two restores of
/// one backup continue at different numbers.
pub(super) fn skip_views(tables: &Tables, now: Timestamp, batch: &mut Batch) {
    const NANOS_PER_VIEW: i128 = 4_000_000;
    if tables.settings.is_some() {
        let gap =
            VIEWS_KEPT + (now.as_nanos() / NANOS_PER_VIEW) as u64 % (VIEWS_MAX - 3 * VIEWS_KEPT);
        batch.records.insert(Table::ViewCount.key(&[]), Some((tables.view_count + gap).to_bytes()));
    }
}

#[test]
fn oldest_views_end_and_return_under_new_numbers() {
    let catalog = crate::nameserver::catalog::Catalog::default();
    let add = |dir| {
        let batch = number_views(&catalog.tables(), &[View { point: 1, root: dir, shown_in: dir }]);
        catalog.apply(&batch, None);
    };
    let number = |dir| catalog.tables().view_numbers.get(&(1, Ino(dir))).copied();
    (1..=10 * VIEWS_KEPT).for_each(add);
    assert_eq!(catalog.tables().views.len() as u64, VIEWS_KEPT);
    assert_eq!([number(1), number(10 * VIEWS_KEPT)], [None, Some(10 * VIEWS_KEPT)]);
    add(1);
    assert_eq!(number(1), Some(10 * VIEWS_KEPT + 1));
}
