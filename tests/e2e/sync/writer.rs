//! Makes random changes and tracks all written data. Before replacing or removing an entry, the
//! writer atomically moves it out of the tree and reads it, which identifies deliberate losses.

use dfs_tests::sys;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs::{File, Permissions};
use std::io::{Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Any name can be a file in one tree and a directory in another.
const NAMES: [&str; 14] =
    ["a", "b", "c", "d", "d/a", "d/b", "d/e", "d/e/a", "f", "f/a", "f/g", "f/g/h", "f/g/h/a", "i"];

pub struct Writer {
    pub random: StdRng,
    /// The path to which each marker was written, indexed by marker number.
    pub written: Vec<PathBuf>,
    /// Data that was deliberately replaced or removed.
    pub ended: Vec<Vec<u8>>,
}

impl Writer {
    pub fn new(random: StdRng) -> Writer {
        Writer { random, written: Vec::new(), ended: Vec::new() }
    }

    fn mark(&mut self, path: &Path) -> String {
        self.written.push(path.to_owned());
        format!("<{}>", self.written.len() - 1)
    }

    /// Returns unique file data: a marker, a size and that many bytes.
    pub fn content(&mut self, path: &Path) -> Vec<u8> {
        let size = self.random.random_range(0..[1, 300, 30_000, 300_000][self.written.len() % 4]);
        let mark = self.mark(path);
        format!("{mark} {size}\n{}\n", "x".repeat(size)).into_bytes()
    }

    pub fn name(&mut self) -> &'static str {
        NAMES[self.random.random_range(0..NAMES.len())]
    }

    /// Makes one change in a tree. `yard` is a directory on the same file system, outside the tree.
    pub fn change(&mut self, tree: &Path, yard: &Path) {
        let (path, other) = (tree.join(self.name()), tree.join(self.name()));
        match self.random.random_range(0..20) {
            0..5 => self.put(&path, yard),
            5..7 => self.append(&path),
            7..9 => drop(renamed(&path, &other, RenameFlags::RENAME_NOREPLACE)),
            9 => self.rename_over(&path, &other, yard),
            10..12 => self.take_out(&path, yard),
            12 => drop(std::fs::create_dir_all(&path)),
            13 => {
                let mode = [0o600, 0o644, 0o750, 0o755][self.random.random_range(0..4)];
                let is_dir = path.is_dir();
                let mode = if is_dir { mode | 0o700 } else { mode };
                if !path.is_symlink() {
                    let _ = std::fs::set_permissions(&path, Permissions::from_mode(mode));
                }
            }
            14 => self.touch(&path),
            15 => {
                let mark = self.mark(&path);
                if symlink(&mark, &path).is_err() {
                    self.ended.push(mark.into_bytes());
                }
            }
            16 => {
                // A directory becomes a file, or the reverse.
                let was_dir = path.is_dir() && !path.is_symlink();
                self.take_out(&path, yard);
                let path = if was_dir { path } else { path.join("a") };
                self.put(&path, yard);
            }
            17 if path.is_file() && !path.is_symlink() => {
                let value = self.random.random_range(0..1000).to_string();
                let _ = sys::set_xattr(&path, "user.test", value.as_bytes());
            }
            _ => self.put(&path, yard),
        }
    }

    /// Creates a file or replaces the existing entry.
    fn put(&mut self, path: &Path, yard: &Path) {
        let (spare, content) = (yard.join("spare"), self.content(path));
        std::fs::write(&spare, &content).unwrap();
        // This can fail if a file is in the way, and the parent can disappear concurrently.
        let _ = std::fs::create_dir_all(path.parent().unwrap());
        if renamed(&spare, path, RenameFlags::RENAME_NOREPLACE) {
            return;
        }
        if !renamed(&spare, path, RenameFlags::RENAME_EXCHANGE) {
            self.ended.push(content);
        }
        self.end(&spare);
    }

    fn append(&mut self, path: &Path) {
        if path.is_symlink() || !path.is_file() {
            return;
        }
        let Ok(mut file) = File::options().append(true).open(path) else { return };
        let line = format!("{}\n", self.mark(path));
        file.write_all(line.as_bytes()).unwrap();
        if file.metadata().unwrap().nlink() == 0 {
            // Removed after it was opened.
            self.ended.push(line.into_bytes());
        }
    }

    /// Overwrites a file in place. Use only where there is no concurrent writer.
    pub fn overwrite(&mut self, path: &Path) {
        if path.is_symlink() || !path.is_file() {
            return;
        }
        let Ok(mut file) = File::options().read(true).write(true).open(path) else { return };
        let (mut old, new) = (Vec::new(), self.content(path));
        file.read_to_end(&mut old).unwrap();
        file.rewind().unwrap();
        file.write_all(&new).unwrap();
        file.set_len(new.len() as u64).unwrap();
        self.ended.push(old);
    }

    fn rename_over(&mut self, path: &Path, other: &Path, yard: &Path) {
        let is_inside = path.starts_with(other) || other.starts_with(path);
        if !is_inside && renamed(path, other, RenameFlags::RENAME_EXCHANGE) {
            self.take_out(path, yard);
        }
    }

    fn take_out(&mut self, path: &Path, yard: &Path) {
        let spare = yard.join("spare");
        if renamed(path, &spare, RenameFlags::RENAME_NOREPLACE) {
            self.end(&spare);
        }
    }

    fn touch(&mut self, path: &Path) {
        let seconds = self.random.random_range(1..2_000_000_000);
        let nanos = [0, 7][self.random.random_range(0..2)];
        if path.is_file() && !path.is_symlink() {
            let time = SystemTime::UNIX_EPOCH + Duration::new(seconds, nanos);
            // The file may have been removed.
            let _ = File::open(path).and_then(|file| file.set_modified(time));
        }
    }

    /// Records the data of an entry that was moved out of the tree, and removes the entry.
    fn end(&mut self, path: &Path) {
        let Ok(meta) = path.symlink_metadata() else { return };
        if meta.is_dir() {
            // A daemon may still create entries in it.
            while std::fs::remove_dir(path).is_err() {
                let inside: Vec<PathBuf> =
                    path.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
                inside.iter().for_each(|path| self.end(path));
            }
            return;
        }
        self.ended.push(match meta.is_symlink() {
            true => path.read_link().unwrap().as_os_str().as_bytes().to_vec(),
            false => std::fs::read(path).unwrap(),
        });
        std::fs::remove_file(path).unwrap();
    }
}

fn renamed(from: &Path, to: &Path, flags: RenameFlags) -> bool {
    renameat2(AT_FDCWD, from, AT_FDCWD, to, flags).is_ok()
}

/// Returns whether the data is one complete written version, plus any appended lines.
pub fn is_complete_version(content: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(content) else { return false };
    let Some((head, rest)) = text.split_once('\n') else { return false };
    let Some((mark, size)) = head.split_once(' ') else { return false };
    let is_mark = |line: &str| line.starts_with('<') && line.ends_with('>');
    let Ok(size) = size.parse::<usize>() else { return false };
    is_mark(mark)
        && rest.len() > size
        && rest.as_bytes()[..size].iter().all(|byte| *byte == b'x')
        && rest.as_bytes()[size] == b'\n'
        && rest[size + 1..].lines().all(is_mark)
}
