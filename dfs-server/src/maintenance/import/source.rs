//! Reads the source directory of an import.

use crate::nameserver::NameServer;
use crate::paths::{Piece, Source};
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT};
use dfs_core::attr::{SetAttr, SetTime};
use dfs_core::time::Timestamp;
use dfs_core::xattr::CAPABILITY;
use dfs_core::{Code, FsError, Result, errno};
use rustix::fs::{SeekFrom, lgetxattr, lgetxattr_query, llistxattr, llistxattr_query, seek};
use rustix::io::Errno;
use std::ffi::OsString;
use std::fs::{File, Metadata, read_dir};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

/// Bytes that are read at a time.
const PIECE: u64 = 1 << 20;
/// The attribute in which an NFSv4 mount shows ACLs. They are not POSIX ACLs.
const NFS4_ACL: &[u8] = b"system.nfs4_acl";

/// An entry of a source directory.
pub struct Item {
    /// Its name.
    pub name: OsString,
    /// Its attributes.
    pub meta: Metadata,
    /// Those of its extended attributes that dfs supports.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Converts a local error and adds the path.
pub fn failed(path: &Path, error: &io::Error) -> FsError {
    let code = error.raw_os_error().map_or(Code::Io, errno::code_of);
    FsError::new(code, format!("{}: {error}", path.display()))
}

/// The entries of a directory, sorted by name.
pub fn inside(dir: &Path) -> Result<Vec<Item>> {
    let list = || -> io::Result<Vec<Item>> {
        let mut items = Vec::new();
        for entry in read_dir(dir)? {
            let entry = entry?;
            let (meta, xattrs) = (entry.metadata()?, xattrs(&entry.path())?);
            items.push(Item { name: entry.file_name(), meta, xattrs });
        }
        items.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(items)
    };
    list().map_err(|error| failed(dir, &error))
}

/// The `user.*` attributes, ACLs and file capabilities of a path.
pub fn xattrs(path: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut names = match llistxattr_query(path) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(Vec::new()),
        len => vec![0; len?],
    };
    let len = llistxattr(path, &mut names[..])?;
    let mut found = Vec::new();
    for name in names[..len].split(|byte| *byte == 0) {
        if name.starts_with(b"user.") || [ACL_ACCESS, ACL_DEFAULT, CAPABILITY].contains(&name) {
            let mut value = vec![0; lgetxattr_query(path, name)?];
            let len = lgetxattr(path, name, &mut value[..])?;
            value.truncate(len);
            found.push((name.to_vec(), value));
        } else if name == NFS4_ACL {
            static WARNING: Once = Once::new();
            let path = path.display();
            WARNING.call_once(|| tracing::warn!("{path}: NFSv4 ACLs are not imported"));
        }
    }
    Ok(found)
}

/// Owner, permissions and times.
pub fn attributes(meta: &Metadata) -> SetAttr {
    let at = |seconds, nanos: i64| SetTime::To(Timestamp { seconds, nanos: nanos as u32 });
    SetAttr {
        mode: (!meta.is_symlink()).then_some(meta.mode() & 0o7777),
        uid: Some(meta.uid()),
        gid: Some(meta.gid()),
        atime: Some(at(meta.atime(), meta.atime_nsec())),
        mtime: Some(at(meta.mtime(), meta.mtime_nsec())),
        ..SetAttr::default()
    }
}

/// Streams the data and the holes of a source file.
pub struct Content {
    server: Arc<NameServer>,
    path: PathBuf,
    /// None: not opened yet.
    file: Option<File>,
    /// The offset of the next piece; `None` after the last one.
    offset: Option<u64>,
}

impl Content {
    /// A reader for the file at `path`.
    pub fn new(server: Arc<NameServer>, path: PathBuf) -> Content {
        Content { server, path, file: None, offset: Some(0) }
    }
}

/// The piece at `offset`, and the offset of the next one, if one follows.
fn piece_at(mut file: &File, offset: u64) -> io::Result<(Option<Piece>, Option<u64>)> {
    let size = file.metadata()?.len();
    let (start, end) = match seek(file, SeekFrom::Data(offset)) {
        Ok(start) => (start, seek(file, SeekFrom::Hole(start))?),
        // No data follows (lseek(2)).
        Err(Errno::NXIO) => (size, size),
        // The file system does not report holes.
        Err(Errno::INVAL | Errno::NOTSUP) => (offset, size),
        Err(error) => return Err(error.into()),
    };
    if start > offset {
        return Ok((Some(Piece::Hole(start - offset)), (start < size).then_some(start)));
    }
    let len = end.saturating_sub(offset).min(PIECE);
    let mut bytes = Vec::with_capacity(len as usize);
    io::Seek::seek(&mut file, io::SeekFrom::Start(offset))?;
    let next = offset + file.take(len).read_to_end(&mut bytes)? as u64;
    let piece = (next > offset).then(|| Piece::Data(bytes.into(), None));
    Ok((piece, (next < size).then_some(next)))
}

impl Source for Content {
    async fn next(&mut self) -> Result<Option<Piece>> {
        let Some(offset) = self.offset else { return Ok(None) };
        let (path, file) = (self.path.clone(), self.file.take());
        let read = self.server.spawn_blocking(async move {
            let read = || -> io::Result<_> {
                let file = file.map_or_else(|| File::open(&path), Ok)?;
                Ok((piece_at(&file, offset)?, file))
            };
            read().map_err(|error| failed(&path, &error))
        });
        let read = read.await.map_err(|_| FsError::new(Code::Io, "the read was interrupted"))?;
        let ((piece, next), file) = read?;
        (self.offset, self.file) = (next, Some(file));
        Ok(piece)
    }
}
