//! Path-based operations on a server.

use crate::client::Client;
use crate::exit;
use crate::file::{Access, File, PIECE};
use crate::memory::stamp;
use crate::path::follow;
use crate::watch::Watch;
use dfs_client::vfs::XattrMode;
use dfs_core::access;
use dfs_core::attr::Attr;
use dfs_core::stores::{Stripes, WIDTH, WIDTH_MAX};
use dfs_core::{Code, FsError, Ino, Result, SessionId};
use dfs_proto::v1::{GetAttrReq, StoresRep};
use std::path::Path;
use std::sync::Arc;

/// Permissions of new files and directories, before the umask.
pub(crate) const FILE_MODE: u32 = 0o666;
pub(crate) const DIR_MODE: u32 = 0o777;

/// A client of a server. Clones share the session, which ends when the last clone and its open
/// files are dropped.
///
/// Paths are relative to the directory that was opened, with or without a leading `/`. Calls fail
/// with `Unavailable` (`EIO`) if the server does not respond for 30 s.
#[derive(Clone)]
pub struct Session(pub(crate) Arc<Client>);

impl Session {
    /// Opens a session with `HOST[:PORT][/DIR]` or any other mount source. Calls use the
    /// credentials of this process.
    ///
    /// Errors: `Invalid` for a malformed source, `Unavailable` if the server is unreachable,
    /// `NotFound` if the directory does not exist.
    pub fn open(source: &str) -> Result<Session> {
        let client = Arc::new(Client::open(source)?);
        exit::register(&client);
        Ok(Session(client))
    }

    /// Whether this process opened the session. In a child created by fork(2), every call fails;
    /// the child must open its own session.
    pub fn is_ours(&self) -> bool {
        self.0.is_ours()
    }

    /// Whether calls can succeed: this process has opened the session and has not ended it with
    /// [`end_sessions`](crate::end_sessions).
    pub fn is_usable(&self) -> bool {
        self.0.is_usable()
    }

    /// The positive ID that the server assigned to this client, unique among current sessions.
    pub fn id(&self) -> i32 {
        SessionId(self.0.vfs().client().session.identity().sid).short()
    }

    /// The file stores currently known to the name server. Empty if it stores all objects itself.
    pub fn stores(&self) -> Result<StoresRep> {
        self.0.run(self.0.vfs().client().rpc.file_stores())
    }

    /// Whether all file stores of the cluster work and answer this client.
    pub fn reaches_all_stores(&self) -> Result<bool> {
        self.0.run(Box::pin(self.0.vfs().client().rpc.reaches_all_stores()))
    }

    /// Reads a whole file.
    pub fn read(&self, path: impl AsRef<Path>) -> Result<Vec<u8>> {
        let attr = self.stat(path)?;
        if let Some(known) = self.0.memory.get(attr.ino, stamp(&attr)) {
            self.0.run(self.0.vfs().access(&self.0.credentials(), attr.ino, access::READ))?;
            return Ok(known.to_vec());
        }
        let file = self.open_id(attr.ino.0, Access::Read)?;
        // Request one byte more than the size, so that a small file takes a single call.
        let (mut bytes, piece) = (Vec::new(), PIECE.min(attr.size as usize + 1));
        loop {
            let had = bytes.len();
            bytes.resize(had + piece, 0);
            let read = file.read_at(&mut bytes[had..], had as u64)?;
            bytes.truncate(had + read);
            if read < piece {
                break;
            }
        }
        if stamp(&file.stat()?) == stamp(&attr) {
            self.0.memory.put(attr.ino, stamp(&attr), &bytes);
        }
        Ok(bytes)
    }

    /// Like [`create`](Session::create), but stripes the file over `width` file stores instead of
    /// the default. Errors: `Invalid` if `width` is 0 or exceeds the number of stores. A server
    /// without file stores counts as one.
    pub fn create_wide(&self, path: impl AsRef<Path>, width: u32) -> Result<File> {
        let (path, known) = (path.as_ref(), self.stores()?);
        let stores = known.stores.len().max(known.planned as usize).clamp(1, WIDTH_MAX as usize);
        if !(1..=stores).contains(&(width as usize)) {
            let text = format!("stripe width {width} is not between 1 and {stores}");
            return Err(FsError::new(Code::Invalid, text));
        }
        let file = self.create(path)?;
        if width == known.width.max(1) {
            return Ok(file);
        }
        let told = self.0.run(async {
            let (vfs, who, value) = (self.0.vfs(), &self.0.credentials(), width.to_string());
            vfs.setxattr(who, file.ino, WIDTH, value.as_bytes(), XattrMode::Any).await
        });
        if let Err(error) = told {
            // If the removal fails, an empty file remains.
            let _ = self.remove(path);
            return Err(error);
        }
        Ok(file)
    }

    /// The stripe width of a file: the number of file stores that its data is spread over.
    pub fn width(&self, path: impl AsRef<Path>) -> Result<u32> {
        self.width_of_id(self.stat(path)?.ino.0)
    }

    /// As [`width`](Session::width), by inode number.
    pub fn width_of_id(&self, id: u64) -> Result<u32> {
        let all = Stripes { width: self.stores()?.width.max(1), ..Stripes::default() };
        self.0.run(self.0.require_path(Ino(id)))?;
        match self.0.run(self.0.vfs().getxattr(Ino(id), WIDTH)) {
            Ok(value) => Ok(all.of_file(&[(WIDTH.to_vec(), value)]).width),
            Err(error) if error.code == Code::NoData => Ok(all.width),
            Err(error) => Err(error),
        }
    }

    /// The attributes at a path, following a final symbolic link.
    pub fn stat(&self, path: impl AsRef<Path>) -> Result<Attr> {
        self.0.stat(path.as_ref())
    }

    /// As [`stat`](Session::stat), but returns a symbolic link itself, with its `link_target`.
    pub fn lstat(&self, path: impl AsRef<Path>) -> Result<Attr> {
        let path = path.as_ref();
        self.0.run(follow(self.0.vfs(), &self.0.credentials(), path, false))?.into_attr(path)
    }

    /// Like [`stat`](Session::stat), but always queries the server. Fails if it is unreachable.
    pub fn stat_uncached(&self, path: impl AsRef<Path>) -> Result<Attr> {
        let path = path.as_ref();
        self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.credentials());
            let ino = follow(vfs, who, path, true).await?.into_attr(path)?.ino;
            let request = GetAttrReq { ino: ino.0, ..Default::default() };
            dfs_proto::convert::need_attr(vfs.client().call(who, request).await?.attr)
        })
    }

    /// Starts watching a path, which need not exist.
    pub fn watch(&self, path: impl AsRef<Path>) -> Result<Watch> {
        Watch::new(self.0.clone(), path.as_ref())
    }
}
