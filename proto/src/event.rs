//! Converts [`Event`]s to and from their messages.

use crate::v1::{FileEvent, FileEventKind};
use dfs_core::Ino;
use dfs_core::event::{Action, Event, Link, Notice};
use dfs_core::name::Name;

/// The message for an event.
pub fn to_wire(event: &Event) -> FileEvent {
    let (kind, to) = match &event.action {
        Action::Created => (FileEventKind::Created, None),
        Action::Removed => (FileEventKind::Removed, None),
        Action::MovedTo(to) => (FileEventKind::Moved, Some(to)),
        Action::Written => (FileEventKind::Written, None),
        Action::Changed => (FileEventKind::Changed, None),
    };
    let name = |link: &Link| link.name.as_bytes().to_vec().into();
    FileEvent {
        kind: kind.into(),
        dir: event.link.dir.0,
        name: name(&event.link),
        ino: event.ino.0,
        is_directory: event.is_directory,
        to_dir: to.map_or(0, |to| to.dir.0),
        to_name: to.map(name).unwrap_or_default(),
        is_finished: false,
    }
}

/// The message for a client with `GetEventsReq.wants_closes`.
#[doc(hidden)]
pub fn notice_to_wire(Notice { event, is_finished }: &Notice) -> FileEvent {
    let kind = match event.action {
        Action::Written if *is_finished => FileEventKind::Closed,
        Action::Written => FileEventKind::Modified,
        _ => return FileEvent { is_finished: *is_finished, ..to_wire(event) },
    };
    FileEvent { kind: kind.into(), ..to_wire(event) }
}

/// The notices of a message. A write that an earlier server reports is followed by a close.
#[doc(hidden)]
pub fn notices_from_wire(message: &FileEvent) -> Vec<Notice> {
    let Some(event) = from_wire(message) else { return Vec::new() };
    let notice = |is_finished| Notice { event: event.clone(), is_finished };
    match message.kind() {
        FileEventKind::Written => vec![notice(false), notice(true)],
        kind => vec![notice(kind == FileEventKind::Closed || message.is_finished)],
    }
}

/// The event of a message; `None` for an unknown kind or an invalid name.
pub fn from_wire(event: &FileEvent) -> Option<Event> {
    let link = |dir, name: &[u8]| Some(Link { dir: Ino(dir), name: Name::new(name).ok()? });
    let action = match event.kind() {
        FileEventKind::Unspecified => return None,
        FileEventKind::Created => Action::Created,
        FileEventKind::Removed => Action::Removed,
        FileEventKind::Moved => Action::MovedTo(link(event.to_dir, &event.to_name)?),
        FileEventKind::Written | FileEventKind::Modified | FileEventKind::Closed => Action::Written,
        FileEventKind::Changed => Action::Changed,
    };
    let (ino, is_directory) = (Ino(event.ino), event.is_directory);
    Some(Event { link: link(event.dir, &event.name)?, ino, is_directory, action })
}
