//! Parses a transaction file, whose format is described in `LINES`.

use super::plan::Plan;
use dfs_client::rpc::transaction::Content;
use dfs_core::Code;
use dfs_core::attr::{Attr, Kind, MODE_MASK, SetAttr, SetTime};
use dfs_core::copy::CopyGroup;
use dfs_core::name::Name;
use dfs_paths::client::Client;
use dfs_paths::copy_source::CopySource;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::path::{self, TreePath};
use dfs_paths::transfer::mtime;
use dfs_paths::transfer::omission::Omission;
use dfs_paths::{local, text};
use dfs_proto::convert::set_attr_to;
use dfs_proto::v1::NewContent;
use dfs_proto::v1::change::What;
use dfs_proto::v1::condition::Expected;
use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// One condition or change.
#[derive(Clone, Debug)]
pub struct Line {
    /// File name, line number and text, for errors.
    label: String,
    path: TreePath,
    action: Action,
}

#[derive(Clone, Debug)]
enum Action {
    Demand(Expected),
    Put(PathBuf),
    Move(TreePath),
    Change(What),
}

/// Parses the file called `name`. Relative paths begin in the directory `here`.
pub fn parse(name: &str, file: &[u8], here: &[u8]) -> Result<Vec<Line>> {
    let mut lines = Vec::new();
    for (n, line) in dfs_core::text::normalize(file).split(|byte| *byte == b'\n').enumerate() {
        let label = format!("{name}: line {}: {}", n + 1, text::safe(line.trim_ascii()));
        let wrong = |what: &str| {
            Failure::usage(format!("{label}: {what}")).hint("`dfs txn --help` describes the syntax")
        };
        let words = shlex::bytes::split(line).ok_or_else(|| wrong("a quote is not closed"))?;
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if !words.is_empty() {
            let (path, action) = parse_words(&words, here).map_err(|what| wrong(&what))?;
            lines.push(Line { label, path, action });
        }
    }
    Ok(lines)
}

fn parse_words(words: &[&[u8]], here: &[u8]) -> Result<(TreePath, Action), String> {
    let any = |written: &[u8]| {
        let path = TreePath::new(here, written);
        for name in path.absolute().split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            Name::new(name).map_err(|error| error.message)?;
        }
        if written.is_empty() { Err("a path is empty".to_owned()) } else { Ok(path) }
    };
    let named = |written: &[u8]| match (any(written)?, path::last_name(written)) {
        (path, Some(_)) => Ok(path),
        (path, None) => Err(format!("{path} does not end with a name")),
    };
    let file = |written: &[u8]| match written.ends_with(b"/") {
        true => Err(format!("{} names a directory", text::safe(written))),
        false => named(written),
    };
    Ok(match *words {
        [b"if-exists", path] => (any(path)?, Action::Demand(Expected::Exists(true))),
        [b"if-absent", path] => (any(path)?, Action::Demand(Expected::Exists(false))),
        [b"if-version", path, version] => {
            let version = number(version, 10).ok_or("the version is not a number")?;
            (any(path)?, Action::Demand(Expected::Version(version)))
        }
        [b"put", local, path] => (file(path)?, Action::Put(OsStr::from_bytes(local).into())),
        [b"mkdir", path] => {
            (named(path)?, Action::Change(What::MakeDir(local::requested_directory_mode())))
        }
        [b"rm", path] => (named(path)?, Action::Change(What::Remove(true))),
        [b"mv", from, to] => (named(from)?, Action::Move(named(to)?)),
        [b"ln", b"-s", target, path] => {
            (file(path)?, Action::Change(What::MakeLink(target.to_vec().into())))
        }
        [b"ln", old, path] => (file(path)?, Action::Change(What::Link(file(old)?.place()))),
        [b"chmod", mode, path] => {
            let mode = number(mode, 8).filter(|mode| *mode <= MODE_MASK.into());
            let mode = mode.ok_or("the mode is not an octal number up to 7777")?;
            let set = SetAttr { mode: Some(mode as u32), ..SetAttr::default() };
            (any(path)?, Action::Change(What::Set(set_attr_to(&set))))
        }
        _ => return Err("unknown command or wrong number of arguments".into()),
    })
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()
}

