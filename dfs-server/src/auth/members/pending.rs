//! Revocations that the metadata does not have yet.
//!
//! A command on a stopped server changes only the copy of the member list, which an operator may
//! then remove or replace. So each revocation is also kept in the data directory itself.

use super::{List, Member, file_name, member_name};
use crate::storage::{datadir, disk};
use dfs_core::Result;
use std::fs;
use std::path::{Path, PathBuf};

/// The start of the file names.
const PREFIX: &str = "revoked.";

/// The data directory; `None` for a member list outside of one.
#[derive(Clone, Debug)]
pub(super) struct PendingRevocations(Option<PathBuf>);

impl PendingRevocations {
    /// Those of a `security` directory.
    pub(super) fn of(directory: &Path) -> PendingRevocations {
        let data = directory.parent().filter(|_| directory.ends_with(datadir::SECURITY));
        PendingRevocations(data.map(Path::to_owned))
    }

    pub(super) fn add(&self, member: &Member) -> Result<()> {
        let Some(data) = &self.0 else { return Ok(()) };
        datadir::replace(data, &format!("{PREFIX}{}", file_name(&member.name)), &member.encode())
    }

    /// The revoked records. Temporary and foreign files are skipped.
    pub(super) fn list(&self) -> Result<List> {
        let (Some(data), mut list) = (&self.0, List::new()) else { return Ok(List::new()) };
        let failed = |error| disk::failed(format!("list {}", data.display()), &error);
        for entry in fs::read_dir(data).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let file = entry.file_name();
            let name = file.to_str().and_then(|file| member_name(file.strip_prefix(PREFIX)?));
            let Some(name) = name.filter(|_| entry.path().is_file()) else { continue };
            let member = Member::decode(&name, &fs::read(entry.path()).map_err(failed)?);
            list.extend(member.filter(|it| it.revoked).map(|member| (name, member)));
        }
        Ok(list)
    }

    /// Removes those that were `merged`, unless a later one has replaced them.
    pub(super) fn remove(&self, merged: &List) -> Result<()> {
        let Some(data) = &self.0 else { return Ok(()) };
        for (name, member) in self.list()? {
            if merged.get(&name) == Some(&member) {
                let path = data.join(format!("{PREFIX}{}", file_name(&name)));
                let failed = |error| disk::failed(format!("remove {}", path.display()), &error);
                fs::remove_file(&path).map_err(failed)?;
            }
        }
        Ok(())
    }
}
