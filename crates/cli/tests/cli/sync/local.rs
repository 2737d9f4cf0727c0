//! Local directories and the daemons that sync them.

use crate::world::{Outcome, World, run, serve, until};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

/// A directory in a test's world, and the daemon that syncs it, if one is running.
pub struct Dir<'w> {
    world: &'w World,
    name: String,
    daemon: Option<Child>,
}

/// Each path below a directory, with its type and attributes, and its data.
pub type Tree = BTreeMap<Vec<u8>, (String, Vec<u8>)>;

impl<'w> Dir<'w> {
    /// A new, empty directory.
    pub fn new(world: &'w World, name: &str) -> Dir<'w> {
        std::fs::create_dir(world.base_dir.join(name)).unwrap();
        Dir { world, name: name.into(), daemon: None }
    }

    pub fn at(&self, path: &str) -> PathBuf {
        self.world.base_dir.join(&self.name).join(path)
    }

    pub fn write(&self, path: &str, text: &str) {
        std::fs::create_dir_all(self.at(path).parent().unwrap()).unwrap();
        std::fs::write(self.at(path), text).unwrap();
    }

    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.at(path)).unwrap_or_else(|error| format!("{path}: {error}"))
    }

    /// Runs `dfs sync` for it, with these options.
    pub fn sync(&self, options: &str) -> Outcome {
        let mut command = self.world.dfs(&format!("sync {} {options}", self.name));
        command.env("XDG_STATE_HOME", self.world.base_dir.join("state"));
        run(&mut command)
    }

    /// Runs `--once`, which must succeed without warnings.
    pub fn once(&self) {
        let output = self.sync("--once");
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{}", self.name);
    }

    pub fn start(&mut self) {
        self.start_with("");
    }

    pub fn start_with(&mut self, options: &str) {
        let mut command = self.world.dfs(&format!("sync {} {options}", self.name));
        command.env("XDG_STATE_HOME", self.world.base_dir.join("state"));
        let log = log(&self.world.base_dir, &self.name);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.daemon = Some(command.spawn().unwrap());
    }

    /// Kills the daemon with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill().unwrap();
            daemon.wait().unwrap();
        }
    }

    /// Waits until the daemon's status starts with this text.
    pub fn wait_for_status(&self, start: &str) {
        let mut output = String::new();
        until(&format!("{} reports {start}", self.name), || {
            output = self.sync("--status").stdout;
            output.starts_with(start)
        });
    }

    pub fn tree(&self) -> Tree {
        tree(&self.at(""))
    }

    /// The paths that start with this prefix.
    pub fn names(&self, start: &str) -> Vec<String> {
        let tree = self.tree().into_keys();
        let names = tree.map(|path| String::from_utf8_lossy(&path).into_owned());
        names.filter(|name| name.starts_with(start)).collect()
    }
}

impl Drop for Dir<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Kills the server with SIGKILL.
pub fn kill_server(world: &mut World) {
    world.server.kill().unwrap();
    world.server.wait().unwrap();
}

/// Restarts the server on its data directory.
pub fn start_server(world: &mut World) {
    world.server = serve(&world.base_dir);
}

/// The file that receives the stderr of a directory's daemon.
pub fn log(base_dir: &Path, name: &str) -> File {
    let path = base_dir.join(format!("{name}.log"));
    File::options().create(true).append(true).open(path).unwrap()
}

/// Reads a synced directory recursively.
pub fn tree(root: &Path) -> Tree {
    let (mut tree, mut left) = (Tree::new(), vec![root.to_owned()]);
    while let Some(dir) = left.pop() {
        // An entry that disappears meanwhile is skipped; the caller polls again.
        for entry in dir.read_dir().into_iter().flatten().flatten() {
            let Ok(meta) = entry.metadata() else { continue };
            let path = entry.path();
            let below = path.strip_prefix(root).unwrap().as_os_str().as_bytes().to_vec();
            if below == b".dfs-sync" {
                continue;
            }
            let mode = meta.mode() & 0o777;
            let (kind, content) = if meta.is_dir() {
                left.push(path);
                (format!("d {mode:o}"), Vec::new())
            } else if meta.is_symlink() {
                ("l".into(), path.read_link().unwrap().as_os_str().as_bytes().to_vec())
            } else {
                let time = format!("{}.{:09}", meta.mtime(), meta.mtime_nsec());
                (format!("f {mode:o} {time}"), std::fs::read(path).unwrap_or_default())
            };
            tree.insert(below, (kind, content));
        }
    }
    tree
}
