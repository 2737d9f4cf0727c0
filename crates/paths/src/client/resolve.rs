//! Resolves path arguments as the kernel would, and times to the trees in `.snapshots`.

use super::{Client, history_failure};
use crate::failure::{Failure, Result};
use crate::path::{self, TreePath};
use crate::{local, text};
use dfs_core::Code;
use dfs_core::attr::Kind;
use dfs_core::history::{SNAPSHOTS_DIR, view, when};
use dfs_core::time::Timestamp;
use dfs_proto::convert;
use dfs_proto::v1::{HistoryStatusRep, HistoryStatusReq};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

impl Client {
    /// The path that an argument means in the directory `here`. It need not exist.
    ///
    /// Fails for an empty argument, for `NAME/` if that is not a directory, and for `NAME/.` and
    /// `NAME/..` unless `NAME` is a directory.
    pub async fn resolve(&self, here: &[u8], argument: &OsStr) -> Result<TreePath> {
        self.resolve_in(&TreePath::new(b"", b"/"), here, argument).await
    }

    /// Like [`resolve`](Client::resolve), in a tree whose root is `root`.
    pub async fn resolve_in(
        &self,
        root: &TreePath,
        here: &[u8],
        argument: &OsStr,
    ) -> Result<TreePath> {
        let written = argument.as_bytes();
        if written.is_empty() {
            return Err(Failure::of_server("''", &Code::NotFound.into()));
        }
        let path = TreePath::new(here, written).within(root);
        let failure = |error| Failure::of_server(&path, &error);
        let required = path::traversed_directories(written).map(|dir| (dir, true));
        let optional = written.ends_with(b"/").then_some((written, false));
        for (dir, must_exist) in required.chain(optional) {
            match self.node(TreePath::new(here, dir).within(root).place()).await {
                Ok(entry) if entry.attr.kind == Kind::Directory => {}
                Ok(_) => return Err(failure(Code::NotDirectory.into())),
                Err(error) if error.code == Code::NotFound && !must_exist => {}
                Err(error) => return Err(failure(error)),
            }
        }
        Box::pin(self.with_fixed_time(path)).await
    }

    /// The name in `.snapshots` of a time that a user has typed. Relative times refer to the
    /// server's clock, and dates without a zone to the local zone.
    pub async fn time_name(&self, typed: &str) -> Result<String> {
        let status = self.history_status().await?;
        let time_of = |time| convert::time_from(time).unwrap_or_default();
        let shown = text::safe(typed.as_bytes());
        let time = when::parse(typed, time_of(status.now), local::from_local_time)
            .ok_or_else(|| Failure::usage(format!("'{shown}' is not a time {}", when::FORMS)))?;
        if !status.automatic {
            return Err(
                Failure::line("automatic history is off").hint("`dfs history enable` turns it on")
            );
        }
        if time > time_of(status.now) {
            return Err(Failure::line(format!("'{shown}' is in the future")));
        }
        if time < time_of(status.oldest) {
            let oldest = text::second(time_of(status.oldest));
            let text = format!("history does not reach back to '{shown}': it begins at {oldest}");
            return Err(Failure::line(text));
        }
        Ok(format!("@{time}"))
    }

    async fn history_status(&self) -> Result<HistoryStatusRep> {
        self.history().status(HistoryStatusReq::default()).await.map_err(history_failure)
    }

    /// Replaces a relative time in a path, which would lead each request to a later tree.
    async fn with_fixed_time(&self, path: TreePath) -> Result<TreePath> {
        let full = path.absolute();
        let Some((dir, name, rest)) = when::split_relative(&full, Timestamp::default()) else {
            return Ok(path);
        };
        let dir = TreePath::new(b"", &dir);
        if !self.find(&dir).await?.is_some_and(|dir| view::is_snapshots_dir(dir.attr.ino)) {
            return Ok(path);
        }
        let now = convert::time_from(self.history_status().await?.now).unwrap_or_default();
        let Some(time) = when::of_relative_name(name, now) else { return Ok(path) };
        let mut fixed = dir.below(format!("@{time}").as_bytes()).below(&rest);
        fixed.written = path.written;
        Ok(fixed)
    }

    /// Checks that `dir` has an entry `name` in its `.snapshots`, and returns the path of that.
    pub async fn old_tree(&self, dir: &TreePath, name: &str) -> Result<TreePath> {
        let snapshots = dir.below(SNAPSHOTS_DIR.as_bytes());
        if !view::is_snapshots_dir(self.stat(&snapshots).await.map_err(|failure| {
            failure.hint("only existing directories have it, if `dfs history` shows that browsing is on")
        })?.attr.ino) {
            return Err(Failure::new(snapshots, "an entry of this name hides the history"));
        }
        let tree = snapshots.below(name.as_bytes());
        match self.find(&tree).await? {
            Some(_) if !name.is_empty() && !name.contains('/') => Ok(tree),
            _ if name.starts_with('@') => Err(Failure::new(dir, "it did not exist at that time")),
            _ => {
                let text = format!("no snapshot '{}' has it", text::safe(name.as_bytes()));
                Err(Failure::new(dir, text).hint("`dfs snapshot list` shows the snapshots"))
            }
        }
    }

    /// The root of the tree at a time, if one is given.
    pub async fn root_at(&self, time: Option<&str>) -> Result<TreePath> {
        let root = TreePath::new(b"", b"/");
        let Some(time) = time else { return Ok(root) };
        Box::pin(async { self.old_tree(&root, &self.time_name(time).await?).await }).await
    }
}
