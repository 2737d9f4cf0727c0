//! One-way sync: restricts the decisions of two-way sync so that the source is never changed.

use super::{Follow, RemoteState, State, Step};

/// The sides that a sync may change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// Both.
    #[default]
    Both,
    /// Only the server.
    Upload,
    /// Only the local directory.
    Download,
}

/// What to do with a path in a given direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OneWay {
    /// Execute this step. A conflict renames the entry of the destination.
    Step(Step),
    /// Drop the record. An entry that only the destination has then stays, and one that it lacks is
    /// copied again.
    Forget,
    /// The destination has changed the file. It is left alone and reported.
    Diverged,
}

impl Direction {
    /// All directions.
    pub const ALL: [Direction; 3] = [Direction::Both, Direction::Upload, Direction::Download];

    /// Its name on the command line and on disk.
    pub fn name(self) -> &'static str {
        match self {
            Direction::Both => "both",
            Direction::Upload => "upload",
            Direction::Download => "download",
        }
    }

    /// The inverse of [`name`](Direction::name).
    pub fn named(name: &str) -> Option<Direction> {
        Direction::ALL.into_iter().find(|direction| direction.name() == name)
    }

    /// Whether the local directory, or else the server, may be changed.
    pub fn may_change(self, is_local: bool) -> bool {
        self != if is_local { Direction::Upload } else { Direction::Download }
    }

    /// Whether a rename may be repeated.
    pub fn may_follow(self, follow: Follow) -> bool {
        follow == Follow::Neither || self.may_change(follow == Follow::Here)
    }

    /// Restricts the step that two-way sync would take.
    pub fn restrict(self, step: Step, here: Option<&State>, there: Option<&RemoteState>) -> OneWay {
        let source = match self {
            Direction::Both => return OneWay::Step(step),
            Direction::Upload => here,
            Direction::Download => there.map(|there| &there.state),
        };
        match (self, step, source) {
            (_, Step::Keep(_), Some(source)) => OneWay::Step(Step::Keep(source.kept)),
            (Direction::Upload, Step::Fetch, Some(_))
            | (Direction::Download, Step::Store, Some(_)) => OneWay::Diverged,
            (Direction::Upload, Step::Fetch | Step::DeleteHere, _)
            | (Direction::Download, Step::Store | Step::DeleteThere, _) => OneWay::Forget,
            _ => OneWay::Step(step),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{EntryContent, SyncedAttrs, decide};

    #[test]
    fn one_way_sync_never_changes_its_source() {
        let file = |size: u64, mode| State {
            thing: EntryContent::File { size, checksum: Some(size.into()) },
            kept: SyncedAttrs { mode, ..SyncedAttrs::default() },
        };
        let directory = State { thing: EntryContent::Directory, kept: SyncedAttrs::default() };
        let states = [file(1, 1), file(1, 2), file(2, 1), file(3, 1), directory];
        let states: Vec<_> = states.into_iter().map(Some).chain([None]).collect();
        let stored = |state: &Option<State>| {
            state.clone().map(|state| RemoteState { state, version: 1, ino: 1 })
        };
        for (agreed, here) in states.iter().flat_map(|a| states.iter().map(move |b| (a, b))) {
            for there in states.iter().map(stored) {
                let (here, there) = (here.as_ref(), there.as_ref());
                let step = decide(stored(agreed).as_ref(), here, there);
                assert_eq!(Direction::Both.restrict(step, here, there), OneWay::Step(step));
                match Direction::Upload.restrict(step, here, there) {
                    OneWay::Step(Step::Fetch | Step::DeleteHere) => panic!("{step:?}"),
                    OneWay::Step(Step::Keep(kept)) => assert_eq!(kept, here.unwrap().kept),
                    _ => {}
                }
                match Direction::Download.restrict(step, here, there) {
                    OneWay::Step(Step::Store | Step::DeleteThere) => panic!("{step:?}"),
                    OneWay::Step(Step::Keep(kept)) => assert_eq!(kept, there.unwrap().state.kept),
                    _ => {}
                }
            }
        }
    }
}
