//! Paths on the server, both as the user wrote them and in normalized form.

use dfs_proto::v1::{Place, place};
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// A path on the server. Symbolic links are never followed, so `..` is resolved lexically.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TreePath {
    /// The path as the user wrote it, plus any components added since. Used in output and messages.
    pub written: Vec<u8>,
    /// Relative to the root, without leading or trailing slashes; empty for the root.
    full: Vec<u8>,
}

impl TreePath {
    /// Resolves `written` against the directory `here`, or against the root if it starts with `/`.
    pub fn new(here: &[u8], written: &[u8]) -> TreePath {
        let start = if written.starts_with(b"/") { b"" } else { here };
        let mut names: Vec<&[u8]> = Vec::new();
        for name in start.split(is_slash).chain(written.split(is_slash)) {
            match name {
                b"" | b"." => {}
                b".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        TreePath { written: written.to_vec(), full: names.join(&b'/') }
    }

    /// Clears the written form, so that descendants are displayed relative to this path.
    pub fn unnamed(self) -> TreePath {
        TreePath { written: Vec::new(), ..self }
    }

    /// Clears the written form if it is `.`, so that descendants are displayed without `./`.
    pub fn without_dot(self) -> TreePath {
        if self.written == b"." { self.unnamed() } else { self }
    }

    /// Appends the relative path `below`, which may be empty.
    pub fn below(&self, below: &[u8]) -> TreePath {
        TreePath { written: join(&self.written, below), full: join(&self.full, below) }
    }

    /// The same path in a tree whose root is `root`. It is written as before.
    pub fn within(self, root: &TreePath) -> TreePath {
        TreePath { full: join(&root.full, &self.full), ..self }
    }

    /// Another name in the same directory.
    pub(crate) fn sibling(&self, name: &[u8]) -> TreePath {
        let written = join(split(&self.written).0, name);
        TreePath { written, full: join(split(&self.full).0, name) }
    }

    /// Whether `other` is this path or lies below it.
    pub fn contains(&self, other: &TreePath) -> bool {
        let rest = other.full.strip_prefix(self.full.as_slice());
        self.full.is_empty() || rest.is_some_and(|rest| rest.first().is_none_or(is_slash))
    }

    /// From the root of the tree, with a leading slash.
    pub fn absolute(&self) -> Vec<u8> {
        [b"/", self.full.as_slice()].concat()
    }

    /// The path as written, as an argument of a printed command.
    pub fn quoted(&self) -> String {
        dfs_core::text::quote_path(OsStr::from_bytes(&self.written))
    }

    /// The absolute path, as an argument of a printed command.
    pub fn quoted_absolute(&self) -> String {
        dfs_core::text::quote(OsStr::from_bytes(&self.absolute()))
    }

    /// The last component after normalization; empty for the root.
    pub fn name(&self) -> &[u8] {
        split(&self.full).1
    }

    /// The wire form of the path.
    pub fn place(&self) -> Place {
        let at = match String::from_utf8(self.full.clone()) {
            Ok(path) => place::At::Path(path),
            Err(raw) => place::At::RawPath(raw.into_bytes().into()),
        };
        Place { at: Some(at) }
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.written.is_empty() {
            true => f.write_str("."),
            false => f.write_str(&crate::text::safe(&self.written)),
        }
    }
}

/// Joins two paths, with one slash between them if neither is empty.
pub fn join(above: &[u8], below: &[u8]) -> Vec<u8> {
    let slash = !above.is_empty() && !above.ends_with(b"/") && !below.is_empty();
    [above, if slash { b"/" } else { b"" }, below].concat()
}

/// Resolves a local path against `cwd` lexically, without accessing the file system.
pub fn lexical(cwd: &Path, path: &Path) -> PathBuf {
    let mut full = PathBuf::new();
    for part in cwd.join(path).components() {
        match part {
            Component::ParentDir => drop(full.pop()),
            Component::CurDir => {}
            part => full.push(part),
        }
    }
    full
}

/// The name that a copy of this argument gets in a destination directory. `None` for `/`, `.` and
/// `..`, whose contents are copied into the destination itself.
pub fn last_name(written: &[u8]) -> Option<&[u8]> {
    let end = written.iter().rposition(|byte| *byte != b'/')? + 1;
    let name = written[..end].rsplit(is_slash).next()?;
    (name != b"." && name != b"..").then_some(name)
}

/// The parts of a path before each `..` and before a final `.`. They must be directories, although
/// [`TreePath::new`] drops them.
pub fn traversed_directories(written: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..written.len()).filter(|at| written[at - 1] == b'/').filter_map(|at| {
        let (dir, rest) = written.split_at(at);
        let mut names = rest.split(is_slash);
        let name = names.next()?;
        (name == b".." || name == b"." && names.all(<[u8]>::is_empty)).then_some(dir)
    })
}

/// How the destination of a copy or move is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DestinationKind {
    /// Sources go into the destination directory and keep their names.
    Inside,
    /// The destination is the new path of the single source.
    Exact,
}

