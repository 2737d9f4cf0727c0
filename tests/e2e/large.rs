//! Real programs at real sizes and for a long time, without any fault: `scripts/test large`.

mod million;
mod soak;
mod watches;

use dfs_tests::shell;
use dfs_tests::world::World;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// For one program. It only ends a hung test.
const STEP_LIMIT: Duration = Duration::from_secs(2 * 3600);

/// Unpacks these members of Debian's kernel source into `dir`, or all if `members` is empty.
fn unpack_linux(dir: &Path, members: &str) {
    let entries = std::fs::read_dir("/usr/src").into_iter().flatten().flatten();
    let is_source = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("linux-source-") && name.ends_with(".tar.xz")
    };
    let archive = entries.map(|entry| entry.path()).find(is_source);
    dfs_fixtures::require(archive.is_some(), "the kernel's source (apt install linux-source)");
    let options = "--strip-components=1 --no-same-owner --wildcards --no-wildcards-match-slash";
    run(dir, &format!("tar -xf {:?} {options} {members}", archive.unwrap_or_default()));
}

/// Returns the output of a script, which must succeed without printing an error.
fn run(dir: &Path, script: &str) -> String {
    let output = shell::try_script(STEP_LIMIT, dir, &format!("export LC_ALL=C\n{script}"));
    // The status of a pipeline hides the failure of its first commands.
    let is_clean = output.status.success() && output.stderr.is_empty();
    assert!(is_clean, "{script}: {}", shell::describe(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A number from the environment, or its default.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a setting is a number"))
}

/// Fails if a server or a mount has logged a warning or an error.
fn assert_quiet_logs(w: &World) {
    assert_eq!(run(w.dir(), "cat ./*.log | awk '/ (WARN|ERROR) /' | head -n 20"), "");
}
