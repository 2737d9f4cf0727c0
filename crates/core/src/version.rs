//! Which program this is.

use std::sync::LazyLock;

/// What `--version` says: the number, and the commit if the build was told by `DFS_COMMIT`.
pub static VERSION: LazyLock<String> = LazyLock::new(|| {
    let number = env!("CARGO_PKG_VERSION");
    match option_env!("DFS_COMMIT").filter(|commit| !commit.is_empty()) {
        Some(commit) => format!("{number} ({commit})"),
        None => number.into(),
    }
});
