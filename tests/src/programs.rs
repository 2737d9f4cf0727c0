//! Locates the programs under test and the workspace.

use std::path::{Path, PathBuf};

/// Returns the path of a dfs binary: in `DFS_BIN_DIR`, or else next to the test executable.
pub fn ours(name: &str) -> PathBuf {
    let folder = match std::env::var_os("DFS_BIN_DIR") {
        Some(folder) => PathBuf::from(folder),
        None => beside_the_test(),
    };
    let path = folder.join(name);
    assert!(
        path.is_file(),
        "{} is missing: build it first (cargo build -p dfs-server -p dfs-fuse), or set DFS_BIN_DIR",
        path.display()
    );
    path
}

/// `target/PROFILE` of a test executable in `target/PROFILE/deps`.
fn beside_the_test() -> PathBuf {
    let exe = std::env::current_exe().expect("no path of the running program");
    let folder = exe.parent().expect("a program has a parent directory");
    match folder.ends_with("deps") {
        true => folder.parent().expect("deps has a parent directory").to_path_buf(),
        false => folder.to_path_buf(),
    }
}

/// Returns the workspace's root directory.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests is in the workspace")
}
