//! A private view of a directory for one command: an overlay mount in its own mount namespace. The
//! command's changes go to the upper layer, and no other process sees them.
//!
//! Root uses overlayfs. Other users get a FUSE mount that `overlay` serves, or overlayfs if they
//! cannot mount FUSE. The part of the dfs mount that the overlay does not cover is read-only.

use super::attributes::DEFAULT_ACL;
use super::overlay::{self, Server};
use clap::Args;
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::{local, mounts, text};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::ffi::{OsStr, OsString};
use std::fs::{Permissions, set_permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

const NAMESPACES_HINT: &str = "run it as root, or allow user namespaces: a container may deny them, \
    and so may the settings user.max_user_namespaces, kernel.unprivileged_userns_clone (Debian) and \
    kernel.apparmor_restrict_unprivileged_userns (Ubuntu)";

/// The directory and the command of an overlay.
#[derive(Clone, Debug, Args)]
pub struct View {
    /// Mount FUSE if possible
    #[arg(long)]
    fuse: bool,
    /// The dfs mount that contains the directory
    mount: PathBuf,
    /// The directory to cover
    at: PathBuf,
    /// The directory that holds the layers
    #[arg(value_name = "FOLDER")]
    layer_dir: PathBuf,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<OsString>,
}

/// The upper layer, which receives the changes.
pub fn upper(layer_dir: &Path) -> PathBuf {
    layer_dir.join("changed")
}

/// The overlay's work directory.
fn work_dir(layer_dir: &Path) -> PathBuf {
    layer_dir.join("work")
}

/// The directory to cover: for root, the whole mount. Copy-up recreates each ancestor of a change
/// with its owner, which other users can do only for their own directories.
pub fn top(mount: &Path, here: &Path) -> Result<PathBuf> {
    if local::is_root() {
        return Ok(mount.into());
    }
    let on_the_way = here.ancestors().take_while(|dir| dir.starts_with(mount));
    let is_own = |dir: &&Path| dir.metadata().is_ok_and(|dir| dir.uid() == local::user());
    on_the_way.filter(is_own).last().map(Into::into).ok_or_else(|| {
        Failure::new(text::shown(here), "you own neither this directory nor any above it")
            .hint("root can run a command in any directory")
    })
}

impl View {
    /// Creates the layers in the empty directory `layer_dir`.
    pub fn new(mount: &Path, at: PathBuf, layer_dir: &Path, command: &[OsString]) -> Result<View> {
        // New files must not inherit a default ACL of the temporary directory. Most have none.
        let _ = rustix::fs::removexattr(layer_dir, DEFAULT_ACL);
        for layer in [upper(layer_dir), work_dir(layer_dir)] {
            std::fs::create_dir(&layer).at_path(&layer)?;
        }
        // The view takes the attributes of its top directory from the upper layer.
        let (top, shown) = (upper(layer_dir), at.metadata());
        let shown = shown.at_path(&at)?;
        if local::is_root() {
            // Root in a container may lack this right; then the view shows root as the owner.
            let _ = chown(&top, Some(shown.uid()), Some(shown.gid()));
        }
        set_permissions(&top, shown.permissions()).at_path(&top)?;
        let (mount, layer_dir) = (mount.into(), layer_dir.into());
        Ok(View { fuse: false, mount, at, layer_dir, command: command.into() })
    }

    /// Starts the FUSE server for this view, if it should have one.
    pub fn start_server(&mut self) -> Option<Server> {
        if local::is_root() {
            return None;
        }
        let server = Server::start(&self.at, &upper(&self.layer_dir), &work_dir(&self.layer_dir))?;
        self.fuse = true;
        Some(server)
    }

    /// Runs the command and waits for it. Only a single-threaded process can enter a new namespace,
    /// so this starts a second `dfs` process, which executes the command.
    pub fn run(&self) -> Result<ExitStatus> {
        let own = std::env::current_exe().about("dfs")?;
        let mut inside = Command::new(own);
        inside.args(["txn", "inside"]).args(self.fuse.then_some("--fuse"));
        inside.args([&self.mount, &self.at, &self.layer_dir]).arg("--").args(&self.command);
        let ended = inside.status().about("dfs");
        // Overlayfs leaves a directory that only root could remove. It is absent if that mount
        // failed.
        let _ =
            set_permissions(work_dir(&self.layer_dir).join("work"), Permissions::from_mode(0o700));
        ended
    }

    /// Mounts the overlay and executes the command. Returns only on failure.
    pub fn enter(&self) -> Result<()> {
        let here = mounts::current_dir();
        let is_root = local::is_root();
        enter_namespaces().map_err(|error| match is_root {
            true => Failure::of_system("cannot create a mount namespace for the command", &error)
                .hint("in a container, that needs the capability CAP_SYS_ADMIN"),
            false => Failure::of_system("cannot use a user namespace for the command", &error)
                .hint(NAMESPACES_HINT),
        })?;
        self.show().map_err(|error| {
            Failure::of_system("cannot mount an overlay for the command", &error)
                .hint("TMPDIR must be a directory of a local file system")
        })?;
        // Re-enter the current directory through the overlay.
        std::env::set_current_dir(&here).at_path(&here)?;
        let Some((program, args)) = self.command.split_first() else { return Ok(()) };
        let error = Command::new(program).args(args).exec();
        Err(Failure::of_local(Path::new(program), &error))
    }

    fn show(&self) -> io::Result<()> {
        let mut options = layers(&self.at, &self.layer_dir);
        if !local::is_root() {
            options.push(",userxattr");
        }
        if self.at != self.mount {
            // A change beside the overlay would take effect even if the transaction failed.
            remount_read_only(&self.mount)?;
        }
        // Nothing can be committed once `dfs txn run` has ended.
        set_pdeathsig(Signal::SIGTERM)?;
        if self.fuse && overlay::connect(&self.at, &work_dir(&self.layer_dir))? {
            return Ok(());
        }
        let (source, kind) = (Some(mounts::TXN_VIEW), Some("overlay"));
        let overlay =
            |options: &OsStr| mount(source, &self.at, kind, MsFlags::empty(), Some(options));
        // Redirects record renamed directories. The kernel refuses them in a user namespace.
        let with_redirects = [&options, OsStr::new(",redirect_dir=on")].join(OsStr::new(""));
        if !local::is_root() || overlay(&with_redirects).is_err() {
            options.push(",redirect_dir=nofollow");
            overlay(&options)?;
        }
        Ok(())
    }
}

/// Gives this process a mount namespace whose changes no other process sees.
fn enter_namespaces() -> io::Result<()> {
    let (user, group) = (local::user(), local::group());
    if local::is_root() {
        unshare(CloneFlags::CLONE_NEWNS)?;
    } else {
        // An unprivileged user can mount only inside a user namespace.
        unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS)?;
        std::fs::write("/proc/self/setgroups", "deny")?;
        std::fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
        std::fs::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
    }
    let (nothing, all) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
    Ok(mount(nothing, "/", nothing, all, nothing)?)
}

