//! A copy of the data folder as of one moment: what there is to copy, and its bytes.
//!
//! It has the metadata as `copy_to` writes it, the objects that this refers to, and the file that makes a
//! folder of them a data folder. Objects are listed first: who puts the files in their places in this order
//! has a whole tree at each moment.

use crate::datadir;
use crate::filestore::{Depth, ObjectStore, Temp};
use crate::nameserver::NameServer;
use crate::nameserver::moment::Moment;
use dfs_core::extent::ObjectName;
use dfs_core::{Code, FsError, Result};
use std::fs::File;
use std::io::{Cursor, Read};
use std::sync::Arc;

/// See the module. As long as it lives the objects stay.
pub struct Backup {
    moment: Moment,
    meta: Temp,
    objects: Vec<(ObjectName, u64)>,
    /// Objects that should be there, in words.
    pub missing: Vec<String>,
}

/// A file to copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Where it is in a data folder.
    pub path: String,
    /// Its length.
    pub bytes: u64,
    /// No other content ever has this path.
    pub fixed: bool,
}

impl Backup {
    /// Has everybody say what he changed so far, and takes the moment. Blocks nobody. Fails with `Grace`,
    /// `NoSpace` (for a copy of the metadata) or `Io`.
    pub async fn begin(server: &Arc<NameServer>) -> Result<Backup> {
        server.hear_all().await?;
        let store = server.objects.local().clone();
        let copy = server.moment(move |metadata| {
            let (meta, mut names) = (store.temp(), Vec::new());
            metadata.copy_to(meta.path(), &mut |name| names.push(name))?;
            names.sort_unstable();
            names.dedup();
            let (mut objects, mut missing) = (Vec::new(), Vec::new());
            for name in names {
                match store.file_len(name)? {
                    Some(bytes) => objects.push((name, bytes)),
                    None => missing.push(format!("{} is missing", ObjectStore::place(name))),
                }
            }
            Ok((meta, objects, missing))
        });
        let (moment, (meta, objects, missing)) = copy.await?;
        Ok(Backup { moment, meta, objects, missing })
    }

    /// All files, in the order of their numbers.
    pub fn files(&self) -> Result<impl Iterator<Item = Listed>> {
        let objects = self.objects.iter().map(|(name, bytes)| Listed {
            path: format!("{}/{}", datadir::OBJECTS, ObjectStore::place(*name)),
            bytes: *bytes,
            fixed: true,
        });
        let other = |path: &str, bytes| Listed { path: path.into(), bytes, fixed: false };
        let meta = std::fs::metadata(self.meta.path()).map_err(|e| unread(&e))?.len();
        let format = datadir::format().len() as u64;
        let others = [other(datadir::META, meta), other(datadir::FORMAT_FILE, format)];
        Ok(objects.chain(others))
    }

    /// The bytes of the file with this number, and what is wrong with them. Fails with `Invalid` if there is
    /// no such file, or `Io`.
    pub fn open(&self, number: u64) -> Result<(Box<dyn Read + Send>, Option<String>)> {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let Some((name, _)) = self.objects.get(number) else {
            return match number - self.objects.len() {
                0 => Ok((Box::new(File::open(self.meta.path()).map_err(|e| unread(&e))?), None)),
                1 => Ok((Box::new(Cursor::new(datadir::format())), None)),
                _ => Err(FsError::new(Code::Invalid, format!("there is no file {number}"))),
            };
        };
        let objects = self.moment.server.objects.local();
        let health = objects.examine(*name, Depth::Content);
        let what = health.lost.or((!health.bad.is_empty()).then_some("is damaged"));
        let place = ObjectStore::place(*name);
        match objects.file(*name)? {
            Some((file, _)) => Ok((Box::new(file), what.map(|what| format!("{place} {what}")))),
            None => Err(FsError::new(Code::Io, format!("{place} has gone"))),
        }
    }
}

fn unread(error: &std::io::Error) -> FsError {
    crate::disk::failed("read the copy of the metadata", error)
}
