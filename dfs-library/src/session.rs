//! What a program does with a server, by path.

use crate::client::Client;
use crate::file::{Access, File, PIECE};
use crate::memory::stamp;
use crate::path::{Spot, follow};
use crate::watch::Watch;
use dfs_client::vfs::{OpenFlags, Positions, RenameFlags, Vfs, XattrMode};
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{Attr, Kind, NewMode};
use dfs_core::stores::{Stripes, WIDTH, WIDTH_MAX};
use dfs_core::{Code, FsError, Ino, Result, SessionId};
use dfs_proto::v1::{GetAttrReq, StoresRep};
use std::sync::Arc;

/// Entries of a directory asked for at a time.
const PAGE: usize = 1000;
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
        Ok(Session(Arc::new(Client::open(source)?)))
    }

    /// Whether this process has opened it. In a child made by fork(2) every call fails, which needs a session of its
    /// own.
    pub fn is_ours(&self) -> bool {
        self.0.is_ours()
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
    pub fn read(&self, path: &str) -> Result<Vec<u8>> {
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

    /// Gives a file these bytes instead of what it had, and makes it if it is missing.
    pub fn write(&self, path: &str, bytes: &[u8]) -> Result<()> {
        let flags = OpenFlags { write: true, truncate: true, ..OpenFlags::default() };
        let file = self.make(path, flags)?;
        file.write_at(bytes, 0)?;
        file.close()
    }

    /// Makes a file, for reading and writing. Errors: `Exists`.
    pub fn create(&self, path: &str) -> Result<File> {
        let flags = OpenFlags { read: true, write: true, exclusive: true, ..OpenFlags::default() };
        self.make(path, flags)
    }

    /// As [`create`](Session::create), of a file whose bytes are spread over `width` file stores, whatever those of
    /// others are. Errors: `Invalid` if there are not so many; a server without file stores counts as one.
    pub fn create_wide(&self, path: &str, width: u32) -> Result<File> {
        let known = self.stores()?;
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
    pub fn width(&self, path: &str) -> Result<u32> {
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

    fn make(&self, path: &str, flags: OpenFlags) -> Result<File> {
        let opened = self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.who);
            let spot = follow(vfs, who, path, !flags.exclusive).await?;
            let mode = NewMode { mode: FILE_MODE, umask: self.0.umask };
            match spot.attr {
                Some(_) if flags.exclusive => Err(exists(path)),
                Some(attr) => {
                    vfs.access(who, attr.ino, access::WRITE).await?;
                    Ok((attr.ino, vfs.open(who, attr.ino, flags).await?))
                }
                None => {
                    let made = vfs.create(who, spot.dir, &spot.name, mode, flags).await?;
                    Ok((made.0.attr.ino, made.1))
                }
            }
        });
        let (ino, opened) = opened?;
        Ok(File::new(self.0.clone(), ino, opened.fh))
    }

    /// Opens a file that is there. For writing this waits until nobody else writes it.
    pub fn open_file(&self, path: &str, access: Access) -> Result<File> {
        self.open_id(self.stat(path)?.ino.0, access)
    }

    /// As [`open_file`](Session::open_file), by the number of the file, which it keeps under every name.
    pub fn open_id(&self, id: u64, access: Access) -> Result<File> {
        let (flags, mask) = access.flags();
        let opened = self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.who);
            tokio::try_join!(self.0.demand_path(Ino(id)), vfs.access(who, Ino(id), mask))?;
            vfs.open(who, Ino(id), flags).await
        });
        Ok(File::new(self.0.clone(), Ino(id), opened?.fh))
    }

    /// What is at a path. A link that stands last is followed.
    pub fn stat(&self, path: &str) -> Result<Attr> {
        self.0.stat(path)
    }

    /// As [`stat`](Session::stat), of the server itself: fails if that cannot be reached.
    pub fn stat_afresh(&self, path: &str) -> Result<Attr> {
        self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.who);
            let ino = follow(vfs, who, path, true).await?.found(path)?.ino;
            let request = GetAttrReq { ino: ino.0, ..Default::default() };
            dfs_proto::convert::need_attr(vfs.client().call(who, request).await?.attr)
        })
    }

    /// The names in a directory, in no order.
    pub fn list(&self, path: &str) -> Result<Vec<String>> {
        self.0.run(async {
            let (vfs, who) = (self.0.vfs(), &self.0.who);
            let dir = follow(vfs, who, path, true).await?.found(path)?;
            vfs.access(who, dir.ino, access::READ).await?;
            let (handle, _) = vfs.opendir(who, dir.ino, Positions::Lasting).await?;
            let (mut names, mut after) = (Vec::new(), 0);
            let listed = loop {
                match vfs.readdir(handle, after, PAGE, false).await {
                    Err(error) => break Err(error),
                    Ok(page) if page.is_empty() => break Ok(()),
                    Ok(page) => {
                        after = page.last().map_or(after, |last| last.cookie);
                        names.extend(page.into_iter().map(|entry| entry.name));
                    }
                }
            };
            vfs.releasedir(handle);
            listed?;
            names.retain(|name| name != b"." && name != b"..");
            Ok(names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect())
        })
    }

    /// Makes a directory. Errors: `Exists`.
    pub fn create_dir(&self, path: &str) -> Result<()> {
        self.change(async |vfs, who| {
            let spot = follow(vfs, who, path, false).await?;
            if spot.attr.is_some() {
                return Err(exists(path));
            }
            let mode = NewMode { mode: DIR_MODE, umask: self.0.umask };
            vfs.mkdir(who, spot.dir, &spot.name, mode).await.map(drop)
        })
    }

    /// Removes a file, a link, or an empty directory.
    pub fn remove(&self, path: &str) -> Result<()> {
        self.change(async |vfs, who| {
            let Spot { dir, name, attr, .. } = follow(vfs, who, path, false).await?;
            match attr {
                Some(attr) if attr.kind == Kind::Directory => vfs.rmdir(who, dir, &name).await,
                _ => vfs.unlink(who, dir, &name).await,
            }
        })
    }

    /// Gives what is at `from` the path `to`; a file there is replaced.
    pub fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.change(async |vfs, who| {
            let (old, new) =
                (follow(vfs, who, from, false).await?, follow(vfs, who, to, false).await?);
            let flags = RenameFlags::default();
            vfs.rename(who, old.dir, &old.name, new.dir, &new.name, flags).await
        })
    }

    /// Watches a path from now on, whether something is there or not.
    pub fn watch(&self, path: &str) -> Result<Watch> {
        Watch::new(self.0.clone(), path)
    }

    /// Changes names, and returns when the server has the change.
    fn change(&self, change: impl AsyncFnOnce(&Vfs, &Credentials) -> Result<()>) -> Result<()> {
        self.0.run(async {
            change(self.0.vfs(), &self.0.who).await?;
            self.0.vfs().fsyncdir().await
        })
    }
}

fn exists(path: &str) -> FsError {
    FsError::new(Code::Exists, format!("'{path}' is there already"))
}
