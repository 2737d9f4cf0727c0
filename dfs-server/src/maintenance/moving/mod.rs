//! Moves the metadata between a data directory and PostgreSQL, while no server uses it.
//!
//! The destination gets all of it or nothing, so a failed move can be repeated. The source keeps
//! its rows and is marked as moved: a server on that stale copy would fork the file system.

use super::restore::SUSPENSION;
use crate::auth::{conversion, requirement};
use crate::cluster::other_stores;
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use crate::storage::metadata::number_names::{DATABASE_HOME, HOME, MEMBERS_RESTORED, MOVED};
use crate::storage::metadata::{
    self, Batch, Durability, MetaStore, PostgresStore, PostgresUrl, Read, SqliteStore,
};
use crate::storage::offline::{mark, mark_directory, open_unused};
use dfs_core::data_dir::{LOCK, LOST_FOUND};
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, FsError, Result, Seq};
use std::fs;
use std::path::Path;

/// The name of the copy until it is complete. SQLite adds suffixes to it.
const PARTIAL: &str = "meta.db.partial";

/// Moves the metadata of a data directory into a database, and returns the message for the user.
/// Fails with `NotEmpty` if the database holds a file system, or `NotFound` if the directory has
/// none.
pub fn to_database(data: &Path, url: &str) -> Result<String> {
    let data = open_existing(data)?;
    if data.is_secured()? {
        // The name servers of the database have other data directories.
        requirement::record_in_directory(&data)?;
        if data.path().join(datadir::RESTORED).exists() {
            mark_directory(&data, MEMBERS_RESTORED, true)?;
            datadir::unmark_restored(data.path())?;
        }
    }
    metadata::open(&data.meta_db())?.finish()?;
    let source = SqliteStore::open(&data.meta_db())?;
    let (found, seq, was_moved) = (source.recover()?, source.last_commit()?, is_moved(&source)?);
    if found.inodes == 0 {
        return Err(no_file_system(data.path()));
    }
    let target =
        PostgresStore::open(PostgresUrl { text: url.into(), is_confidential: data.is_secured()? })?;
    let there = target.recover()?;
    // An earlier run may have been interrupted after its commit.
    let is_copied = !was_moved
        && (there.cookie_key, there.inodes) == (found.cookie_key, found.inodes)
        && (target.epoch()?, target.last_commit()?) == (source.epoch()?, seq);
    if there.inodes == 0 {
        if source.number(HOME)? == Some(DATABASE_HOME) {
            // This is a copy of a database, which may have had later changes.
            mark(&source, source.epoch()?, seq, HOME, false)?;
        }
        if was_moved && requirement::is_recorded(&source)? {
            mark(&source, source.epoch()?, source.last_commit()?, MEMBERS_RESTORED, true)?;
        }
        target.import(&source)?;
    } else if was_moved && there.cookie_key == found.cookie_key && !is_moved(&target)? {
        let text = "the metadata is in this database already; nothing was changed\n\
                    hint: continue with `dfs-server --role name --metadata`";
        return Err(FsError::new(Code::NotEmpty, text));
    } else if !is_copied {
        let text = format!(
            "cannot move file system {}: the database already holds file system {}; nothing was \
             changed\nhint: name an empty database",
            FileSystemId::of_key(&found.cookie_key),
            FileSystemId::of_key(&there.cookie_key)
        );
        return Err(FsError::new(Code::NotEmpty, text));
    }
    drop(source);
    mark_directory(&data, MOVED, true)?;
    let warning = match was_moved {
        true => "warning: this metadata had been moved before and lacks all changes since then\n",
        false => "",
    };
    let start = match datadir::uses_bucket(data.path()) {
        true => "the server as before, with --metadata and the --adopt number that it names",
        false if data.is_secured()? => {
            "`dfs-server --role name --metadata` in a new directory with a copy of 'security', and \
             `--role store` with this data directory"
        }
        false => "`dfs-server --role name --metadata`, and `--role store` with this data directory",
    };
    Ok(format!(
        "{warning}{} files and directories are in the database: start {start}\n",
        found.inodes
    ))
}

