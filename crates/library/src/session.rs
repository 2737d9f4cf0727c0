//! What a program does with a server, by path.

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
use dfs_core::{Code, FsError, Result, SessionId};
use dfs_proto::v1::{GetAttrReq, StoresRep};
use std::path::Path;
use std::sync::Arc;

/// Permissions of new files and directories, before the umask.
pub(crate) const FILE_MODE: u32 = 0o666;
pub(crate) const DIR_MODE: u32 = 0o777;

/// One client of a server. Clones are the same client; it ends with the last of them and of its open files.
///
/// Paths lead from the directory that was opened; a `/` in front makes no difference. Calls fail with `Unavailable`
/// (`EIO`) if the server does not answer for half a minute.
#[derive(Clone)]
pub struct Session(pub(crate) Arc<Client>);

impl Session {
    /// Opens a session with `HOST[:PORT][/DIR]`, or whatever else can be mounted. The calls are those of the user who
    /// runs the program.
    ///
    /// Errors: `Invalid` for a wrong source; `Unavailable` if the server cannot be reached, `NotFound` if it has no
    /// such directory.
    pub fn open(source: &str) -> Result<Session> {
        let client = Arc::new(Client::open(source)?);
        exit::register(&client);
        Ok(Session(client))
    }

    /// Whether this process has opened it. In a child made by fork(2) every call fails, which needs a session of its
    /// own.
    pub fn is_ours(&self) -> bool {
        self.0.is_ours()
    }

    /// Whether calls can succeed: this process has opened the session and has not ended it with
    /// [`end_sessions`](crate::end_sessions).
    pub fn is_usable(&self) -> bool {
        self.0.is_usable()
    }

    /// The positive number that the server gave this client. No other that is there has it.
    pub fn id(&self) -> i32 {
        SessionId(self.0.vfs().client().session.identity().sid).short()
    }

    /// The file stores, as the name server knows them now; none if it has all objects itself.
    pub fn stores(&self) -> Result<StoresRep> {
        self.0.run(self.0.vfs().client().rpc.file_stores())
    }

    /// All bytes of a file.
    pub fn read(&self, path: impl AsRef<Path>) -> Result<Vec<u8>> {
        let attr = self.stat(path)?;
        if let Some(known) = self.0.memory.get(attr.ino, stamp(&attr)) {
            self.0.run(self.0.vfs().access(&self.0.who, attr.ino, access::READ))?;
            return Ok(known.to_vec());
        }
        let file = self.open_id(attr.ino.0, Access::Read)?;
        // One more than it had: a small file takes one call.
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

    /// As [`create`](Session::create), of a file whose bytes are spread over `width` file stores, whatever those of
    /// others are. Errors: `Invalid` if there are not so many; a server without file stores counts as one.
    pub fn create_wide(&self, path: impl AsRef<Path>, width: u32) -> Result<File> {
        let (path, known) = (path.as_ref(), self.stores()?);
        let stores = known.stores.len().max(known.planned as usize).clamp(1, WIDTH_MAX as usize);
        if !(1..=stores).contains(&(width as usize)) {
            let text = format!("a width of {width} with {stores} file stores");
            return Err(FsError::new(Code::Invalid, text));
        }
        let file = self.create(path)?;
        if width == known.width.max(1) {
            return Ok(file);
        }
        let told = self.0.run(async {
            let (vfs, who, value) = (self.0.vfs(), &self.0.who, width.to_string());
            vfs.setxattr(who, file.ino, WIDTH, value.as_bytes(), XattrMode::Any).await
        });
        if let Err(error) = told {
            // What is left of it is an empty file.
            let _ = self.remove(path);
            return Err(error);
        }
        Ok(file)
    }

    /// Over how many file stores the bytes of a file are spread.
    pub fn width(&self, path: impl AsRef<Path>) -> Result<u32> {
        let path = path.as_ref();
        let all = Stripes { width: self.stores()?.width.max(1), ..Stripes::default() };
        let own = self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.who);
            let ino = follow(vfs, who, path, true).await?.found(path)?.ino;
            vfs.getxattr(ino, WIDTH).await
        });
        match own {
            Ok(value) => Ok(all.of_file(&[(WIDTH.to_vec(), value)]).width),
            Err(error) if error.code == Code::NoData => Ok(all.width),
            Err(error) => Err(error),
        }
    }

    /// What is at a path. A link that stands last is followed.
    pub fn stat(&self, path: impl AsRef<Path>) -> Result<Attr> {
        self.0.stat(path.as_ref())
    }

    /// As [`stat`](Session::stat), but returns a symbolic link itself, with its `link_target`.
    pub fn lstat(&self, path: impl AsRef<Path>) -> Result<Attr> {
        let path = path.as_ref();
        self.0.run(follow(self.0.vfs(), &self.0.who, path, false))?.found(path)
    }

    /// As [`stat`](Session::stat), of the server itself: fails if that cannot be reached.
    pub fn stat_afresh(&self, path: impl AsRef<Path>) -> Result<Attr> {
        let path = path.as_ref();
        self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.who);
            let ino = follow(vfs, who, path, true).await?.found(path)?.ino;
            let request = GetAttrReq { ino: ino.0, ..Default::default() };
            dfs_proto::convert::need_attr(vfs.client().call(who, request).await?.attr)
        })
    }

    /// Watches a path from now on, whether something is there or not.
    pub fn watch(&self, path: impl AsRef<Path>) -> Result<Watch> {
        Watch::new(self.0.clone(), path.as_ref())
    }
}