/// Interprets the destination `to` as cp(1) does. `None` if it must be a directory and is not.
pub fn destination_kind(
    sources: usize,
    from_directory: bool,
    to: &[u8],
    to_directory: bool,
) -> Option<DestinationKind> {
    let needs_directory = sources > 1 || (to.ends_with(b"/") && !from_directory);
    match (to_directory, needs_directory) {
        (true, _) => Some(DestinationKind::Inside),
        (false, false) => Some(DestinationKind::Exact),
        (false, true) => None,
    }
}

/// The name of a copy of `from` in the directory `to`, or `None` if the copy is `to` itself. That
/// applies to `from/.`, and to an `only` directory with the same name as `to`, which is taken as a
/// repeated copy.
pub(crate) fn name_inside<'a>(to: &[u8], from: &'a [u8], only: bool) -> Option<&'a [u8]> {
    last_name(from).filter(|name| !only || last_name(to) != Some(name))
}

/// Splits a relative path into its directory and last component.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(at) => (&path[..at], &path[at + 1..]),
        None => (b"", path),
    }
}

/// Splits a pattern into the directory to search and the pattern below it. `None` if it has no
/// wildcard.
pub fn split_glob(written: &[u8]) -> Option<(&[u8], &[u8])> {
    let first = written.iter().position(|byte| b"*?[{".contains(byte))?;
    let slash = written[..first].iter().rposition(|byte| *byte == b'/');
    Some(written.split_at(slash.map_or(0, |at| at + 1)))
}

fn is_slash(byte: &u8) -> bool {
    *byte == b'/'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_resolves_against_current_directory_or_root() {
        for (here, written, full) in [
            ("", "a/b", "a/b"),
            ("a/b", "c", "a/b/c"),
            ("a/b", "../c/./d/", "a/c/d"),
            ("a/b", "/c//d", "c/d"),
            ("a", "../../..", ""),
            ("a", ".", "a"),
            ("a", "", "a"),
        ] {
            let path = TreePath::new(here.as_bytes(), written.as_bytes());
            assert_eq!(path.full, full.as_bytes(), "{written} in {here}");
        }
    }

    #[test]
    fn path_below_keeps_how_it_was_written() {
        let path = TreePath::new(b"home", b"./a/").below(b"b/c");
        assert_eq!(
            (path.written.as_slice(), path.full.as_slice()),
            (&b"./a/b/c"[..], &b"home/a/b/c"[..])
        );
        assert_eq!(TreePath::new(b"", b"/").below(b"x").written, b"/x");
        assert_eq!(TreePath::new(b"", b"").below(b"x").written, b"x");
    }

    #[test]
    fn non_utf8_path_is_sent_as_bytes() {
        let at = |path: &[u8]| TreePath::new(b"", path).place().at;
        assert_eq!(at(b"/a"), Some(place::At::Path("a".into())));
        assert_eq!(at(b"\xff"), Some(place::At::RawPath(vec![0xff].into())));
    }

    #[test]
    fn last_name_is_none_for_root_and_dot_components() {
        for (written, name) in [
            ("a", Some("a")),
            ("a/b//", Some("b")),
            (".", None),
            ("a/..", None),
            ("a/.", None),
            ("/", None),
            ("", None),
        ] {
            assert_eq!(last_name(written.as_bytes()), name.map(str::as_bytes), "{written}");
        }
    }

    #[test]
    fn landing_is_that_of_cp() {
        assert_eq!(destination_kind(1, false, b"new", false), Some(DestinationKind::Exact));
        assert_eq!(destination_kind(1, false, b"there/", true), Some(DestinationKind::Inside));
        assert_eq!(destination_kind(1, true, b"new/", false), Some(DestinationKind::Exact));
        assert_eq!(destination_kind(1, false, b"new/", false), None);
        assert_eq!(destination_kind(2, true, b"new", false), None);
    }

    #[test]
    fn repeated_directory_copy_has_the_same_destination() {
        let name = |to: &str, from, only| name_inside(to.as_bytes(), from, only);
        assert_eq!(name("/backup", b"src", true), Some(&b"src"[..]));
        assert_eq!(name("/src", b"work/src/", true), None);
        assert_eq!(name("/src", b"src", false), Some(&b"src"[..]));
        assert_eq!(name("/backup", b"src/.", true), None);
        assert_eq!(name(".", b"src", true), Some(&b"src"[..]));
    }

    #[test]
    fn glob_begins_at_the_first_name_with_a_pattern() {
        for (written, split) in [
            ("*.rs", Some(("", "*.rs"))),
            ("/a/b*/c", Some(("/a/", "b*/c"))),
            ("a/{b,c}", Some(("a/", "{b,c}"))),
            ("a/b", None),
        ] {
            let split = split.map(|(dir, glob)| (dir.as_bytes(), glob.as_bytes()));
            assert_eq!(split_glob(written.as_bytes()), split, "{written}");
        }
    }
}