/// Moves the metadata of a database into a new data directory, and returns the message for the
/// user. Fails with `NotEmpty` (the directory), `NotFound` (no file system) or `Busy` (in use).
pub fn from_database(url: &str, data: &Path) -> Result<String> {
    let source = open_unused(url)?;
    let inodes = source.inodes()?;
    remove_interrupted_move(data)?;
    let data = DataDir::begin(data)?;
    // From here on no earlier name server can commit, and a later one makes the move fail.
    let epoch = source.raise_epoch()?;
    let partial = data.path().join(PARTIAL);
    source.move_to(&partial)?;
    mark(&source, epoch, source.last_commit()?, MOVED, true)?;
    fs::rename(&partial, data.meta_db()).map_err(|e| disk::failed("rename the copy", &e))?;
    data.complete()?;
    other_stores::record_unknown(data.path())?;
    Ok(format!("{inodes} files and directories are in {}\n", data.path().display()))
}

/// Lets servers use the source of a move again: a data directory, or a connection string.
pub fn reactivate(source: &str) -> Result<String> {
    let suspends;
    if Path::new(source).is_dir() || !source.contains(['=', ':']) {
        let data = open_existing(Path::new(source))?;
        let store = metadata::open(&data.meta_db())?;
        suspends = is_moved(&store)? && data.is_secured()?;
        store.finish()?;
        drop(store);
        if suspends {
            datadir::mark_restored(data.path())?;
        }
        conversion::undo(&data)?;
        mark_directory(&data, MOVED, false)?;
    } else {
        let store = open_unused(source)?;
        if !is_moved(&store)? {
            return Ok("the metadata was not moved; nothing was changed\n".into());
        }
        suspends = requirement::is_recorded(&store)?;
        let epoch = store.raise_epoch()?;
        let numbers = [(MOVED.into(), 0)].into_iter();
        let numbers = numbers.chain(suspends.then(|| (MEMBERS_RESTORED.into(), 1))).collect();
        let (seq, batch) = (Seq(store.last_commit()?.0 + 1), Batch { numbers, ..Batch::default() });
        store.commit(epoch, seq, &batch, Durability::Strict)?;
        store.finish()?;
    }
    let members = if suspends { format!("{SUSPENSION}\n") } else { String::new() };
    Ok(format!("the metadata can be served again; it lacks all changes since the move\n{members}"))
}

/// Fails with `Invalid` if this metadata is the source of a move.
pub fn check_not_moved(store: &dyn Read) -> Result<()> {
    if !is_moved(store)? {
        return Ok(());
    }
    let text = "this metadata is out of date: `dfs-server metadata` has moved it elsewhere; serve \
                the new copy, or undo the move with `dfs-server metadata --reactivate DIR|URL`";
    Err(FsError::new(Code::Invalid, text))
}

fn is_moved(store: &dyn Read) -> Result<bool> {
    Ok(store.number(MOVED)?.is_some_and(|flag| flag != 0))
}

fn no_file_system(data: &Path) -> FsError {
    FsError::new(Code::NotFound, format!("{} holds no metadata", data.display()))
}

fn open_existing(data: &Path) -> Result<DataDir> {
    if data.join(datadir::META).exists() { DataDir::open(data) } else { Err(no_file_system(data)) }
}

/// Empties a directory that holds nothing but what an interrupted [`from_database`] leaves.
fn remove_interrupted_move(data: &Path) -> Result<()> {
    let Ok(entries) = fs::read_dir(data) else { return Ok(()) };
    let fail = |e| disk::failed(format_args!("clean up {}", data.display()), &e);
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<std::io::Result<Vec<_>>>().map_err(fail)?;
    names.retain(|name| name != LOST_FOUND);
    let is_leftover = |name: &String| match &**name {
        datadir::OBJECTS => fs::read_dir(data.join(name)).is_ok_and(|mut all| all.next().is_none()),
        other => other == LOCK || other.starts_with(PARTIAL),
    };
    if names.is_empty() || !names.iter().all(is_leftover) {
        return Ok(());
    }
    // Another move may be running.
    let lock =
        dfs_private::options().create(true).append(true).open(data.join(LOCK)).map_err(fail)?;
    require!(lock.try_lock().is_ok(), Busy, "{} is in use by another process", data.display());
    for name in names.iter().filter(|name| *name != LOCK) {
        let path = data.join(name);
        if name == datadir::OBJECTS { fs::remove_dir(path) } else { fs::remove_file(path) }
            .map_err(fail)?;
    }
    fs::remove_file(data.join(LOCK)).map_err(fail)
}

#[cfg(test)]
mod tests;
