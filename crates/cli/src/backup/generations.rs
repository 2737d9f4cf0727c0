//! The earlier states of a backup. Each is a complete backup in `DIR/generations/TIME`.
//!
//! The time of a backup is the modification time of its metadata. A generation appears and
//! disappears by one rename, and is deleted only under a rule that is known.

use super::directory::{self, Directory, GENERATIONS, names_in, sync};
use super::retention::{RetentionArgs, Rule, Time};
use dfs_core::data_dir::BACKUP;
use dfs_core::extent::ObjectName;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::output::{Left, Output};
use dfs_paths::{row, text};
use dfs_proto::backup::{self as layout, FORMAT, METADATA, object_path};
use serde_json::json;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The file that remembers the retention rule.
pub const RULE: &str = "generations/retention";
/// Where a generation is deleted.
const EXPIRED: &str = "generations/expired";
/// Backups in quick succession are dated up to this many seconds ahead, to give each its own name.
const AHEAD_SECONDS_MAX: i64 = 3600;

/// A backup that `--generation` can name.
struct Entry {
    name: String,
    dir: PathBuf,
}

/// Applies the options to the remembered rule and stores the result. `None`: the rule is lost.
pub fn update_rule(backup: &mut Directory, keep: RetentionArgs) -> Result<Option<Rule>> {
    let rule = keep.apply(rule_of(&backup.root)?);
    if let Some(text) = rule.map(Rule::encode)
        && !fs::read(backup.at(RULE)).is_ok_and(|stored| stored == text.as_bytes())
    {
        let staged = backup.stage(RULE, text.as_bytes())?;
        backup.install([staged])?;
    }
    Ok(rule)
}

fn rule_of(root: &Path) -> Result<Option<Rule>> {
    match fs::read(root.join(RULE)) {
        Ok(bytes) => Ok(Rule::decode(&bytes)),
        Err(_) => Ok(times(root)?.is_empty().then_some(Rule::DEFAULT)),
    }
}

/// Keeps the current backup, which has these objects, as a generation.
pub fn archive(backup: &Directory, objects: impl Iterator<Item = ObjectName>) -> Result<()> {
    let crc = |dir: &Path| File::open(dir.join(METADATA)).and_then(layout::checksum).ok();
    let mut time = time_of(&backup.root)?;
    while fs::symlink_metadata(place(&backup.root, time)).is_ok() {
        if crc(&place(&backup.root, time)) == crc(&backup.root) {
            // An interrupted run has kept it.
            return Ok(());
        }
        time.0 += 1;
    }
    backup.copy_to(&place(&backup.root, time), objects)
}

/// The time of a backup that follows one of this time.
pub fn next_time(last: Option<Time>) -> Time {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
    let next = last.map(|last| last.0.saturating_add(1));
    Time(next.filter(|next| (now..now + AHEAD_SECONDS_MAX).contains(next)).unwrap_or(now))
}

/// Dates the staged metadata after the current backup, and returns its time.
pub fn stamp(backup: &Directory, metadata: &Path) -> Time {
    let Time(time) = next_time(time_of(&backup.root).ok());
    let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(time.cast_unsigned());
    // On a disk that refuses this, the time of the last write serves.
    let _ = File::open(metadata).and_then(|file| file.set_modified(modified));
    Time(time)
}

/// Deletes the generations that the rule does not keep, except those that are being read.
pub fn prune(backup: &Directory, rule: Rule, now: Time) -> Result<()> {
    let expired = backup.at(EXPIRED);
    if expired.exists() {
        fs::remove_dir_all(&expired).at_path(&expired)?;
    }
    for time in rule.expired(&times(&backup.root)?, now) {
        let dir = place(&backup.root, time);
        let Some(lock) = directory::try_lock(&dir)? else { continue };
        fs::rename(&dir, &expired).at_path(&dir)?;
        // NFS cannot remove the directory of an open file.
        drop(lock);
        sync(&backup.at(GENERATIONS))?;
        fs::remove_dir_all(&expired).at_path(&expired)?;
    }
    Ok(())
}

/// Links a repaired object into the generations that share its corrupt file, the inode `corrupt`.
pub fn share_repair(backup: &mut Directory, object: ObjectName, corrupt: u64) -> Result<()> {
    let path = object_path(object);
    for time in times(&backup.root)? {
        let shared = format!("{GENERATIONS}/{time}/{path}");
        if fs::symlink_metadata(backup.at(&shared)).is_ok_and(|file| file.ino() == corrupt) {
            let staged = backup.stage_link(&shared, &path)?;
            backup.install([staged])?;
        }
    }
    Ok(())
}

