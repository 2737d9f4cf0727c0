//! The kernel's mount table, and the FUSE control files that abort a hung mount.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::path::{Path, PathBuf};
use std::sync::Once;

const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// A line of /proc/self/mountinfo.
#[derive(Clone, Debug)]
pub struct MountLine {
    /// Minor device number: the number of the FUSE connection.
    pub minor: u32,
    /// The file system type, such as `fuse.dfs`.
    pub kind: String,
    /// Options of the mount and of its superblock.
    pub options: String,
}

/// Returns the topmost mount at `path`.
pub fn mounted(path: &Path) -> Option<MountLine> {
    let text = std::fs::read_to_string("/proc/self/mountinfo").expect("no mountinfo");
    let wanted = path.to_str().expect("test paths are text");
    let line = text.lines().rfind(|line| line.split(' ').nth(4) == Some(wanted))?;
    let (left, right) = line.split_once(" - ")?;
    let fields: Vec<&str> = left.split(' ').collect();
    let minor = fields[2].split_once(':')?.1.parse().ok()?;
    let mut rest = right.split(' ');
    let kind = rest.next()?.to_owned();
    let options = format!("{},{}", fields[5], rest.nth(1).unwrap_or_default());
    Some(MountLine { minor, kind, options })
}

/// The control files of the FUSE mount at `path`.
fn control(path: &Path) -> Option<PathBuf> {
    static CONTROL: Once = Once::new();
    let line = mounted(path).filter(|line| line.kind.starts_with("fuse"))?;
    CONTROL.call_once(|| {
        let empty = std::fs::read_dir(CONNECTIONS).is_ok_and(|mut d| d.next().is_none());
        if empty {
            let none = None::<&str>;
            // Ignore failure: callers that need the control files notice that they are missing.
            let _ = mount(Some("fusectl"), CONNECTIONS, Some("fusectl"), MsFlags::empty(), none);
        }
    });
    Some(Path::new(CONNECTIONS).join(line.minor.to_string()))
}

/// Aborts the connection of the FUSE mount at `path`, failing all calls that wait on its daemon.
pub fn abort(path: &Path) {
    let Some(control) = control(path) else { return };
    // The mount may be gone already. If the file is missing, killing the daemon has to suffice.
    let _ = std::fs::write(control.join("abort"), b"1");
}

/// Returns whether the daemon has replied to all requests, including asynchronous ones.
pub fn is_idle(path: &Path) -> bool {
    let waiting = control(path).expect("a FUSE mount").join("waiting");
    std::fs::read_to_string(waiting).expect("fusectl is mounted").trim() == "0"
}

/// Lazily unmounts everything at `path`, whatever state it is in.
pub fn detach(path: &Path) {
    while mounted(path).is_some() {
        if umount2(path, MntFlags::MNT_DETACH).is_err() {
            return;
        }
    }
}

/// Detaches all dfs mounts from this process's private mount namespace. A copy left here would keep
/// the file system alive after its owner unmounts it.
pub(crate) fn leave_others() {
    let table = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    let parent = nix::unistd::getppid().to_string();
    assert_ne!(table("self"), table(&parent), "the mount table is not our own");
    let text = std::fs::read_to_string("/proc/self/mountinfo").expect("no mountinfo");
    let dfs = text.lines().filter(|line| line.contains(" - fuse.dfs "));
    for path in dfs.filter_map(|line| line.split(' ').nth(4)) {
        // Its owner may have unmounted it already.
        let _ = umount2(path, MntFlags::MNT_DETACH);
    }
}
