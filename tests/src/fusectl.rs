//! The kernel's mount table, and the FUSE control files that abort a hung mount.

use dfs_core::mountinfo;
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
    table().split(|byte| *byte == b'\n').rev().find_map(|line| {
        let mount = mountinfo::parse(line).find(|mount| mount.mountpoint == path)?;
        let minor = mount.device.split_once(':')?.1.parse().ok()?;
        // The programs do not need the per-mount options, so `Mounted` omits that field.
        let own = String::from_utf8_lossy(line.split(|byte| *byte == b' ').nth(5)?);
        let options = format!("{own},{}", mount.super_options);
        Some(MountLine { minor, kind: mount.fstype, options })
    })
}

fn table() -> Vec<u8> {
    std::fs::read("/proc/self/mountinfo").expect("no mountinfo")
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

/// Makes the kernel drop the unused dentries and inodes of the mount at `path`, as any remount does.
/// `/proc/sys/vm/drop_caches` would also affect all other tests.
pub fn drop_caches(path: &Path) {
    let options = mounted(path).expect("a mount").options;
    let kept = [("nosuid", MsFlags::MS_NOSUID), ("nodev", MsFlags::MS_NODEV)];
    let kept = kept.into_iter().filter(|(name, _)| options.split(',').any(|own| own == *name));
    let flags = kept.fold(MsFlags::MS_REMOUNT, |flags, (_, flag)| flags | flag);
    let none = None::<&str>;
    mount(none, path, none, flags, none).expect("cannot remount");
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
    let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    let parent = nix::unistd::getppid().to_string();
    assert_ne!(namespace("self"), namespace(&parent), "the mount table is not our own");
    for mount in mountinfo::parse(&table()).filter(|mount| mount.fstype == mountinfo::FSTYPE) {
        // Its owner may have unmounted it already.
        let _ = umount2(&mount.mountpoint, MntFlags::MNT_DETACH);
    }
}
