//! `dfs-fuse --upgrade`, and the keeper's end of it. The request is the path of a program. The reply
//! is an exit status and a text.

use super::link::{FORMAT, PRINT_FORMAT};
use crate::exit::{Failure, MOUNT, Result};
use crate::process::mountinfo;
use dfs_client::clock::{Clock, SystemClock};
use dfs_core::mountinfo::Mounted;
use dfs_proto::mount::SOCKETS;
use nix::unistd::geteuid;
use rustix::fs::{major, minor, statvfs};
use rustix::net::sockopt::socket_peercred;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout for reading a request, and for a program to print its format.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Longer than the keeper needs for an upgrade.
const REPLY_TIMEOUT: Duration = Duration::from_secs(80);
const PATH_MAX: u64 = 4096;
/// The free space that an upgrade requires, because a successor writes to the cache as it starts.
const FREE_MIB: u64 = 16;

/// The mount that a keeper upgrades.
pub(super) struct Target {
    /// `MAJOR:MINOR`.
    pub(super) device: String,
    pub(super) cache: PathBuf,
}

impl Target {
    /// Fails if the program could not start once the daemon is dead.
    fn check(&self, program: &Program) -> io::Result<()> {
        let device = program.0.metadata()?.dev();
        if format!("{}:{}", major(device), minor(device)) == self.device {
            return Err(io::Error::other("it is on this mount: copy it to a local disk"));
        }
        // A successor recreates a cache that is missing.
        let disk = statvfs(&self.cache);
        if disk.is_ok_and(|it| it.f_blocks > 0 && it.f_bavail * it.f_frsize < FREE_MIB << 20) {
            let text = format!("it needs {FREE_MIB} MiB free on the cache's disk");
            return Err(io::Error::other(text));
        }
        program.check()
    }
}

/// A program that stays usable after its file was replaced.
pub(super) struct Program(File);

impl Program {
    pub(super) fn open(path: &Path) -> io::Result<Program> {
        match path.metadata()?.is_file() {
            true => File::open(path).map(Program),
            false => Err(io::Error::other("it is not a file")),
        }
    }

