//! `mount -o remount,...`: changes flags of an existing mount.
//!
//! The kernel enforces read-only mode: it passes no change to the daemon, and refuses the switch
//! while a file is open for writing. Closing a file commits it, so nothing is unsaved then.
//! Switching back works only if the daemon was started read-write.

use super::personal;
use crate::cache::registry;
use crate::command::cli::MountArgs;
use crate::exit::{Failure, Result};
use crate::options::{KernelFlags, Options, last_value, metadata_cache_bytes, value};
use crate::process::mountinfo;
use dfs_proto::mount::{SOCKETS, from_bytes, listening, to_bytes};
use dfs_proto::v1::mount_req::Ask;
use dfs_proto::v1::{MountRep, MountReq, MountStatusReq};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::time::Duration;

/// Timeout for the reply of the daemon.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Remounts with the given options. Client options cannot be changed, but mount(8) repeats them
/// from fstab, so they are refused only if they differ from the current ones.
pub fn run(args: &MountArgs) -> Result<()> {
    let place = args.mountpoint.display();
    let mountpoint = args
        .mountpoint
        .canonicalize()
        .map_err(|e| Failure::mount(format!("mount point {place} cannot be used: {e}")))?;
    let Some(mounted) = mountinfo::find(&mountpoint).filter(|m| m.fstype == mountinfo::FSTYPE)
    else {
        return Err(Failure::mount(format!("no dfs is mounted on {place}")));
    };
    let holder = registry::find(&mountpoint).map(|found| found.holder).unwrap_or_default();
    if let Some(name) = holder.options.as_deref().and_then(|made| changed(made, &args.option_text))
    {
        return Err(Failure::mount(format!(
            "cannot remount {place}: {name} cannot be changed while it is mounted, unmount it first"
        )));
    }
    if !args.options.read_only && holder.read_only {
        return Err(Failure::mount(format!(
            "{place} was mounted read-only: unmount it and mount it for writing"
        )));
    }
    if args.fake {
        return Ok(());
    }
    if args.options.flags.sync || args.options.flags.dirsync {
        let failed = |e| Failure::mount(format!("cannot remount {place} with sync: {e}"));
        request_dirsync(&mounted.device).map_err(failed)?;
    }
    let mut flags = flags(&args.options);
    if holder.has_account || holder.options.as_deref().is_some_and(personal::is_for_a_user) {
        flags |= MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
    }
    apply(&mountpoint, flags)
}

/// Tells the daemon of a mount to make changes of directories synchronous, because the kernel does
/// not. A daemon of an earlier release refuses the request, and only its writes become synchronous.
fn request_dirsync(device: &str) -> io::Result<()> {
    let request = to_bytes(&MountReq { ask: Some(Ask::Dirsync(MountStatusReq {})) });
    let sockets = listening(&std::fs::read_to_string(SOCKETS)?);
    for socket in sockets.iter().filter(|socket| socket.device == device) {
        let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(socket.name())?)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.write_all(&request)?;
        stream.shutdown(Shutdown::Write)?;
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply)?;
        if let Some(refusal) = from_bytes::<MountRep>(&reply).map_err(io::Error::other)?.fail {
            eprintln!("dfs-fuse: changes of directories stay asynchronous: {}", refusal.text);
        }
    }
    Ok(())
}

/// The first client option that `list` would change in a mount created with the options `made`.
fn changed(made: &str, list: &str) -> Option<&'static str> {
    let mut now = Options::default();
    // Both lists were accepted already, `made` by the daemon itself.
    now.add(made, true).ok()?;
    let mut wanted = now.clone();
    wanted.add(list, true).ok()?;
    let size = metadata_cache_bytes(list).filter(|size| Some(*size) != metadata_cache_bytes(made));
    let id = |key, parse: fn(&str) -> std::result::Result<u32, String>| {
        let [old, new] = [made, list].map(|list| last_value(list, key).map(parse));
        (new.is_some() && new != old).then_some(key)
    };
    let person = id("uid", value::user).or(id("gid", value::group));
    wanted.differs_from(&now).or(size.map(|_| "metadata_cache_size")).or(person)
}