/// The directory of the backup with this name.
pub fn find(root: &Path, name: &str) -> Result<PathBuf> {
    let found = entries(root)?.into_iter().find(|entry| entry.name == name);
    found.map(|entry| entry.dir).ok_or_else(|| not_found(root, name))
}

/// The failure for a name that `backup` lacks.
pub fn not_found(backup: impl AsRef<OsStr>, name: &str) -> Failure {
    let quoted = dfs_core::text::quote_path(&backup);
    Failure::new(text::shown(Path::new(&backup)), format!("has no generation '{name}'"))
        .hint(format!("`dfs backup --list {quoted}` shows the names"))
}

/// Prints the generations of a backup.
pub fn list(root: &Path, as_json: bool) -> Result<()> {
    let listed = |Entry { name, dir }| ListedGeneration {
        name,
        place: text::shown(&dir).to_string(),
        is_damaged: false,
    };
    let entries = Vec::from_iter(entries(root)?.into_iter().map(listed));
    print(&entries, rule_of(root)?.map(|rule| rule.to_string()), as_json)
}

/// A row of `dfs backup --list`.
pub struct ListedGeneration {
    pub name: String,
    pub place: String,
    /// Whether its manifest in a bucket is corrupt or unreadable.
    pub is_damaged: bool,
}

/// Prints the names of generations with their places, and the retention rule.
pub fn print(entries: &[ListedGeneration], rule: Option<String>, as_json: bool) -> Result<()> {
    let mut out = Output::default();
    if as_json {
        let entries = entries.iter().map(|it| match it.is_damaged {
            true => json!({"name": it.name, "directory": it.place, "damaged": true}),
            false => json!({"name": it.name, "directory": it.place}),
        });
        return out.json(&json!({"generations": Vec::from_iter(entries), "retention": rule}));
    }
    let mut rows = vec![row!["GENERATION", "DIRECTORY"]];
    for ListedGeneration { name, place, is_damaged } in entries {
        let place = format!("{place}{}", if *is_damaged { " (corrupt or unreadable)" } else { "" });
        rows.push(row![&**name, place]);
    }
    out.table(&[Left; 2], &rows)?;
    out.line(&format!("retention: {}", rule.as_deref().unwrap_or("missing or corrupt")))?;
    out.flush()
}

/// The current backup, the generations from new to old, and the directories `previous-N`.
fn entries(root: &Path) -> Result<Vec<Entry>> {
    fs::metadata(root).at_path(root)?;
    // The generations stay usable if the current backup is lost.
    let current = time_of(root).ok().filter(|_| root.join(BACKUP).is_dir());
    let earlier = times(root)?.into_iter().rev().filter(|time| Some(*time) != current);
    let dated = current.map(|time| (time, root.to_path_buf())).into_iter();
    let dated = dated.chain(earlier.map(|time| (time, place(root, time))));
    let mut entries: Vec<_> =
        dated.map(|(time, dir)| Entry { name: time.to_string(), dir }).collect();
    let number = |name: &String| name.strip_prefix("previous-")?.parse::<u64>().ok();
    let mut previous = names_in(root)?;
    previous.retain(|name| number(name).is_some() && is_backup(&root.join(name)));
    previous.sort_by_key(number);
    entries.extend(previous.into_iter().rev().map(|name| Entry { dir: root.join(&name), name }));
    if entries.is_empty() {
        return Err(Failure::new(text::shown(root), "is not a backup"));
    }
    Ok(entries)
}

fn times(root: &Path) -> Result<BTreeSet<Time>> {
    let names = names_in(&root.join(GENERATIONS))?;
    let times = names.iter().filter_map(|name| Time::parse(name));
    Ok(times.filter(|time| is_backup(&place(root, *time))).collect())
}

/// A generation that a server was started on is a data directory, and has lost its marker.
fn is_backup(dir: &Path) -> bool {
    !dir.is_symlink() && dir.join(BACKUP).is_dir() && dir.join(FORMAT).is_file()
}

fn place(root: &Path, time: Time) -> PathBuf {
    root.join(GENERATIONS).join(time.to_string())
}

fn time_of(root: &Path) -> Result<Time> {
    let path = root.join(METADATA);
    Ok(Time(fs::metadata(&path).at_path(&path)?.mtime()))
}