    pub(super) fn command(&self) -> Command {
        let path = format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd());
        let mut command = Command::new(path);
        command.arg0("dfs-fuse").env_remove("NOTIFY_SOCKET");
        command
    }

    /// Fails unless it can succeed the running daemon.
    fn check(&self) -> io::Result<()> {
        let mut command = self.command();
        command.arg(PRINT_FORMAT).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let (mut child, until) = (command.spawn()?, Instant::now() + CHECK_TIMEOUT);
        while child.try_wait()?.is_none() {
            if Instant::now() >= until {
                child.kill()?;
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        let mut printed = [0; PATH_MAX as usize];
        let output = child.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        // A child of the program may still have the pipe.
        rustix::io::ioctl_fionbio(&*output, true)?;
        let len = output.read(&mut printed).unwrap_or(0);
        match String::from_utf8_lossy(&printed[..len]).lines().any(|line| line == FORMAT) {
            true => Ok(()),
            false => Err(io::Error::other(
                "it cannot continue this mount: if it is a version of dfs-fuse, unmount to use it",
            )),
        }
    }
}

/// The command that waits for the result of an upgrade.
pub(super) struct Requester(UnixStream);

impl Requester {
    pub(super) fn reply(mut self, result: std::result::Result<String, String>) {
        let (status, text) = result.map_or_else(|text| (MOUNT, text), |text| (0, text));
        // The command may have been interrupted.
        let _ = self.0.write_all(&[&[status], text.as_bytes()].concat());
    }
}

fn prefix(device: &str) -> String {
    format!("dfs-keeper/{device}/")
}

/// The socket of the mount with this device number. Its name ends with the time, because the keeper
/// of an earlier mount with that number may still run.
pub(super) fn bind(device: &str) -> io::Result<UnixListener> {
    let name = format!("{}{:024}", prefix(device), SystemClock.now().0.as_nanos());
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

/// Connects to the latest keeper for the device number that belongs to the mount's user.
fn connect(mounted: &Mounted) -> io::Result<UnixStream> {
    let (table, prefix) = (std::fs::read(SOCKETS)?, prefix(&mounted.device));
    let table = String::from_utf8_lossy(&table);
    let names = table.lines().filter_map(|line| line.rsplit_once(" @")).map(|(_, name)| name);
    let names = BTreeSet::from_iter(names.filter(|name| name.starts_with(&prefix)));
    let connect = |name: &str| {
        let stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(name).ok()?).ok()?;
        // Any user can take the name of an abstract socket.
        let owner = format!("user_id={}", socket_peercred(&stream).ok()?.uid.as_raw());
        mounted.super_options.split(',').any(|option| option == owner).then_some(stream)
    };
    let found = names.into_iter().rev().find_map(connect);
    found.ok_or(io::Error::other("it has no keeper; see the option restart in dfs-fuse --help"))
}

/// Calls `accepted` for each request of root or of this user with a suitable program. Never returns.
pub(super) fn serve(
    listener: &UnixListener,
    target: &Target,
    accepted: impl Fn(Program, Requester),
) {
    for stream in listener.incoming() {
        let Ok(stream) = stream else {
            std::thread::sleep(CHECK_TIMEOUT);
            continue;
        };
        match read_request(&stream, target) {
            Ok(program) => accepted(program, Requester(stream)),
            Err(why) => Requester(stream).reply(Err(why.to_string())),
        }
    }
}

fn read_request(stream: &UnixStream, target: &Target) -> io::Result<Program> {
    if ![0, geteuid().as_raw()].contains(&socket_peercred(stream)?.uid.as_raw()) {
        return Err(io::Error::other("only root and the user who mounted may do that"));
    }
    let mut path = Vec::new();
    stream.set_read_timeout(Some(CHECK_TIMEOUT))?;
    stream.take(PATH_MAX).read_to_end(&mut path)?;
    let path = PathBuf::from(OsString::from_vec(path));
    let program = Program::open(&path).and_then(|program| target.check(&program).map(|()| program));
    program.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}

/// Moves the mount to `program`, by default this one.
pub(super) fn request(mountpoint: &Path, program: Option<&Path>) -> Result<()> {
    let place = mountpoint.display();
    let reply = exchange(mountpoint, program)
        .unwrap_or_else(|error| [&[MOUNT], error.to_string().as_bytes()].concat());
    match reply.split_first().map(|(status, text)| (*status, String::from_utf8_lossy(text))) {
        Some((0, text)) => {
            println!("{place} {text}");
            Ok(())
        }
        Some((_, why)) => Err(Failure::mount(format!("cannot upgrade {place}: {why}"))),
        None => Err(Failure::mount(format!("cannot upgrade {place}: the mount has ended"))),
    }
}

fn exchange(mountpoint: &Path, program: Option<&Path>) -> io::Result<Vec<u8>> {
    let program = program.map_or_else(std::env::current_exe, std::path::absolute)?;
    let mounted = mountinfo::find(&mountpoint.canonicalize()?);
    let mounted = mounted.filter(|mounted| mounted.fstype == mountinfo::FSTYPE);
    let mounted = mounted.ok_or(io::Error::other("no dfs is mounted there"))?;
    let mut stream = connect(&mounted)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    // A keeper that refuses this user does not read the request.
    let _ = stream.write_all(program.as_os_str().as_bytes());
    let _ = stream.shutdown(Shutdown::Write);
    let mut reply = Vec::new();
    match stream.read_to_end(&mut reply) {
        Err(error) if reply.is_empty() => Err(error),
        _ => Ok(reply),
    }
}

#[test]
fn regression_later_mount_with_the_same_device_number_gets_the_requests() {
    let device = format!("test:{}", std::process::id());
    let [_earlier, later] = [(); 2].map(|()| bind(&device).unwrap());
    let line = format!("1 1 {device} / /mnt rw - fuse.dfs host rw,user_id={}", geteuid());
    let mounted = dfs_core::mountinfo::parse(line.as_bytes()).next().unwrap();
    let _stream = connect(&mounted).unwrap();
    later.set_nonblocking(true).unwrap();
    later.accept().unwrap();
}
