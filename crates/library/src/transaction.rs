//! Atomic changes to multiple files.

use crate::client::{description, umask};
use crate::path::{follow, require_name, split};
use crate::session::{DIR_MODE, FILE_MODE, Session};
use dfs_client::interrupt;
use dfs_client::rpc::transaction::{self, Content};
use dfs_core::attr::NewMode;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::change::What;
use dfs_proto::v1::condition::Expected;
use dfs_proto::v1::{NewContent, Place, User, place};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A set of changes that [`commit`](Transaction::commit) applies atomically. If one change fails,
/// none is applied. Dropping the transaction discards the changes.
///
/// ```
/// # fn main() -> dfs_library::Result<()> {
/// # let Ok(server) = std::env::var("DFS_EXAMPLE_SERVER") else { return Ok(()) };
/// # let dfs = dfs_library::Session::open(&server)?;
/// # dfs.write("total", b"7")?;
/// let mut change = dfs.transaction();
/// let total = change.read("total")?; // If another client changes it, the commit fails.
/// change.write("total.old", total)?;
/// change.write("total", b"8")?;
/// change.commit()?;
/// # dfs.remove("total.old")
/// # }
/// ```
pub struct Transaction {
    session: Session,
    all: transaction::Transaction,
}

impl Session {
    /// Starts an empty transaction.
    pub fn transaction(&self) -> Transaction {
        Transaction { session: self.clone(), all: transaction::Transaction::default() }
    }
}

impl Transaction {
    /// Reads a whole file, ignoring this transaction's changes. The commit fails if the file's
    /// contents have changed by then.
    pub fn read(&mut self, path: impl AsRef<Path>) -> Result<Vec<u8>> {
        let path = path.as_ref();
        loop {
            let before = self.session.stat(path)?;
            let bytes = self.session.read(path)?;
            let after = self.session.stat(path)?;
            if (before.ino, before.content_ver) == (after.ino, after.content_ver) {
                let place = self.resolve(path, true)?;
                self.all.demand(place, Expected::Version(after.content_ver));
                return Ok(bytes);
            }
        }
    }

    /// Makes the commit fail unless the existence of `path` matches `exists`.
    pub fn require(&mut self, path: impl AsRef<Path>, exists: bool) -> Result<()> {
        let place = self.resolve(path.as_ref(), false)?;
        self.all.demand(place, Expected::Exists(exists));
        Ok(())
    }

    /// Replaces the contents of a file, creating it if it does not exist.
    pub fn write(&mut self, path: impl AsRef<Path>, bytes: impl Into<Vec<u8>>) -> Result<()> {
        self.store(path.as_ref(), Content::Bytes(bytes.into().into()))
    }

    /// As [`write`](Transaction::write), with the content of a local file. The commit reads that
    /// file, so it must not change until then.
    pub fn upload(&mut self, path: impl AsRef<Path>, local: impl AsRef<Path>) -> Result<()> {
        let local = local.as_ref();
        let size = local.metadata().map(|found| found.len()).map_err(|error| {
            let code = error.raw_os_error().map_or(Code::Io, dfs_core::errno::code_of);
            FsError::new(code, format!("cannot read the local file '{}'", local.display()))
        })?;
        self.store(path.as_ref(), Content::File(local.to_owned(), size))
    }

    fn store(&mut self, path: &Path, content: Content) -> Result<()> {
        let new = NewContent {
            mode: Some(NewMode { mode: FILE_MODE, umask: umask() }.pack()),
            ..NewContent::default()
        };
        let place = self.resolve(path, true)?;
        self.all.store(place, new, content);
        Ok(())
    }

    /// Creates a directory.
    pub fn create_dir(&mut self, path: impl AsRef<Path>) -> Result<()> {
        let mode = NewMode { mode: DIR_MODE, umask: umask() }.pack();
        self.change(path.as_ref(), What::MakeDir(mode))
    }

    /// Removes a file, a link, or a directory that is empty by then.
    pub fn remove(&mut self, path: impl AsRef<Path>) -> Result<()> {
        require_name(path.as_ref())?;
        self.change(path.as_ref(), What::Remove(true))
    }

    /// Renames `from` to `to`, replacing an existing file.
    pub fn rename(&mut self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
        let (from, to) = (from.as_ref(), to.as_ref());
        require_name(from)?;
        require_name(to)?;
        let to = self.resolve(to, false)?;
        self.change(from, What::Move(to))
    }

    /// Applies the changes. Errors: `TxnConflict`, which identifies the condition that failed, and
    /// the errors of the individual changes. After `Unavailable` or `Interrupted` the outcome is
    /// unknown. After any other error nothing has changed.
    pub fn commit(self) -> Result<()> {
        let client = &self.session.0;
        let who = client.credentials();
        let groups = who.groups.to_vec();
        let user = User { uid: who.uid, gid: who.gid, groups, client: description() };
        let server = client.vfs().client().rpc.server();
        client.run(interrupt::wait(self.all.commit(server, user)))?.map(drop)
    }

    fn change(&mut self, path: &Path, what: What) -> Result<()> {
        let place = self.resolve(path, false)?;
        self.all.change(place, what);
        Ok(())
    }

    /// Resolves a path for the server, which does not follow symbolic links. Components that do not
    /// exist yet are kept as written.
    fn resolve(&self, path: &Path, last_link: bool) -> Result<Place> {
        let client = &self.session.0;
        let (mut known, mut missing) = (path.as_os_str().as_bytes(), Vec::new());
        let found = loop {
            let last_link = last_link || !missing.is_empty();
            let path = Path::new(OsStr::from_bytes(known));
            match (
                client.run(follow(client.vfs(), &client.credentials(), path, last_link)),
                split(known),
            ) {
                (Err(error), (above, name))
                    if error.code == Code::NotFound && !above.is_empty() =>
                {
                    known = above;
                    missing.push(name);
                }
                (followed, _) => break followed?.path,
            }
        };
        missing.extend([&found[..], &client.dir]);
        missing.reverse();
        let at = match String::from_utf8(missing.join(&b'/')) {
            Ok(path) => place::At::Path(path),
            Err(raw) => place::At::RawPath(raw.into_bytes().into()),
        };
        Ok(Place { at: Some(at) })
    }
}
