//! Paginated listings of a directory or a subtree.

use super::{Paths, Place, User};
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::storage::metadata::Dentry;
use dfs_core::attr::{Attr, Kind};
use dfs_core::glob::Glob;
use dfs_core::limits::{GLOB_MAX, PAGE_MATCH_STEPS, PAGE_PATH_BYTES, READDIR_PAGE};
use dfs_core::{Code, Ino, Result};
use std::collections::VecDeque;

/// Selects the entries to list.
pub struct Filter {
    /// Whether the whole subtree is listed.
    recursive: bool,
    glob: Option<Glob>,
    glob_bytes: usize,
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
        let (glob_bytes, names_only) = (glob.len(), !glob.contains('/'));
        let glob = (!glob.is_empty()).then(|| Glob::new(glob)).transpose()?;
        Ok(Filter { recursive, glob, glob_bytes, names_only })
    }

    /// Whether the entry at this relative path is selected.
    pub fn matches(&self, path: &[u8]) -> bool {
        self.glob.as_ref().is_none_or(|glob| glob.matches(self.subject(path)))
    }

    /// The most work that matching `path` takes. Fails with `Invalid` if no page allows so much.
    fn steps(&self, path: &[u8]) -> Result<usize> {
        let (pattern, path) = (self.glob_bytes, self.subject(path).len());
        if pattern * path > PAGE_MATCH_STEPS {
            fail!(Invalid, "a pattern of {pattern} bytes is too long for a path of {path} bytes");
        }
        Ok(pattern * path)
    }

    /// The part of a path that the pattern applies to.
    fn subject<'p>(&self, path: &'p [u8]) -> &'p [u8] {
        let name = path.rsplit(|byte| *byte == b'/').next();
        name.filter(|_| self.names_only).unwrap_or(path)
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
            let mut steps = PAGE_MATCH_STEPS;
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
                                let path = path_of(&way, None);
                                bytes += path.len();
                                page.closed.push(path);
                            } else if !matches!(error.code, Code::Stale | Code::NotFound) {
                                return Err(error);
                            }
                            seen += 1;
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
                let path = path_of(&way, Some(entry.name.as_bytes()));
                let Some(left) = steps.checked_sub(filter.steps(&path)?) else { break };
                (seen, bytes, steps) = (seen + 1, bytes + path.len(), left);
                way[depth - 1].step.cookie = entry.cookie;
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

    #[test]
    fn path_that_alone_exceeds_the_steps_of_a_page_is_refused() {
        let filter = Filter::new(true, &"/".repeat(GLOB_MAX)).unwrap();
        assert_eq!(filter.steps(&[b'a'; GLOB_MAX]), Ok(PAGE_MATCH_STEPS));
        assert_eq!(filter.steps(&[b'a'; GLOB_MAX + 1]).unwrap_err().code, Code::Invalid);
    }
}
