//! Selects the changes of the feed that a mount may see.

use super::committer::feed::{Change, Page};
use super::{Caller, NameServer, resolve};
use dfs_core::access::READ;
use dfs_core::attr::Kind;
use dfs_core::event::{Action, Event, Link, Notice};
use dfs_core::{Code, Ino, Result};
use dfs_proto::event::{notice_to_wire, to_wire};
use dfs_proto::v1::{self, FileEvent};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The wait for a change. Clients take a longer call for a sign of an outage.
const WAIT: Duration = Duration::from_secs(1);

/// The position of a reader.
#[derive(Clone, Copy)]
pub struct Position {
    /// The start of the server that has numbered the changes; 0 for a new reader.
    pub feed: u64,
    pub next: u64,
}

/// Keeps the mark of a request until its operation commits.
pub fn add_mark(server: &NameServer, caller: &Caller, mark: &v1::WriterMark) {
    // Under this lock, because the end of the session removes its marks.
    let machines = server.state.inspect();
    if machines.is_remembered(caller.sid) {
        machines.feed.add_mark(caller.sid, caller.op, caller.done_below, mark);
    }
}

/// The message for a notice. A client of an earlier release takes every write for a close.
pub fn encode(notice: Notice, wants_closes: bool) -> Option<FileEvent> {
    if wants_closes {
        return Some(notice_to_wire(&notice));
    }
    let is_close = notice.is_finished && notice.event.action == Action::Written;
    let event = notice.event.within(|dir| dir != Link::HIDDEN).filter(|_| !is_close);
    event.as_ref().map(to_wire)
}

/// The events from a position on, the number of missed changes before them, and the next position.
pub async fn read(
    server: &Arc<NameServer>,
    caller: Caller,
    from: Position,
) -> Result<(Vec<Notice>, u64, Position)> {
    server.state.may_read(&caller)?;
    let (feed, id) = (&server.activity.feed, server.history.identity().position.start);
    let added = feed.added();
    let mut page = feed.read(match from.feed {
        0 => u64::MAX,
        known if known == id => from.next,
        // The reader has seen nothing of this run of the server.
        _ => 0,
    });
    if from.feed != id {
        page.missed += u64::from(from.feed != 0);
    } else if page.changes.is_empty() && page.missed == 0 && timeout(WAIT, added).await.is_ok() {
        page = feed.read(from.next);
    }
    let (missed, to) = (page.missed, Position { feed: id, next: page.next });
    let events = match page.changes.iter().all(|change| change.origin == Some(caller.sid)) {
        true => Vec::new(),
        false => server.blocking(move |server| select(server, &caller, page)).await?,
    };
    Ok((events, missed, to))
}

fn select(
    server: &NameServer,
    caller: &Caller,
    Page { changes, next, .. }: Page,
) -> Result<Vec<Notice>> {
    let mut names = BTreeMap::<Ino, Vec<Link>>::new();
    for change in changes.iter().filter(|change| change.link.is_none()) {
        server.access.index_names();
        let entries = server.store.names_of(change.ino)?.into_iter();
        names.insert(change.ino, entries.map(|it| Link { dir: it.dir, name: it.name }).collect());
    }
    // Backwards from now, to find the names that each inode had at the time.
    let later = server.activity.feed.changes_from(next, |ino| names.contains_key(&ino));
    later.iter().rev().for_each(|change| undo(change, &mut names));
    let mut events = Vec::new();
    for change in changes.into_iter().rev() {
        undo(&change, &mut names);
        let Change { origin, link, ino, kind, action, is_finished } = change;
        if origin != Some(caller.sid) {
            let links = link.map_or_else(|| names[&ino].clone(), |link| vec![link]);
            let is_directory = kind == Kind::Directory;
            let event = |link| Event { link, ino, is_directory, action: action.clone() };
            events.extend(links.into_iter().map(|link| Notice { event: event(link), is_finished }));
        }
    }
    let mut visible = BTreeMap::new();
    let mut is_visible = |dir| {
        visible.entry(dir).or_insert_with(|| may_list(server, caller, dir)).as_ref() == Ok(&true)
    };
    let events = events.into_iter().rev().filter_map(|it| it.within(&mut is_visible)).collect();
    visible.into_values().find_map(Result::err).map_or(Ok(events), Err)
}

/// Returns the `names` of an inode to their state before a change.
fn undo(change: &Change, names: &mut BTreeMap<Ino, Vec<Link>>) {
    let (Some(link), Some(names)) = (&change.link, names.get_mut(&change.ino)) else { return };
    names.retain(|name| {
        name != link && !matches!(&change.action, Action::MovedTo(to) if to == name)
    });
    names.extend((change.action != Action::Created).then(|| link.clone()));
}

/// Whether any user of the caller's mount may list a directory.
fn may_list(server: &NameServer, caller: &Caller, dir: Ino) -> Result<bool> {
    let (cx, store) = (server.state.context(caller), &*server.store);
    let attr = server.access.check_scope(caller, dir).and_then(|()| resolve::attr(store, dir));
    match attr {
        Err(error) if matches!(error.code, Code::Stale | Code::AccessDenied) => Ok(false),
        Err(error) => Err(error),
        Ok(attr) => Ok(resolve::permits(&cx, store, &attr, READ)?
            || cx.who.openers.could_open(&attr, resolve::acl(store, &attr)?.as_ref(), READ)),
    }
}
