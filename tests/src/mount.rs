//! A `dfs-fuse` of a test: its mount point, its daemon, its cache and its log.

use crate::network::{Host, inside};
use crate::process::Process;
use crate::server::Server;
use crate::world::{Resources, World};
use crate::{fusectl, logs, programs, secured, shell, wait};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Mounting is normally much faster. This allows for a busy machine or a grace period.
const MOUNT_WITHIN: Duration = Duration::from_secs(60);
/// An unmount saves everything first.
const UNMOUNT_WITHIN: Duration = Duration::from_secs(60);

/// Configures and starts a mount.
pub struct MountBuilder<'w> {
    world: &'w World,
    spec: Spec,
    /// The address and the data directory of a server with default authentication.
    local_server: Option<(String, PathBuf)>,
}

#[derive(Clone)]
struct Spec {
    name: String,
    program: PathBuf,
    source: String,
    path: PathBuf,
    cache: PathBuf,
    log: PathBuf,
    options: Vec<String>,
    /// The daemon's network namespace, if it has its own.
    net: Option<String>,
    /// The directory that stores its credentials.
    identities: PathBuf,
    /// The invitation code with which it enrolls.
    invitation: Option<String>,
    /// Whether it has no credentials, and is a user of the server's machine.
    is_local: bool,
    /// Whether it has `norestart`, so that a test can signal and inspect its only process.
    is_single_process: bool,
    /// The command and arguments that start the program, if any.
    wrapper: Vec<String>,
}

