//! Tests of what scripts/install sets up: the mount(8) and umount(8) helpers, fstab, user mounts.
//!
//! The tests run in a private mount namespace and write to overlays, so the machine's /sbin, /etc
//! and /usr/local are not modified.

use dfs_tests::process::Process;
use dfs_tests::server::Server;
use dfs_tests::system_overlay::SystemOverlay;
use dfs_tests::world::World;
use dfs_tests::{fusectl, programs, shell, sys, wait, world};
use nix::libc;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(180);
const STEP: Duration = Duration::from_secs(60);

/// Removes what scripts/install or the package may have installed, and the machine's settings.
const HIDE_INSTALLATION: &str = "rm -f /sbin/mount.dfs /sbin/*mount.fuse.dfs /etc/fuse.conf
    : >/etc/fstab
    mount -t tmpfs -o mode=755 tmpfs /run
    rm -rf /etc/dfs /var/cache/dfs
    cd /usr/local
    rm -rf bin/dfs bin/dfs-* lib/libdfs_pfs.* lib/pkgconfig/dfs-pfs.pc include/pfs.h share/dfs
    rm -f lib/systemd/*/dfs-* share/man/man?/dfs* share/man/man8/mount.dfs.8
    rm -f share/bash-completion/completions/dfs share/zsh/*/_dfs share/fish/*/dfs.fish";

/// Overlays on the directories that an installation writes to.
struct System {
    covers: [SystemOverlay; 2],
    script: PathBuf,
    /// A directory that all users can access.
    open: PathBuf,
    _others: [SystemOverlay; 3],
}

impl System {
    fn covered(w: &World) -> System {
        dfs_fixtures::require_program("fusermount3");
        let system = System {
            covers: ["/usr/local", "/sbin"].map(|work_dir| SystemOverlay::over(w, work_dir)),
            script: programs::workspace().join("scripts/install"),
            open: PathBuf::from("/mnt"),
            _others: ["/etc", "/mnt", "/var/cache"]
                .map(|work_dir| SystemOverlay::over(w, work_dir)),
        };
        // Hide any existing installation, so that it cannot stand in for the one under test.
        shell::script(STEP, w.dir(), HIDE_INSTALLATION);
        // fusermount3 needs /etc/mtab, which minimal Debian systems lack.
        shell::script(STEP, w.dir(), "test -e /etc/mtab || ln -s /proc/self/mounts /etc/mtab");
        system
    }

    fn installed(w: &World) -> System {
        let system = System::covered(w);
        let output = system.run("");
        assert!(output.status.success(), "{}", shell::describe(&output));
        system
    }

    /// Runs scripts/install with the programs under test.
    fn run(&self, arguments: &str) -> Output {
        let fuse = programs::ours("dfs-fuse");
        let bin = fuse.parent().expect("a program has a parent directory").display();
        let line = format!("'{}' --bin '{bin}' {arguments}", self.script.display());
        shell::try_script(STEP, Path::new("/"), &line)
    }

    fn files(&self) -> BTreeSet<String> {
        self.covers.iter().flat_map(SystemOverlay::files).collect()
    }

    fn assert_files_are(&self, expected: &BTreeSet<String>, why: &str) {
        let files = self.files();
        let differences = Vec::from_iter(files.symmetric_difference(expected));
        assert!(differences.is_empty(), "{why}: {differences:?}");
    }
}

/// A mount point with the options of its cache.
struct Point {
    path: PathBuf,
    options: String,
}

fn point(w: &World, name: &str) -> Point {
    let path = w.subdirectory(name).canonicalize().unwrap();
    w.left().mount(&path);
    let cache = w.dir().join(format!("cache-{name}"));
    Point { path, options: format!("cache={},cache_size=1g", cache.display()) }
}

/// Runs a command line. Any daemon that it starts is killed when the test ends.
fn run(w: &World, line: &str, point: &Point) -> Output {
    let output = shell::try_script(STEP, Path::new("/"), line);
    // There can be several: the previous daemon may still be exiting.
    Process::find_all("dfs-fuse", &point.path).into_iter().for_each(|p| w.left().process(p));
    output
}

fn succeed(w: &World, line: &str, point: &Point) {
    let output = run(w, line, point);
    assert!(output.status.success(), "{line}: {}", shell::describe(&output));
}

/// Asserts that a command exits with `status`, prints one error line and mounts nothing.
fn fail(w: &World, line: &str, point: &Point, status: i32, part: &str) {
    let output = run(w, line, point);
    let text = shell::describe(&output);
    assert_eq!(output.status.code(), Some(status), "{line}: {text}");
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(message.lines().count(), 1, "{line}: {text}");
    assert!(message.contains(part), "{line}: {text}");
    assert!(fusectl::mounted(&point.path).is_none(), "{line}: mounted");
}

fn fstab(server: &Server, point: &Point) {
    let (source, path, options) = (server.source(), point.path.display(), &point.options);
    let words = "_netdev,nofail,x-systemd.automount";
    let line = format!("{source} {path} fuse.dfs {words},{options} 0 0\n");
    std::fs::write("/etc/fstab", line).unwrap();
}

#[test]
fn install_every_form_of_mount_works_and_umount_saves() {
    world::run(LIMIT, |w| {
        let _system = System::installed(w);
        let server = w.server();
        let b = w.mount(&server, "b");
        let p = point(w, "p");
        let (source, path, options) = (server.source(), p.path.display(), &p.options);
        let (address, port) = (server.address(), server.address().port());
        fstab(&server, &p);
        for (at, form) in [
            format!("mount -t fuse.dfs {source} {path} -o {options}"),
            format!("mount -t fuse 'dfs-fuse#{source}' {path} -o {options}"),
            format!("mount {path}"),
            "mount -a -t fuse.dfs".to_owned(),
            format!("mount -t dfs {}:{port}:/ {path} -o {options}", address.ip()),
        ]
        .iter()
        .enumerate()
        {
            succeed(w, form, &p);
            let line = fusectl::mounted(&p.path).expect("mounted when mount returns");
            assert_eq!(line.kind, "fuse.dfs", "{form}");
            let text = format!("form {at}");
            shell::script(STEP, &p.path, &format!("echo '{text}' >f; seq 200000 >big"));
            succeed(w, &format!("umount {path}"), &p);
            assert!(fusectl::mounted(&p.path).is_none(), "{form}");
            assert_eq!(std::fs::read_to_string(b.at("f")).unwrap().trim_end(), text);
            assert_eq!(std::fs::metadata(b.at("big")).unwrap().len(), 1_288_895);
        }
        w.say("mount -t fuse.dfs, mount -t fuse, fstab and mount -a");
    });
}

#[test]
fn install_umount_waits_until_saved_or_reports_unsaved_files() {
    world::run(LIMIT, |w| {
        let _system = System::installed(w);
        let server = w.server();
        let p = point(w, "p");
        let path = p.path.display();
        let mount = format!("mount -t dfs {} {path} -o {}", server.source(), p.options);
        let umount = format!("umount {path}");
        for _ in 0..3 {
            succeed(w, &mount, &p);
            shell::script(STEP, &p.path, "seq 99999 >f; for n in $(seq 99); do echo $n >n$n; done");
            succeed(w, &umount, &p);
            assert_eq!(Process::find_all("dfs-fuse", &p.path).len(), 0, "umount did not wait");
            let unsaved = std::fs::read_dir(w.dir().join("cache-p/unsaved")).unwrap();
            assert_eq!(unsaved.count(), 0);
        }
        succeed(w, &mount, &p);
        server.kill();
        // Nothing is left to save. After waiting 5 s for the server, umount would fail.
        succeed(w, &umount, &p);
        assert_eq!(Process::find_all("dfs-fuse", &p.path).len(), 0, "the daemon still waits");

        server.start();
        succeed(w, &mount, &p);
        let (open, written) = (w.dir().join("open"), w.dir().join("written"));
        let mut command = Command::new("sh");
        let script = "exec >f; : >\"$0\"; read go; echo unsaved; : >\"$1\"; read end";
        command.args(["-c", script]).args([&open, &written]).current_dir(&p.path);
        let mut writer = shell::Running::start_with_input(command);
        wait::until_true(STEP, "the file to be open", || open.exists());
        server.kill();
        writer.input("go\n");
        wait::until_true(STEP, "unsaved data", || written.exists());
        writer.signal(Signal::SIGKILL);
        writer.end_within(STEP);
        let output = run(w, &umount, &p);
        let text = shell::describe(&output);
        assert_eq!(output.status.code(), Some(32), "{text}");
        assert!(text.contains("not everything is saved: /f"), "{text}");
        server.start();
        succeed(w, &mount, &p);
        wait::until_true(STEP, "the remaining data to be saved", || {
            std::fs::read_to_string(p.path.join("f")).unwrap() == "unsaved\n"
        });
        succeed(w, &umount, &p);
        w.say("saved 3 times, nothing to save, and a file that the next mount saves");
    });
}

#[test]
fn install_remount_changes_a_mount_both_ways() {
    world::run(LIMIT, |w| {
        let _system = System::installed(w);
        let server = w.server();
        let p = point(w, "p");
        let path = p.path.display();
        let file = p.path.join("f");
        let refused = |why: &str| {
            let errors = [
                std::fs::write(&file, b"y").unwrap_err(),
                std::fs::create_dir(p.path.join("d")).unwrap_err(),
                sys::set_xattr(&file, "user.a", b"1").unwrap_err(),
            ];
            assert!(errors.iter().all(|e| e.raw_os_error() == Some(libc::EROFS)), "{why}");
        };
        // First with mount(8) alone, then with an fstab entry, whose options mount(8) passes again.
        for known in [false, true] {
            if known {
                fstab(&server, &p);
                succeed(w, &format!("mount {path}"), &p);
            } else {
                let source = server.source();
                succeed(w, &format!("mount -t fuse.dfs {source} {path} -o {}", p.options), &p);
            }
            std::fs::write(&file, b"x").unwrap();
            succeed(w, &format!("mount -o remount,ro {path}"), &p);
            refused("remount,ro");
            assert_eq!(std::fs::read(&file).unwrap(), b"x");
            succeed(w, &format!("mount -o remount,rw {path}"), &p);
            std::fs::write(&file, b"z").unwrap();
            let change = format!("mount -o remount,soft=3 {path}");
            let output = run(w, &change, &p);
            assert_eq!(output.status.code(), Some(32), "{}", shell::describe(&output));
            assert!(shell::describe(&output).contains("hard or soft cannot be changed"));
            let open = std::fs::File::create(p.path.join("open")).unwrap();
            let output = run(w, &format!("mount -o remount,ro {path}"), &p);
            assert_eq!(output.status.code(), Some(32), "{}", shell::describe(&output));
            drop(open);
            succeed(w, &format!("umount {path}"), &p);
        }
        w.say("read-only and back, twice");
    });
}

#[test]
fn install_failures_have_the_codes_of_mount_and_one_line() {
    world::run(LIMIT, |w| {
        let _system = System::installed(w);
        let server = w.server();
        let p = point(w, "p");
        let (source, path) = (server.source(), p.path.display());
        let mount = |source: &str, options: &str| {
            format!("mount -t fuse.dfs {source} {path} -o {},{options}", p.options)
        };
        fail(w, &mount(&source, "sofft"), &p, 1, "unknown option 'sofft': did you mean 'soft'?");
        let typo = "unknown option 'lease_wiat=5': did you mean 'lease_wait'?";
        fail(w, &mount(&source, "lease_wiat=5"), &p, 1, typo);
        fail(w, &mount(&source, "soft=x"), &p, 1, "option 'soft=x'");
        fail(w, &mount("nowhere:x", "soft"), &p, 1, "wrong port");
        fail(w, &mount(&format!("{source}/none"), "soft"), &p, 32, "none");
        let missing = format!("mount -t fuse.dfs {source} {path}/none");
        fail(w, &missing, &p, 32, "does not exist");
        let nothing = format!("umount.fuse.dfs {path}");
        fail(w, &nothing, &p, 32, "nothing is mounted there");
        server.kill();
        fail(w, &mount(&source, "soft"), &p, 32, &format!("cannot reach server {source}"));
        fail(
            w,
            &mount("no.such.host.invalid:1", "soft"),
            &p,
            32,
            "cannot reach server no.such.host",
        );
        w.say("9 failures");
    });
}

#[test]
fn install_unprivileged_users_can_mount_where_permitted() {
    world::run(LIMIT, |w| {
        let system = System::installed(w);
        let server = w.server();
        let path = system.open.join("point");
        shell::script(STEP, &system.open, "mkdir point cache; chown 65534:65534 point cache");
        w.left().mount(&path);
        let p = Point { path, options: format!("cache={}/cache", system.open.display()) };
        let (source, path, options) = (server.source(), p.path.display(), &p.options);
        let user = "setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/nonexistent";

        // Creates /dev/fuse with mode 666 (as udev does) or 600 (as without udev).
        let device = |mode: &str| {
            let name = system.open.join(mode).display().to_string();
            let make = format!("mknod -m {mode} {name} c 10 229; mount --bind {name} /dev/fuse");
            shell::script(STEP, &system.open, &make);
        };
        device("600");
        let by_user = format!("{user} dfs-fuse {source} {path} -o {options}");
        fail(w, &by_user, &p, 32, "chmod 666 /dev/fuse");
        device("666");
        let no_home = format!("{user} dfs-fuse {source} {path}");
        fail(w, &no_home, &p, 2, "choose one with cache=DIR");
        fail(w, &format!("{by_user},allow_other"), &p, 32, "user_allow_other");
        succeed(w, &by_user, &p);
        std::fs::read_dir(&p.path).expect_err("root is another user");
        shell::script(STEP, &system.open, &format!("{user} ls -la {path}"));
        succeed(w, &format!("{user} umount {path}"), &p);
        assert!(fusectl::mounted(&p.path).is_none());
        fail(w, &format!("{user} umount.fuse.dfs {path}"), &p, 32, "nothing is mounted there");
        std::fs::create_dir(w.mount(&server, "root").at("a,b")).unwrap();
        succeed(w, &format!("{user} dfs-fuse {source}/a,b {path} -o {options}"), &p);
        succeed(w, &format!("{user} umount {path}"), &p);

        // Without a session, the daemon's record is below `HOME`, which umount(8) removes.
        let user = format!("{user} env -u XDG_RUNTIME_DIR HOME={}/cache", system.open.display());
        succeed(w, &format!("{user} dfs-fuse {source} {path} -o {options}"), &p);
        let exceed = format!(
            "export DFS_SERVER={source}; dfs mkdir /q; dfs chmod 777 /q; dfs quota set /q --size 1M
             {user} truncate -s 3M {path}/q/f
             ! {user} dd if=/dev/urandom of={path}/q/f bs=1M count=3 conv=notrunc"
        );
        succeed(w, &exceed, &p);
        fail(w, &format!("{user} umount {path}"), &p, 32, "not everything is saved: /q/f");
        w.say("a user mounts and unmounts; three refusals say what is needed");
    });
}

/// umount(8) removes `HOME`, and may run in another login than the mount.
#[test]
fn regression_umount_by_a_user_reports_the_unsaved_files_of_a_dead_daemon() {
    const SESSION: &str = "XDG_RUNTIME_DIR=/run/user/42001";
    const UNUSUAL: &str = "XDG_RUNTIME_DIR=/mnt/home/runtime";
    const ENVIRONMENTS: [(&str, &str); 4] =
        [("", ""), (SESSION, ""), ("", SESSION), (UNUSUAL, UNUSUAL)];
    const SETUP: &str = "echo person:x:42001:42001::/mnt/home:/bin/sh >>/etc/passwd
        echo user_allow_other >/etc/fuse.conf
        mknod -m 666 fuse c 10 229; mount --bind fuse /dev/fuse
        install -d -o 42001 home home/0 home/1 home/2 home/3 /run/user/42001";
    world::run(LIMIT, |w| {
        let system = System::installed(w);
        let server = w.server_builder().arg("--root-owner=42001:42001").start();
        shell::script(STEP, &system.open, SETUP);
        let user = "setpriv --reuid=42001 --regid=42001 --clear-groups \
            env -u XDG_RUNTIME_DIR -u XDG_CACHE_HOME HOME=/mnt/home";
        for (n, (at_mount, at_umount)) in ENVIRONMENTS.iter().enumerate() {
            let path = system.open.join(format!("home/{n}"));
            w.left().mount(&path);
            let p = Point { path, options: "allow_other,cache_size=1g,norestart".to_owned() };
            let (source, path, options) = (server.source(), p.path.display(), &p.options);
            let mount = format!("{user} {at_mount} dfs-fuse {source} {path} -o {options}");
            let umount = format!("{user} {at_umount} umount {path}");
            succeed(w, &mount, &p);
            let mut file = File::create(p.path.join("f")).unwrap();
            file.sync_all().unwrap();
            server.process().stop();
            file.write_all(b"unsaved").unwrap();
            Process::find("dfs-fuse", &p.path).unwrap().kill();
            drop(file);
            server.process().resume();
            fail(w, &umount, &p, 32, "its daemon has ended unexpectedly");
            succeed(w, &mount, &p);
            assert_eq!(std::fs::read(p.path.join("f")).unwrap(), b"unsaved");
            succeed(w, &umount, &p);
        }
    });
}

#[test]
fn install_uninstall_leaves_nothing_and_refuses_what_it_must() {
    world::run(LIMIT, |w| {
        let system = System::covered(w);
        let before = system.files();
        let refused = |output: Output, part: &str| {
            let text = shell::describe(&output);
            assert_eq!(output.status.code(), Some(1), "{text}");
            let message = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(message.lines().count() == 1 && message.contains(part), "{text}");
        };
        // Run as a non-root user, from a copy that the user can read.
        let copy = format!("cp -r '{}' .", programs::workspace().join("scripts").display());
        shell::script(STEP, &system.open, &copy);
        let user = "setpriv --reuid=65534 --regid=65534 --clear-groups scripts/install";
        refused(shell::try_script(STEP, &system.open, user), "run this as root");
        std::fs::write("/sbin/mount.fuse.dfs", "foreign file").unwrap();
        refused(system.run(""), "exists and is not ours");
        std::fs::remove_file("/sbin/mount.fuse.dfs").unwrap();
        system.assert_files_are(&before, "a refused installation leaves nothing");

        let message = String::from_utf8(system.run("").stdout).unwrap();
        let files = [
            "/usr/local/bin/dfs-server",
            "/usr/local/bin/dfs-fuse",
            "/usr/local/bin/dfs",
            "/sbin/mount.dfs",
            "/sbin/mount.fuse.dfs",
            "/sbin/umount.fuse.dfs",
            "/usr/local/lib/systemd/system/dfs-server.service",
            "/usr/local/lib/systemd/system/dfs-backup.service",
            "/usr/local/lib/systemd/system/dfs-backup.timer",
            "/usr/local/lib/systemd/system/dfs-mount@.service",
            "/usr/local/lib/systemd/system/dfs-server@.service",
            "/usr/local/lib/systemd/user/dfs-sync@.service",
            "/usr/local/share/dfs/alerts.yml",
            "/usr/local/share/dfs/dashboard.json",
        ];
        for file in files {
            assert!(Path::new(file).is_file() && message.contains(file), "{file}: {message}");
        }
        for file in ["man/man1/dfs.1", "man/man8/mount.dfs.8", "bash-completion/completions/dfs"] {
            assert!(Path::new("/usr/local/share").join(file).is_file(), "{file}: {message}");
        }
        let template = std::fs::read_to_string(files[10]).unwrap();
        for line in ["--data /var/lib/dfs-%i $DFS", "StateDirectory=dfs-%i\n", "dfs-server-%i\n"] {
            assert!(template.contains(line), "{line}: {template}");
        }
        let verify = "! command -v systemd-analyze || systemd-analyze verify --man=no";
        let units = files[6..9].join(" ");
        let found = shell::script(STEP, &system.open, &format!("{verify} {units} 2>&1"));
        assert!(
            !found.contains("dfs-server.service:") && !found.contains("dfs-backup."),
            "{found}"
        );
        let server = w.server();
        let p = point(w, "p");
        let (source, path) = (server.source(), p.path.display());
        succeed(w, &format!("mount -t fuse.dfs {source} {path} -o {}", p.options), &p);
        refused(system.run("--uninstall"), "still mounted");
        assert!(files.iter().all(|file| Path::new(file).is_file()), "refused and removed");
        let user = format!("{user} --uninstall");
        succeed(w, &format!("umount {path}"), &p);
        refused(shell::try_script(STEP, &system.open, &user), "run this as root");

        let message = String::from_utf8(system.run("--uninstall").stdout).unwrap();
        for file in files {
            assert!(message.contains(&format!("removed {file}\n")), "{file}: {message}");
        }
        system.assert_files_are(&before, "left behind");
        let again = system.run("--uninstall");
        assert!(again.status.success() && shell::describe(&again).contains("nothing to remove"));
        w.say("9 files and the manual installed and removed, 5 refusals");
    });
}
