//! The version of this build.

use std::sync::{LazyLock, OnceLock};

static COMMIT: OnceLock<&str> = OnceLock::new();

/// The output of `--version`: the version number, and the commit if the program has set one.
pub static VERSION: LazyLock<String> = LazyLock::new(|| {
    let number = env!("CARGO_PKG_VERSION");
    match COMMIT.get() {
        Some(commit) => format!("{number} ({commit})"),
        None => number.into(),
    }
});

/// Adds a commit to [`VERSION`], which must not have been read yet. A program passes its own
/// `option_env!("DFS_COMMIT")`, so that a new commit does not rebuild the libraries.
pub fn set_commit(commit: Option<&'static str>) {
    if let Some(commit) = commit.filter(|commit| !commit.is_empty()) {
        COMMIT.get_or_init(|| commit);
    }
}