/// Makes a mount read-only in this mount namespace only.
fn remount_read_only(point: &Path) -> io::Result<()> {
    let current = statvfs(point)?.f_flag;
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    // In a user namespace, the kernel refuses a remount that would drop one of these.
    flags.set(MsFlags::MS_NOSUID, current.contains(StatVfsMountFlags::NOSUID));
    flags.set(MsFlags::MS_NODEV, current.contains(StatVfsMountFlags::NODEV));
    flags.set(MsFlags::MS_NOEXEC, current.contains(StatVfsMountFlags::NOEXEC));
    let nothing = None::<&str>;
    Ok(mount(nothing, point, nothing, flags, nothing)?)
}

/// Makes the directories of a layer writable, so that it can be removed.
pub fn unprotect(layer: &Path) {
    let mut dirs = vec![layer.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        let _ = set_permissions(&dir, Permissions::from_mode(0o700));
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        dirs.extend(below.map(|entry| entry.path()));
    }
}

/// The overlay's mount options. `,`, `:` and `\` in paths are escaped with a backslash.
fn layers(lower: &Path, layer_dir: &Path) -> OsString {
    // Copy up whole files under their own names. The layers need not survive a power loss.
    let mut options = OsString::from("index=off,metacopy=off,volatile");
    for (name, path) in
        [("lowerdir", lower), ("upperdir", &upper(layer_dir)), ("workdir", &work_dir(layer_dir))]
    {
        options.push(format!(",{name}="));
        for byte in path.as_os_str().as_bytes() {
            if b",:\\".contains(byte) {
                options.push("\\");
            }
            options.push(OsStr::from_bytes(&[*byte]));
        }
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_in_paths_are_escaped() {
        let options = layers(Path::new("/mnt/a,b:c"), Path::new("/t"));
        let wanted = r",lowerdir=/mnt/a\,b\:c,upperdir=/t/changed,workdir=/t/work";
        assert!(options.to_str().unwrap().ends_with(wanted), "{options:?}");
    }
}
