//! The files of a name server's copy of the member list.

use super::merge::Base;
use super::{Member, file_name, is_name, member_name};
use crate::storage::{datadir, disk};
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The file with the state of the copy after the last merge.
///
/// An earlier release takes it for a revoked member. Its standby thus copies the file after the
/// others, and its `revoke` leaves the file, whereas `rm *` removes it.
pub(super) const BASE: &str = "zz.merged@dfs";

/// The name and the contents of the file [`BASE`].
pub(super) fn base_file(base: &Base) -> (String, Bytes) {
    let record = Member { revoked: true, ..Member::default() }.encode();
    let mut value: serde_json::Value = serde_json::from_slice(&record).expect("a record is JSON");
    value["merged"] = serde_json::json!(base);
    (BASE.into(), value.to_string().into())
}

/// The directory `security/members`.
#[derive(Clone, Debug)]
pub(super) struct CopyDir(pub PathBuf);

impl CopyDir {
    fn failed(&self, action: &str, error: &io::Error) -> FsError {
        disk::failed(format!("{action} {}", self.0.display()), error)
    }

    pub(super) fn create(&self) -> Result<()> {
        DirBuilder::new().mode(0o700).create(&self.0).map_err(|e| self.failed("create", &e))
    }

    pub(super) fn create_if_missing(&self) -> Result<()> {
        self.create().or_else(|error| if self.0.is_dir() { Ok(()) } else { Err(error) })
    }

    /// Keeps other processes from changing the files, until the result is dropped.
    pub(super) fn lock(&self) -> Result<File> {
        let locked = File::open(&self.0).and_then(|directory| directory.lock().map(|()| directory));
        locked.map_err(|e| self.failed("lock", &e))
    }

    /// The members that have a file. Temporary and foreign files are skipped.
    pub(super) fn names(&self) -> Result<BTreeSet<String>> {
        let entries = fs::read_dir(&self.0).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|e| self.failed("list", &e))?;
        let files = entries.iter().filter(|entry| !entry.file_type().is_ok_and(|it| it.is_dir()));
        Ok(files.filter_map(|entry| member_name(entry.file_name().to_str()?)).collect())
    }

    fn contents(&self, file: &str) -> Result<Option<Vec<u8>>> {
        let path = self.0.join(file);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => {
                read.map(Some).map_err(|e| disk::failed(format!("read {}", path.display()), &e))
            }
        }
    }

    /// Fails with `Io` if the record is corrupt.
    pub(super) fn read(&self, name: &str) -> Result<Option<Member>> {
        let text = if is_name(name) { self.contents(&file_name(name))? } else { None };
        let corrupt = || {
            let path = self.0.join(file_name(name));
            FsError::new(Code::Io, format!("{} is corrupt: revoke '{name}'", path.display()))
        };
        text.map(|text| Member::decode(name, &text).ok_or_else(corrupt)).transpose()
    }

    pub(super) fn write(&self, member: &Member) -> Result<()> {
        datadir::replace(&self.0, &file_name(&member.name), &member.encode())
    }

    /// The name and the contents of each file.
    pub(super) fn files(&self) -> Result<Vec<(String, Bytes)>> {
        let mut files = Vec::new();
        for file in self.names()?.iter().map(|name| file_name(name)) {
            files.extend(self.contents(&file)?.map(|text| (file, text.into())));
        }
        Ok(files)
    }

    /// All records by name; `None` for a corrupt one.
    pub(super) fn list(&self) -> Result<BTreeMap<String, Option<Member>>> {
        let decode = |(file, text): (String, Bytes)| {
            member_name(&file).map(|name| (name.clone(), Member::decode(&name, &text)))
        };
        Ok(self.files()?.into_iter().filter_map(decode).collect())
    }

    pub(super) fn replace_all(&self, files: Vec<(String, Bytes)>) -> Result<()> {
        self.create_if_missing()?;
        let (mut had, files) = (BTreeMap::from_iter(self.files()?), BTreeMap::from_iter(files));
        had.extend(self.contents(BASE)?.map(|text| (BASE.into(), text.into())));
        for (name, text) in &files {
            if had.get(name) != Some(text) && (member_name(name).is_some() || name == BASE) {
                datadir::replace(&self.0, name, text)?;
            }
        }
        for name in had.keys().filter(|name| !files.contains_key(*name)) {
            fs::remove_file(self.0.join(name)).map_err(|e| self.failed("remove a file in", &e))?;
        }
        disk::sync_directory(&self.0)
    }

    /// `None` before the first merge, or if the file is corrupt.
    pub(super) fn base(&self) -> Result<Option<Base>> {
        let merged = |text: Vec<u8>| {
            let mut record: serde_json::Value = serde_json::from_slice(&text).ok()?;
            serde_json::from_value(record.get_mut("merged")?.take()).ok()
        };
        Ok(self.contents(BASE)?.and_then(merged))
    }

    pub(super) fn set_base(&self, base: &Base) -> Result<()> {
        datadir::replace(&self.0, BASE, &base_file(base).1)
    }
}
