//! Path arguments, checked as the kernel would check them.

use super::Client;
use crate::failure::{Failure, Result};
use crate::path::{self, TreePath};
use dfs_core::Code;
use dfs_core::attr::Kind;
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
}
