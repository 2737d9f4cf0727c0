//! Keeps the local files of dfs away from the other users of a machine.
//!
//! The directory that holds them may be the operator's, with any mode and with other files. So dfs
//! restricts its own entries in that directory, and leaves the directory alone. A private
//! subdirectory protects everything below it, which keeps the cost independent of the data.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The permissions of the group and of others. With an ACL, the former are its mask.
const SHARED: u32 = 0o077;
/// The permissions of others.
const PUBLIC: u32 = 0o007;
/// What SQLite appends to the name of a database for its other files.
const DATABASE_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// Options that give a new file the mode 0600.
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Like [`File::create`], with the mode 0600 for a new file.
pub fn create(path: &Path) -> io::Result<File> {
    options().write(true).create(true).truncate(true).open(path)
}

/// Creates an empty database file unless there is one. SQLite would use the mode 0644, and gives
/// its other files the mode of the database. It also reports why the file cannot be created.
pub fn prepare_database(path: &Path) {
    // An existing file is not opened, because closing it would release SQLite's POSIX locks.
    let _ = options().write(true).create_new(true).open(path);
}

/// The name of the database that a file of SQLite belongs to, or else the name itself.
pub fn database_of(name: &str) -> &str {
    DATABASE_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
}

/// Opens a log for appending. An existing one becomes private if everybody has access. Access for
/// only a group is the operator's choice, as with `create 640 root adm` in logrotate(8).
pub fn open_log(path: &Path) -> io::Result<File> {
    let file = options().append(true).create(true).open(path)?;
    if fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && mode_of(&it) & PUBLIC != 0) {
        // A log that belongs to another user must stay usable.
        let _ = restrict(path);
    }
    Ok(file)
}

/// Takes all access to a file or directory from everybody but its owner. It skips a missing path,
/// a symbolic link and a special file.
pub fn restrict(path: &Path) -> io::Result<()> {
    let restricted = fs::symlink_metadata(path).and_then(|found| {
        if !(found.is_file() || found.is_dir()) || mode_of(&found) & SHARED == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(mode_of(&found) & !SHARED))
    });
    match restricted {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let text = format!("cannot make {} private: {error}", path.display());
            Err(io::Error::new(error.kind(), text))
        }
        _ => Ok(()),
    }
}

/// Applies [`restrict`] to the entries of `dir` whose names are accepted by `is_own`. It continues
/// after a failure, and returns the first one.
pub fn restrict_entries(dir: &Path, is_own: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut outcome = Ok(());
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(&is_own) {
            outcome = outcome.and(restrict(&entry.path()));
        }
    }
    outcome
}

fn mode_of(found: &Metadata) -> u32 {
    found.permissions().mode() & 0o7777
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn mode(path: &Path) -> u32 {
        mode_of(&path.metadata().unwrap())
    }

    #[test]
    fn only_own_entries_are_restricted_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        fs::create_dir(at("own-dir")).unwrap();
        set_mode(&at("own-dir"), 0o775);
        for file in ["own-file", "own-dir/below", "foreign"] {
            create(&at(file)).unwrap();
            set_mode(&at(file), 0o664);
        }
        std::os::unix::fs::symlink("foreign", at("own-link")).unwrap();
        set_mode(dir.path(), 0o755);
        restrict_entries(dir.path(), |name| name.starts_with("own")).unwrap();
        let modes =
            ["own-file", "own-dir", "own-dir/below", "foreign", "."].map(|it| mode(&at(it)));
        assert_eq!(modes, [0o600, 0o700, 0o664, 0o664, 0o755]);
    }

    #[test]
    fn log_is_private_unless_it_was_given_to_a_group() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        open_log(&log).unwrap();
        assert_eq!(mode(&log), 0o600);
        for (before, after) in [(0o644, 0o600), (0o640, 0o640)] {
            set_mode(&log, before);
            open_log(&log).unwrap();
            assert_eq!(mode(&log), after);
        }
    }
}