impl<'w> MountBuilder<'w> {
    pub(crate) fn new(world: &'w World, server: &Server, name: &str) -> MountBuilder<'w> {
        let dir = world.dir().canonicalize().expect("the world's folder exists");
        let spec = Spec {
            invitation: None,
            is_local: false,
            is_single_process: true,
            name: name.to_owned(),
            program: programs::ours("dfs-fuse"),
            source: server.source(),
            path: dir.join(format!("mnt-{name}")),
            cache: dir.join(format!("cache-{name}")),
            log: dir.join(format!("fuse-{name}.log")),
            options: Vec::new(),
            wrapper: Vec::new(),
            net: None,
            identities: dir.join(format!("identities-{name}")),
        };
        let local_server =
            server.has_default_authentication().then(|| (server.source(), server.data().into()));
        MountBuilder { world, spec, local_server }
    }

    /// Adds a mount option.
    pub fn option(mut self, option: impl Into<String>) -> Self {
        self.spec.options.push(option.into());
        self
    }

    /// Sets the daemon's open file limit, in prlimit(1) syntax: `SOFT:` or `SOFT:HARD`.
    pub fn descriptors(mut self, limit: &str) -> Self {
        self.spec.wrapper.extend(["prlimit".to_owned(), format!("--nofile={limit}")]);
        self
    }

    /// Sets an environment variable of the daemon, as `NAME=VALUE`.
    pub fn env(mut self, setting: &str) -> Self {
        self.spec.wrapper.extend(["env", setting].map(String::from));
        self
    }

    /// Mounts as the user `nobody`, with access for all users. This changes `/dev/fuse` and
    /// `/etc/fuse.conf` in the test's own mount namespace.
    pub fn by_user(mut self) -> Self {
        let Spec { name, program, path, cache, log, identities, .. } = &self.spec;
        let home = self.world.subdirectory(&format!("home-{name}"));
        let script = format!(
            "chmod 755 ..; mknod -m 666 fuse c 10 229; echo user_allow_other >fuse.conf; : >dfs-fuse
             mount --bind fuse /dev/fuse; mount --bind fuse.conf /etc/fuse.conf
             mount --bind {program:?} dfs-fuse; : >{log:?}; mkdir {path:?} {cache:?} {identities:?}
             chown 65534:65534 . {path:?} {cache:?} {identities:?} {log:?}"
        );
        shell::script(MOUNT_WITHIN, &home, &script);
        self.spec.program = home.join("dfs-fuse");
        let user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
        self.spec.wrapper.extend(user.map(String::from));
        self.env(&format!("HOME={}", home.display())).option("allow_other")
    }

    /// Mounts as a user of the server's machine, also if that user is not root.
    pub fn without_login(mut self) -> Self {
        (self.local_server, self.spec.is_local) = (None, true);
        self
    }

    /// Runs the daemon in the network namespace of `host`.
    pub fn on(mut self, host: &Host) -> Self {
        self.spec.net = Some(host.net());
        self
    }

    /// Overrides the mount source, which defaults to the server's address.
    pub fn source(mut self, source: impl Into<String>) -> Self {
        self.spec.source = source.into();
        self
    }

    /// Runs the program in this directory, such as that of an earlier release.
    pub fn programs(mut self, directory: &Path) -> Self {
        self.spec.program = directory.join("dfs-fuse");
        self.with_default_restart()
    }

    /// Leaves it to the program whether the mount has a keeper.
    pub fn with_default_restart(mut self) -> Self {
        self.spec.is_single_process = false;
        self
    }

    /// Overrides the cache directory.
    pub fn cache(mut self, cache: &Path) -> Self {
        self.spec.cache = cache.to_path_buf();
        self
    }

    /// Mounts; panics if that fails.
    pub fn start(self) -> Mount {
        let mut mount = self.prepare();
        mount.again();
        mount
    }

    /// Tries to mount and returns the command's output, whether or not it succeeded.
    pub fn attempt(self) -> (Mount, Output) {
        let mut mount = self.prepare();
        let output = mount.run_command();
        (mount, output)
    }

    /// Invites a mount that the server would not admit as root of its own machine.
    fn authenticate(&mut self) {
        static MEMBERS: AtomicU32 = AtomicU32::new(0);
        let Some((address, data)) = &self.local_server else { return };
        let Spec { name, source, options, wrapper, .. } = &self.spec;
        if options.iter().any(|option| option.contains("invite=")) {
            return;
        }
        let is_root = !wrapper.iter().any(|word| word == "setpriv");
        if is_root && source.starts_with(address) && !secured::are_all() {
            self.spec.is_local = true;
            return;
        }
        let member = format!("{name}-{}", MEMBERS.fetch_add(1, Ordering::Relaxed));
        let invitation = secured::administer(data, &format!("invite {member} --root --admin"));
        self.spec.invitation = Some(invitation);
    }

    fn prepare(mut self) -> Mount {
        self.authenticate();
        std::fs::create_dir_all(&self.spec.path).expect("cannot create a mount point");
        let left = self.world.left().clone();
        left.mount(&self.spec.path);
        left.log(&format!("mount {}", self.spec.name), &self.spec.log);
        Mount { spec: self.spec, left, daemon: None }
    }
}

/// A mount point and, while it is mounted, its daemon.
pub struct Mount {
    spec: Spec,
    left: Arc<Resources>,
    daemon: Option<Process>,
}

impl Mount {
    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.spec.path
    }

    /// Returns a path inside the mount.
    pub fn at(&self, path: impl AsRef<Path>) -> PathBuf {
        self.spec.path.join(path)
    }

    /// Returns the program that has mounted.
    pub fn program(&self) -> &Path {
        &self.spec.program
    }

    /// Returns the cache directory.
    pub fn cache(&self) -> &Path {
        &self.spec.cache
    }

