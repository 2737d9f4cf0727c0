//! The version of this build.

use std::sync::LazyLock;

/// The output of `--version`: the version number, and the commit if `DFS_COMMIT` was set.
pub static VERSION: LazyLock<String> = LazyLock::new(|| {
    let number = env!("CARGO_PKG_VERSION");
    match option_env!("DFS_COMMIT").filter(|commit| !commit.is_empty()) {
        Some(commit) => format!("{number} ({commit})"),
        None => number.into(),
    }
});
