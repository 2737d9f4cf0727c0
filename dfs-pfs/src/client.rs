//! The process-wide client and its descriptors.

use dfs_library::{Access, Attr, Code, FsError, Kind, Result, Session};
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// `PFS_READ`.
const READ: c_int = 1;
/// `PFS_READ_WRITE`.
const READ_WRITE: c_int = 2;

/// A session and the table of open descriptors.
pub struct Client {
    session: Session,
    open: Mutex<BTreeMap<c_int, Descriptor>>,
}

/// The state of a descriptor. The file itself is open only during a read or write, so that other
/// clients can use it.
#[derive(Clone)]
struct Descriptor {
    name: String,
    ino: u64,
    writes: bool,
}

/// The result of `pfs_fstat`.
pub struct FileStatus {
    /// The name it was opened by.
    pub name: String,
    /// Its attributes.
    pub attr: Attr,
    /// Its stripe width.
    pub width: c_int,
}

impl Client {
    /// Connects to `$DFS_SERVER`. Errors: `Invalid` if it is unset, `Unavailable` if the server or
    /// a file store is unreachable.
    pub fn start() -> Result<Client> {
        let server = std::env::var("DFS_SERVER")
            .map_err(|_| FsError::new(Code::Invalid, "DFS_SERVER is not set"))?;
        let session = Session::open(&server)?;
        let known = session.stores()?;
        if known.stores.len() < known.planned as usize {
            return Err(FsError::new(Code::Unavailable, "a file store is unreachable"));
        }
        Ok(Client { session, open: Mutex::default() })
    }

    fn open_files(&self) -> MutexGuard<'_, BTreeMap<c_int, Descriptor>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this process created the client, instead of inheriting it through fork(2).
    pub fn is_ours(&self) -> bool {
        self.session.is_ours()
    }

    /// The ID of this client.
    pub fn id(&self) -> c_int {
        self.session.id()
    }

    /// See `pfs_create`.
    pub fn create(&self, name: &str, width: c_int) -> Result<()> {
        let wrong = |_| FsError::new(Code::Invalid, format!("invalid stripe width {width}"));
        self.session.create_wide(name, u32::try_from(width).map_err(wrong)?)?.close()
    }

    /// See `pfs_open`.
    pub fn open(&self, name: &str, mode: c_int) -> Result<c_int> {
        if ![READ, READ_WRITE].contains(&mode) {
            return Err(FsError::new(Code::Invalid, format!("invalid mode {mode}")));
        }
        let attr = self.session.stat_afresh(name)?;
        if attr.kind != Kind::File {
            return Err(FsError::new(Code::IsDirectory, format!("'{name}' is not a file")));
        }
        let mut open = self.open_files();
        if open.values().any(|open| open.ino == attr.ino.0) {
            return Err(FsError::new(Code::Busy, format!("'{name}' is already open")));
        }
        let free = (1..).find(|fd| !open.contains_key(fd));
        let fd = free.ok_or_else(|| FsError::new(Code::TooManyOpen, "no descriptor is left"))?;
        let writes = mode == READ_WRITE;
        open.insert(fd, Descriptor { name: name.to_owned(), ino: attr.ino.0, writes });
        Ok(fd)
    }

    fn get(&self, fd: c_int) -> Result<Descriptor> {
        let open = self.open_files().get(&fd).cloned();
        open.ok_or_else(|| FsError::new(Code::BadHandle, format!("descriptor {fd}")))
    }

    /// See `pfs_read`.
    pub fn read(&self, fd: c_int, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let open = self.get(fd)?;
        let file = self.session.open_file(&open.name, Access::Read)?;
        open.check(&file.stat()?, offset)?;
        file.read_at(buffer, offset)
    }

    /// See `pfs_write`.
    pub fn write(&self, fd: c_int, bytes: &[u8], offset: u64) -> Result<()> {
        let open = self.get(fd)?;
        if !open.writes {
            return Err(FsError::new(Code::BadHandle, format!("descriptor {fd} is read-only")));
        }
        let file = self.session.open_file(&open.name, Access::Shared)?;
        open.check(&file.stat()?, offset)?;
        file.write_at(bytes, offset)
    }

    /// See `pfs_close`.
    pub fn close(&self, fd: c_int) -> Result<()> {
        self.get(fd)?;
        self.open_files().remove(&fd);
        Ok(())
    }

    /// See `pfs_delete`.
    pub fn delete(&self, name: &str) -> Result<()> {
        match self.session.stat(name)?.kind {
            Kind::Directory => {
                Err(FsError::new(Code::IsDirectory, format!("'{name}' is a directory")))
            }
            _ => self.session.remove(name),
        }
    }

    /// See `pfs_fstat`.
    pub fn stat(&self, fd: c_int) -> Result<FileStatus> {
        let open = self.get(fd)?;
        let attr = self.session.stat_afresh(&open.name)?;
        open.check(&attr, 0)?;
        let width = self.session.width(&open.name)? as c_int;
        Ok(FileStatus { name: open.name, attr, width })
    }
}

impl Descriptor {
    /// Fails unless this is still the file that was opened and `offset` is not past its end.
    fn check(&self, attr: &Attr, offset: u64) -> Result<()> {
        if attr.ino.0 != self.ino {
            let text = format!("'{}' was replaced since it was opened", self.name);
            return Err(FsError::new(Code::NotFound, text));
        }
        if offset > attr.size {
            let text =
                format!("offset {offset} is past the end of '{}' ({} bytes)", self.name, attr.size);
            return Err(FsError::new(Code::Invalid, text));
        }
        Ok(())
    }
}