    /// Returns the contents of the daemon's log.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.spec.log).unwrap_or_default()).into_owned()
    }

    /// Returns the daemon process, or with `restart` its keeper. Panics if nothing is mounted.
    pub fn daemon(&self) -> Process {
        self.daemon.expect("nothing is mounted")
    }

    /// Mounts, after an unmount or over a dead mount.
    pub fn again(&mut self) {
        let output = self.run_command();
        assert!(output.status.success(), "mount {}: {}", self.spec.name, shell::describe(&output));
        let line = fusectl::mounted(&self.spec.path).expect("mounted when the command returns");
        assert_eq!(line.kind, "fuse.dfs");
        assert!(self.daemon.is_some(), "the daemon of {} not found", self.spec.path.display());
    }

    /// Tries to mount again and returns what the command printed.
    pub fn run_command(&mut self) -> Output {
        let (program, net) = (self.spec.program.clone(), self.spec.net.as_deref());
        let mut words = self.spec.wrapper.iter().map(PathBuf::from).chain([program]);
        let mut command = inside(net, &words.next().expect("there is a program"), &[]);
        command.args(words);
        command.arg(&self.spec.source).arg(&self.spec.path).args(["-o", &self.options()]);
        command.envs((!self.spec.is_local).then_some(("DFS_IDENTITIES", &self.spec.identities)));
        let output = shell::output_within(MOUNT_WITHIN, command);
        let all = Process::find_all("dfs-fuse", &self.spec.path);
        let keeper = all.into_iter().find(|process| process.name() == "dfs-keeper");
        self.daemon = keeper.or_else(|| Process::find("dfs-fuse", &self.spec.path));
        self.daemon.into_iter().for_each(|daemon| self.left.process(daemon));
        output
    }

    fn options(&self) -> String {
        let Spec { cache, log, options, .. } = &self.spec;
        let has = |key: &str| options.iter().any(|option| option.starts_with(key));
        let mut all = vec![format!("cache={}", cache.display())];
        if !has("log_file=") {
            all.push(format!("log_file={}", log.display()));
        }
        if !has("cache_size=") {
            all.push("cache_size=1g".to_owned());
        }
        all.extend(self.spec.is_single_process.then(|| "norestart".to_owned()));
        all.extend(logs::filter().map(|filter| format!("log={filter}")));
        // Options for all mounts of a run, such as `passthrough=off`. A test's own options override
        // them.
        all.extend(std::env::var("DFS_E2E_OPTIONS"));
        all.extend(self.spec.invitation.iter().map(|line| format!("invite={line}")));
        all.extend(options.iter().cloned());
        all.join(",")
    }

    /// Replaces the options for later remounts.
    pub fn set_options(&mut self, options: &[&str]) {
        self.spec.options = options.iter().map(|option| (*option).to_owned()).collect();
    }

    /// Unmounts normally and waits until the daemon has saved everything and exited.
    pub fn unmount(&mut self) {
        let (path, name) = (self.spec.path.clone(), self.spec.name.clone());
        wait::within(UNMOUNT_WITHIN, "umount", move || {
            // A reader that is about to close its last file keeps the mount busy briefly.
            wait::until_true(Duration::from_secs(10), "an idle mount to unmount", || {
                umount2(&path, MntFlags::empty()).is_ok()
            })
        });
        let daemon = self.daemon.take().expect("nothing is mounted");
        wait::until_true(UNMOUNT_WITHIN, &format!("exit of the daemon of {name}"), || {
            !daemon.is_alive()
        });
    }

    /// `kill -9` of the daemon: leaves a dead mount behind.
    pub fn kill(&mut self) {
        self.daemon.take().expect("nothing is mounted").kill();
    }

    /// Kills the daemon and detaches the dead mount.
    pub fn kill_and_detach(&mut self) {
        self.kill();
        fusectl::detach(&self.spec.path);
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        fusectl::detach(&self.spec.path);
        let Some(daemon) = self.daemon else { return };
        if !std::thread::panicking() {
            daemon.signal(Signal::SIGCONT);
            let end = std::time::Instant::now() + Duration::from_secs(3);
            while daemon.is_alive() && std::time::Instant::now() < end {
                std::thread::park_timeout(Duration::from_millis(5));
            }
        }
        // The daemon of a keeper would continue alone.
        let is_daemon = |child: &Process| child.name() == "dfs-fuse";
        let children = Vec::from_iter(daemon.children().into_iter().filter(is_daemon));
        daemon.signal(Signal::SIGKILL);
        children.into_iter().for_each(|child| child.signal(Signal::SIGKILL));
    }
}
