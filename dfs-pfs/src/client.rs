//! The process-wide client and its descriptors.

use dfs_library::{Attr, Code, File, FsError, Kind, Result, Session, SharedOptions};
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// `PFS_READ`.
const READ: c_int = 1;
/// `PFS_READ_WRITE`.
const READ_WRITE: c_int = 2;
/// `PFS_READ_WRITE | PFS_WRITE_BACK`.
const WRITE_BACK: c_int = READ_WRITE | 0x100;

/// A session and the table of open descriptors.
pub struct Client {
    session: Session,
    open: Mutex<BTreeMap<c_int, Arc<Descriptor>>>,
}

/// The state of a descriptor. A missing permission fails the reads or writes, not `pfs_open`.
struct Descriptor {
    name: String,
    ino: u64,
    file: Result<File>,
    /// Why it cannot be written.
    read_only: Option<FsError>,
    /// It was opened with `PFS_WRITE_BACK`.
    buffers: bool,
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
        if !session.reaches_all_stores()? {
            return Err(FsError::new(Code::Unavailable, "a file store is unreachable"));
        }
        Ok(Client { session, open: Mutex::default() })
    }

    fn open_files(&self) -> MutexGuard<'_, BTreeMap<c_int, Arc<Descriptor>>> {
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
        if ![READ, READ_WRITE, WRITE_BACK].contains(&mode) {
            return Err(FsError::new(Code::Invalid, format!("invalid mode {mode}")));
        }
        let attr = self.session.stat_uncached(name)?;
        if attr.kind != Kind::File {
            return Err(FsError::new(Code::IsDirectory, format!("'{name}' is not a file")));
        }
        let descriptor = Descriptor::open(&self.session, name, attr.ino.0, mode)?;
        let mut open = self.open_files();
        if open.values().any(|open| open.ino == attr.ino.0) {
            return Err(FsError::new(Code::Busy, format!("'{name}' is already open")));
        }
        let free = (1..).find(|fd| !open.contains_key(fd));
        let fd = free.ok_or_else(|| FsError::new(Code::TooManyOpen, "no descriptor is left"))?;
        open.insert(fd, Arc::new(descriptor));
        Ok(fd)
    }

    fn get(&self, fd: c_int) -> Result<Arc<Descriptor>> {
        let open = self.open_files().get(&fd).cloned();
        open.ok_or_else(|| FsError::new(Code::BadHandle, format!("descriptor {fd}")))
    }

    /// See `pfs_read`.
    pub fn read(&self, fd: c_int, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.get(fd)?.linked()?.read_at(buffer, offset)
    }

    /// See `pfs_write`.
    pub fn write(&self, fd: c_int, bytes: &[u8], offset: u64) -> Result<()> {
        let open = self.get(fd)?;
        match &open.read_only {
            Some(refusal) => Err(refusal.clone()),
            None => open.linked()?.write_at(bytes, offset),
        }
    }

    /// See `pfs_fsync`.
    pub fn sync(&self, fd: c_int) -> Result<()> {
        self.get(fd)?.sync()
    }

    /// See `pfs_close`.
    pub fn close(&self, fd: c_int) -> Result<()> {
        let open = self.get(fd)?;
        self.open_files().remove(&fd);
        open.sync()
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
        let attr = match &open.file {
            Ok(file) => file.stat_uncached(),
            Err(_) => self.session.stat_uncached(&open.name),
        };
        let attr =
            attr.map_err(|error| if error.code == Code::Stale { open.removed() } else { error })?;
        if attr.nlink == 0 || attr.ino.0 != open.ino {
            return Err(open.removed());
        }
        let width = self.session.width_of_id(open.ino)? as c_int;
        Ok(FileStatus { name: open.name.clone(), attr, width })
    }
}

impl Descriptor {
    fn open(session: &Session, name: &str, ino: u64, mode: c_int) -> Result<Descriptor> {
        let is_refusal =
            |error: &FsError| matches!(error.code, Code::AccessDenied | Code::ReadOnly);
        let open = |write| {
            let options = SharedOptions { write, write_back: mode == WRITE_BACK, no_holes: true };
            match session.open_shared(ino, options) {
                Err(error) if error.code == Code::Stale => Err(FsError::new(Code::NotFound, name)),
                Err(error) if !is_refusal(&error) => Err(error),
                opened => Ok(opened),
            }
        };
        let writable = match mode {
            READ => Err(FsError::new(Code::BadHandle, format!("'{name}' is open read-only"))),
            _ => open(true)?,
        };
        let (file, read_only) = match writable {
            Ok(file) => (Ok(file), None),
            Err(refusal) => (open(false)?, Some(refusal)),
        };
        Ok(Descriptor { name: name.to_owned(), ino, file, read_only, buffers: mode == WRITE_BACK })
    }

    /// The file, unless it was removed.
    fn linked(&self) -> Result<&File> {
        let file = self.file.as_ref().map_err(FsError::clone)?;
        if file.is_linked()? { Ok(file) } else { Err(self.removed()) }
    }

    /// Commits the buffered writes.
    fn sync(&self) -> Result<()> {
        self.file.iter().filter(|_| self.buffers).try_for_each(File::sync)
    }

    fn removed(&self) -> FsError {
        FsError::new(Code::NotFound, format!("'{}' was removed since it was opened", self.name))
    }
}