/// Makes a mount read-only, and keeps its `nodev`, `nosuid` and `noexec`.
pub fn read_only(mountpoint: &Path) -> Result<()> {
    let current = mountinfo::find(mountpoint).map(|mounted| mounted.options).unwrap_or_default();
    apply(mountpoint, restrictions(&current) | MsFlags::MS_RDONLY)
}

/// The restricting flags among the options of a mount table.
fn restrictions(list: &str) -> MsFlags {
    list.split(',').fold(MsFlags::empty(), |flags, option| match option {
        "nodev" => flags | MsFlags::MS_NODEV,
        "nosuid" => flags | MsFlags::MS_NOSUID,
        "noexec" => flags | MsFlags::MS_NOEXEC,
        _ => flags,
    })
}

fn apply(mountpoint: &Path, flags: MsFlags) -> Result<()> {
    let none: Option<&str> = None;
    mount(none, mountpoint, none, flags | MsFlags::MS_REMOUNT, none).map_err(|error| {
        let why = match error {
            Errno::EBUSY => "a file is open for writing".to_owned(),
            other => other.desc().to_lowercase(),
        };
        Failure::mount(format!("cannot remount {}: {why}", mountpoint.display()))
    })
}

fn flags(options: &Options) -> MsFlags {
    let KernelFlags { dev, suid, exec, noatime, sync, dirsync } = options.flags;
    let mut flags = MsFlags::empty();
    for (flag, set) in [
        (MsFlags::MS_RDONLY, options.read_only),
        (MsFlags::MS_NODEV, dev == Some(false)),
        (MsFlags::MS_NOSUID, suid == Some(false)),
        (MsFlags::MS_NOEXEC, exec == Some(false)),
        (MsFlags::MS_NOATIME, noatime),
        (MsFlags::MS_SYNCHRONOUS, sync),
        (MsFlags::MS_DIRSYNC, dirsync),
    ] {
        flags.set(flag, set);
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remount_detects_options_that_cannot_change() {
        let made = "soft=30,log=warn,cache=/c,metadata_cache_size=8m,metadata_cache_size=1g";
        for (list, name) in [
            ("remount,ro", None),
            ("remount,rw,soft=30s,cache=/c,noatime", None),
            ("remount,soft=3", Some("hard or soft")),
            ("remount,hard", Some("hard or soft")),
            ("remount,cache_size=1g", Some("cache_size")),
            ("remount,metadata_cache_size=1024m", None),
            ("remount,metadata_cache_size=8m", Some("metadata_cache_size")),
            ("remount,passthrough=off", Some("passthrough")),
            ("remount,log=debug", Some("log")),
            ("remount,uid=5", Some("uid")),
            ("remount,metrics_listen=localhost:9441", Some("metrics_listen")),
        ] {
            assert_eq!(changed(made, list), name, "{list}");
        }
    }

    #[test]
    fn flags_are_those_of_mount() {
        let mut options = Options::default();
        assert_eq!(flags(&options), MsFlags::empty());
        options.add("remount,ro,nodev,nosuid,noexec,noatime,sync,dirsync", false).unwrap();
        let all = MsFlags::MS_RDONLY
            | MsFlags::MS_NODEV
            | MsFlags::MS_NOSUID
            | MsFlags::MS_NOEXEC
            | MsFlags::MS_NOATIME
            | MsFlags::MS_SYNCHRONOUS
            | MsFlags::MS_DIRSYNC;
        assert_eq!(flags(&options), all);
    }

    #[test]
    fn restrictions_are_read_from_the_mount_table() {
        assert_eq!(restrictions("rw,relatime"), MsFlags::empty());
        let all = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        assert_eq!(restrictions("rw,nosuid,nodev,noexec,noatime"), all);
    }
}
