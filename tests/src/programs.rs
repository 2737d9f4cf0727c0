//! Locates the programs under test and the workspace.

use std::path::{Path, PathBuf};

/// Returns the path of a dfs binary: in `DFS_BIN_DIR`, or else next to the test executable.
pub fn ours(name: &str) -> PathBuf {
    let directory = match std::env::var_os("DFS_BIN_DIR") {
        Some(directory) => PathBuf::from(directory),
        None => build_directory(),
    };
    let path = directory.join(name);
    assert!(
        path.is_file(),
        "{} is missing: build it first (cargo build -p dfs-server -p dfs-fuse), or set DFS_BIN_DIR",
        path.display()
    );
    path
}

/// `target/PROFILE` of a test executable in `target/PROFILE/deps`.
fn build_directory() -> PathBuf {
    let exe = std::env::current_exe().expect("no path of the running program");
    let directory = exe.parent().expect("a program has a parent directory");
    match directory.ends_with("deps") {
        true => directory.parent().expect("deps has a parent directory").to_path_buf(),
        false => directory.to_path_buf(),
    }
}

/// Returns the workspace's root directory.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests is in the workspace")
}
