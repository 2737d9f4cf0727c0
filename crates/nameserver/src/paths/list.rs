//! Paginated listings of a directory or a subtree.

use super::{Paths, Place, User};
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::storage::metadata::Dentry;
use dfs_core::attr::{Attr, Kind};
use dfs_core::limits::{GLOB_MAX, PAGE_PATH_BYTES, READDIR_PAGE};
use dfs_core::{Code, FsError, Ino, Result};
use globset::{GlobBuilder, GlobMatcher};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Selects the entries to list.
pub struct Filter {
    /// Whether the whole subtree is listed.
    recursive: bool,
    glob: Option<GlobMatcher>,
    /// The pattern is matched against the last component only.
    names_only: bool,
}

impl Filter {
    /// Selects the entries that match `glob`, or all if it is empty. Fails with `Invalid` for a
    /// malformed pattern, or one over [`GLOB_MAX`] bytes: matching blocks other requests for a time
    /// proportional to its length.
    pub fn new(recursive: bool, glob: &str) -> Result<Filter> {
        if glob.len() > GLOB_MAX {
            fail!(Invalid, "a pattern of {} bytes, longer than {GLOB_MAX}", glob.len());
        }
        let build = |glob| GlobBuilder::new(glob).literal_separator(true).build();
        let glob = (!glob.is_empty()).then_some(glob);
        let matcher = glob.map(|glob| build(glob).map(|glob| glob.compile_matcher())).transpose();
        let broken = |error| FsError::new(Code::Invalid, format!("{error}"));
        let names_only = glob.is_some_and(|glob| !glob.contains('/'));
        Ok(Filter { recursive, glob: matcher.map_err(broken)?, names_only })
    }

    fn matches(&self, path: &[u8]) -> bool {
        let last = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
        let held = if self.names_only { last } else { path };
        self.glob.as_ref().is_none_or(|glob| glob.is_match(OsStr::from_bytes(held)))
    }
}

/// One directory level of a listing cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The directory.
    pub dir: Ino,
    /// Its name in its parent.
    pub name: Vec<u8>,
    /// The cookie of the last entry that was visited.
    pub cookie: u64,
}

/// A page of a listing.
#[derive(Debug, Default)]
pub struct Page {
    /// Paths relative to the listed directory; without attributes where the user may not search.
    pub found: Vec<(Vec<u8>, Option<Attr>)>,
    /// Directories that the user may not list.
    pub closed: Vec<Vec<u8>>,
    /// The cursor of the next page; empty at the end.
    pub next: Vec<Step>,
}

/// A directory that is being listed.
struct Level {
    step: Step,
    entries: VecDeque<(Dentry, Option<Attr>)>,
    /// All its entries were read.
    end: bool,
    /// Its number comes from the request and is not checked yet.
    is_supplied: bool,
}

impl Level {
    fn new(step: Step) -> Level {
        Level { step, entries: VecDeque::new(), end: false, is_supplied: false }
    }
}

impl Paths {
    /// Lists a directory from the start or from a cursor, examining at least one entry. Errors:
    /// `NotFound`, `NotDirectory`, `AccessDenied`.
    pub async fn list(
        &self,
        user: &User,
        place: &Place,
        filter: &Filter,
        limit: usize,
        after: Vec<Step>,
    ) -> Result<Page> {
        let result = async {
            let session = self.session(user)?;
            let limit = if limit == 0 { READDIR_PAGE } else { limit.min(READDIR_PAGE) };
            let supplied = |step| Level { is_supplied: true, ..Level::new(step) };
            let mut way: Vec<Level> = after.into_iter().map(supplied).collect();
            if way.is_empty() {
                let dir = self.find(&session, place).await?.ino;
                way.push(Level::new(Step { dir, name: Vec::new(), cookie: 0 }));
            }
            let (mut page, mut seen, mut bytes) = (Page::default(), 0, 0);
            // Entries that do not match count too, because they also cost time.
            while seen < READDIR_PAGE && page.found.len() < limit && bytes < PAGE_PATH_BYTES {
                let depth = way.len();
                let Some(level) = way.last_mut() else { return Ok(page) };
                if level.entries.is_empty() && !level.end {
                    match self.more(&session, level, limit).await {
                        Ok(()) => {}
                        Err(error) if depth > 1 => {
                            // A directory that was removed counts as empty.
                            if error.code == Code::AccessDenied {
                                page.closed.push(path_of(&way, None));
                            } else if !matches!(error.code, Code::Stale | Code::NotFound) {
                                return Err(error);
                            }
                            way.pop();
                            continue;
                        }
                        Err(error) => return Err(error),
                    }
                }
                let Some((entry, attr)) = level.entries.pop_front() else {
                    way.pop();
                    continue;
                };
                (seen, level.step.cookie) = (seen + 1, entry.cookie);
                let path = path_of(&way, Some(entry.name.as_bytes()));
                bytes += path.len();
                if filter.recursive && entry.kind == Kind::Directory {
                    let name = entry.name.as_bytes().to_vec();
                    way.push(Level::new(Step { dir: entry.ino, name, cookie: 0 }));
                }
                if filter.matches(&path) {
                    page.found.push((path, attr));
                }
            }
            page.next = way.into_iter().map(|level| level.step).collect();
            Ok(page)
        };
        self.explain(user, &[place], result.await).await
    }

    async fn more(
        &self,
        session: &EphemeralSession,
        level: &mut Level,
        limit: usize,
    ) -> Result<()> {
        let Step { dir, cookie, .. } = level.step;
        if std::mem::take(&mut level.is_supplied) {
            self.find(session, &Place::File(dir)).await?;
        }
        let read = self.read_dir(session, dir, cookie, limit).await?;
        (level.entries, level.end) = (read.entries.into(), read.end);
        Ok(())
    }
}

/// The path of the deepest directory in `way`, or of an entry in it.
fn path_of(way: &[Level], entry: Option<&[u8]>) -> Vec<u8> {
    let names = way.iter().skip(1).map(|level| &level.step.name[..]).chain(entry);
    names.collect::<Vec<_>>().join(&b'/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_without_slash_matches_the_last_component() {
        let matches =
            |glob: &str, path: &str| Filter::new(true, glob).unwrap().matches(path.as_bytes());
        assert!(matches("", "a/b") && matches("*.rs", "a/b.rs") && matches("{a,b}", "x/b"));
        assert!(!matches("*.rs", "a.rs/b"));
        assert!(matches("a/*", "a/b") && !matches("a/*", "a/b/c") && matches("a/**", "a/b/c"));
        assert!(matches("**/c", "a/b/c") && matches("**/c", "c"));
        assert!(Filter::new(true, "[").is_err());
        assert!(Filter::new(true, &"*".repeat(GLOB_MAX)).is_ok());
        assert!(Filter::new(true, &"*".repeat(GLOB_MAX + 1)).is_err());
    }
}