/// Executes the lines atomically. Only the server knows which files the caller owns, so the
/// transaction is repeated without the modes that it has refused.
pub async fn execute(lines: &[Line], client: &Client) -> Result<()> {
    let mut modes = CopiedModes::default();
    loop {
        let mut plan = Plan::default();
        for line in lines {
            line.clone().add_to(&mut plan, client, &mut modes).await?;
        }
        let Err(refusal) = plan.commit(client).await else { break };
        let label = refusal.label.as_ref().filter(|_| refusal.error.code == Code::NotPermitted);
        let owner = label.and_then(|label| modes.optional.get(label));
        if !owner.is_some_and(|owner| modes.other_users.insert(*owner)) {
            return Err(refusal.into());
        }
    }
    modes.skipped.into_iter().for_each(|label| Omission::OwnerOnly.report(label));
    Ok(())
}

/// Decides which files that `put` replaces get the mode of their source.
#[derive(Default)]
struct CopiedModes {
    /// The owners of the files whose mode may be left as it is, by the label of the line.
    optional: HashMap<String, u32>,
    /// The owners that are known not to be the caller.
    other_users: BTreeSet<u32>,
    /// The label of the first line whose mode is skipped.
    skipped: Option<String>,
}

impl CopiedModes {
    /// Whether to give `old` this mode. Private data is never stored in a more readable file.
    fn must_set(&mut self, label: &str, old: &Attr, mode: u32) -> bool {
        let (differs, restricts) = ((old.mode ^ mode) & 0o777 != 0, old.mode & !mode & 0o044 != 0);
        if !differs || restricts {
            return differs;
        }
        self.optional.insert(label.to_owned(), old.uid);
        let is_skipped = self.other_users.contains(&old.uid);
        if is_skipped {
            self.skipped.get_or_insert_with(|| label.to_owned());
        }
        !is_skipped
    }
}

impl Line {
    /// Adds the line to a transaction.
    async fn add_to(self, plan: &mut Plan, client: &Client, modes: &mut CopiedModes) -> Result<()> {
        let Line { label, path, action } = self;
        // The transaction itself reports a path that cannot be looked up.
        let current = async || client.lookup(&path).await.ok().flatten().map(|entry| entry.attr);
        let moves_to_directory = matches!(&action, Action::Move(to) if to.written.ends_with(b"/"));
        if (path.written.ends_with(b"/") || moves_to_directory)
            && current().await.is_some_and(|attr| attr.kind != Kind::Directory)
        {
            return Err(Failure::new(label, "not a directory"));
        }
        match action {
            Action::Demand(expected) => plan.demand(&label, path.place(), expected, None),
            Action::Change(what) => plan.change(&label, path.place(), what),
            Action::Move(to) => plan.change(&label, path.place(), What::Move(to.place())),
            Action::Put(local) => {
                let meta = local.metadata().about(&label)?;
                if !meta.is_file() {
                    let failure = Failure::new(label, "the source is not a regular file");
                    return Err(failure.hint("`mkdir` creates directories"));
                }
                std::fs::File::open(&local).about(&label)?;
                let (source, old) =
                    (CopySource::local(&local, &meta).about(&label)?, current().await);
                let permitted = match old.as_ref().is_some_and(|old| old.has_xattrs) {
                    // The transaction leaves its ACL as it is, so the mode may enable entries.
                    true => Ok(source.permitted(CopyGroup::Unknown, None)),
                    false => source.permitted_remotely(client, &path, old.as_ref()).await,
                };
                let mode = meta.permissions().mode() & MODE_MASK & permitted.about(&label)?;
                let differs = old.is_some_and(|old| modes.must_set(&label, &old, mode));
                let set = SetAttr {
                    mtime: Some(SetTime::To(mtime(&meta))),
                    mode: differs.then_some(mode),
                    ..SetAttr::default()
                };
                let new = NewContent { mode: Some(mode), set: Some(set_attr_to(&set)), size: 0 };
                plan.store(&label, path.place(), new, Content::File(local, meta.len()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_line_is_named_in_the_error() {
        let parse = |text: &str| parse("file", text.as_bytes(), b"here").map(|all| all.len());
        assert_eq!(parse("# nothing\n\n"), Ok(0));
        assert_eq!(parse("if-absent 'a b'\nmkdir 'a b' # new\nchmod 1755 x"), Ok(3));
        let syntax =
            ["mkdir", "mkdir a b", "chmod 8 a", "chmod 17777 a", "if-version a x", "rm 'a"];
        let paths = ["chmod 777 ''", "rm .", "mv a/.. b", "put a new/", "if-exists ''"];
        for wrong in syntax.into_iter().chain(paths) {
            let failure = parse(&format!("mkdir a\r\n{wrong}")).unwrap_err();
            let start = format!("file: line 2: {wrong}: ");
            assert!(failure.brief().starts_with(&start), "{wrong}: {failure:?}");
        }
    }
}
