//! Real mounts with `sec=krb5` and `multiuser`, using standard system accounts.

use crate::LONG;
use crate::site::{Site, until};
use dfs_core::limits::TICKET_REFRESH_INTERVAL;
use nix::unistd::User;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

/// The lifetime in seconds of a ticket that a test lets expire.
const SHORT: u32 = 12;

/// A mount with its daemon, which is killed in the end.
struct Mount(PathBuf, Child);

impl Drop for Mount {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.1.kill();
        let _ = self.1.wait();
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

fn user(name: &str) -> (u32, u32) {
    let user = User::from_name(name).unwrap().expect("every machine has this user");
    (user.uid.as_raw(), user.gid.as_raw())
}

impl Site {
    /// Starts a site with homes for `daemon` and `bin`, and the mount `all` with root access.
    fn with_homes() -> (Site, Mount) {
        dfs_fixtures::require_mounts();
        let site = Site::start();
        fs::set_permissions(site.kdc.path(""), Permissions::from_mode(0o755)).unwrap();
        let all = site.mount("all", &format!("invite={}", site.administer("invite all --root")));
        for who in ["daemon", "bin"] {
            site.kdc.user(who);
            site.output_of("root", &format!("install -d -m 700 -o {who} -g {who} all/{who}"));
        }
        site.output_of("root", "mkdir -m 1777 all/tmp");
        (site, all)
    }

    fn mount(&self, name: &str, options: &str) -> Mount {
        let (path, beside) = (self.kdc.path(name), |what| self.kdc.path(&format!("{name}-{what}")));
        fs::create_dir_all(&path).unwrap();
        let mut daemon = self.kdc.command(self.kdc.path("dfs-fuse"));
        daemon.env("DFS_IDENTITIES", beside("identities")).arg("-f").arg(self.address()).arg(&path);
        daemon.arg("-o").arg(format!("{options},log=error,cache={}", beside("cache").display()));
        let mut mount = Mount(path, daemon.spawn().unwrap());
        until("it is mounted", || {
            assert_eq!(mount.1.try_wait().unwrap(), None, "the daemon has ended");
            fs::read_to_string("/proc/mounts").unwrap().contains(&format!("{} ", mount.0.display()))
        });
        mount
    }

    /// Mounts `lab` with a machine identity that maps to `nobody`.
    fn shared(&self) -> Mount {
        self.mount(
            "lab",
            &format!("multiuser,invite={}", self.administer("invite lab --as nobody")),
        )
    }

    fn kinit(&self, who: &str, seconds: u32) {
        let new = self.kdc.path("new");
        self.kdc.kinit(who, seconds, &new);
        chown(&new, Some(user(who).0), None).unwrap();
        fs::rename(new, self.kdc.path(who)).unwrap();
    }

    fn shell(&self, who: &str, script: &str) -> Command {
        let (mut shell, (uid, gid)) = (self.kdc.command("timeout"), user(who));
        shell.args(["-s", "KILL", "120", "sh", "-ec", script]).uid(uid).gid(gid);
        shell
            .env("KRB5CCNAME", self.kdc.path(who))
            .env("LC_ALL", "C")
            .current_dir(self.kdc.path(""));
        shell
    }

    fn output_of(&self, who: &str, script: &str) -> String {
        let output = self.shell(who, script).output().unwrap();
        assert!(output.status.success(), "{who}: {script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn refuses(&self, who: &str, script: &str) -> bool {
        let output = self.shell(who, script).output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains("Permission denied")
    }
}

#[test]
fn mount_acts_as_ticket_user_and_continues_after_renewal() {
    let (site, _all) = Site::with_homes();
    site.kdc.kinit("daemon", SHORT, &site.kdc.path("ccache"));
    let _own = site.mount("own", "sec=krb5");
    assert_eq!(site.output_of("root", "touch own/daemon/f; stat -c %U all/daemon/f"), "daemon\n");
    assert!(site.refuses("root", "ls own/bin"));
    until("the ticket has expired", || site.administer("clients").contains("ended"));
    // The server rechecks connections when the member list changes, and otherwise every minute.
    site.administer("invite news --host");
    site.kdc.kinit("daemon", LONG, &site.kdc.path("ccache"));
    until("the new ticket is presented", || !site.administer("clients").contains("ended"));
    until("access is restored", || {
        site.shell("root", "mkdir own/daemon/d").output().unwrap().status.success()
    });
}

#[test]
fn multiuser_mount_uses_each_users_ticket_or_nobody() {
    let (site, _all) = Site::with_homes();
    let _lab = site.shared();
    let make = "cd all/daemon; umask 77; head -c 5000000 /dev/urandom > large; setfattr -n user.a -v b large .";
    site.output_of("daemon", make);
    for script in [
        "ls lab/daemon",
        "cat lab/daemon/large",
        "touch lab/daemon/f",
        "getfattr -n user.a lab/daemon",
    ] {
        assert!(site.refuses("daemon", script), "without a ticket: {script}");
    }
    site.kinit("daemon", LONG);
    let work = "cmp lab/daemon/large all/daemon/large; cd lab/daemon; getfattr --only-values -n user.a large .
        mkdir -m 777 open; echo own > open/f; cp -p large copy; flock copy mv copy moved; cmp large ../../all/daemon/moved";
    assert_eq!(site.output_of("daemon", work), "bb");
    // The kernel would allow root all of this from its cache.
    for script in [
        "cat open/f",
        "cat large",
        "ls open",
        "touch open/g",
        "ln open/f ../tmp",
        "getfattr -n user.a large",
    ] {
        assert!(site.refuses("root", &format!("cd lab/daemon; {script}")), "root: {script}");
    }
    site.output_of(
        "bin",
        &format!("KRB5CCNAME={} mkdir lab/tmp/1", site.kdc.path("daemon").display()),
    );
    site.output_of("root", "touch lab/tmp/2");
    site.kinit("bin", LONG);
    site.output_of("bin", "touch lab/tmp/3 lab/bin/f");
    site.output_of("daemon", "touch lab/tmp/4");
    assert_eq!(site.output_of("root", "stat -c %U all/tmp/*"), "nobody\nnobody\nbin\ndaemon\n");
    assert!(site.refuses("bin", "cat lab/daemon/open/f"));
}

#[test]
fn multiuser_access_survives_kills_but_not_revocation() {
    let (mut site, _all) = Site::with_homes();
    let lab = site.shared();
    site.kinit("daemon", LONG);
    let mut writer = site.shell("daemon", "umask 77; exec tee lab/daemon/f");
    let mut writer = writer.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut echoed = BufReader::new(writer.stdout.take().unwrap()).lines();
    let mut write = |line: &str| {
        writeln!(writer.stdin.as_ref().unwrap(), "{line}").unwrap();
        assert_eq!(echoed.next().unwrap().unwrap(), line);
    };
    write("before");
    site.restart();
    write("after");
    assert!(writer.wait().unwrap().success());
    drop(lab);
    let _lab = site.mount("lab", "multiuser");
    site.output_of("daemon", "echo again >> lab/daemon/f");
    assert_eq!(site.output_of("root", "cat all/daemon/f"), "before\nafter\nagain\n");
    site.administer("revoke daemon@ONE.TEST");
    until("access is denied", || site.refuses("daemon", "mktemp -p lab/daemon"));
    // All users of a mount share one cache and lease, so read-only users cannot be enforced.
    site.administer("invite bin@ONE.TEST --certified --as bin --read-only");
    site.kinit("bin", LONG);
    assert!(site.refuses("bin", "touch lab/bin/f"));
}

#[test]
fn multiuser_user_is_nobody_after_ticket_expiry() {
    let (site, _all) = Site::with_homes();
    let _lab = site.shared();
    site.kinit("daemon", SHORT);
    site.output_of("daemon", "echo cached > lab/daemon/f");
    until("access is denied", || site.refuses("daemon", "cat lab/daemon/f"));
    site.kinit("daemon", LONG);
    assert_eq!(site.output_of("daemon", "cat lab/daemon/f"), "cached\n");
}

#[test]
fn regression_revocation_works_while_another_member_is_corrupt() {
    let (site, _all) = Site::with_homes();
    let _lab = site.shared();
    site.kinit("daemon", LONG);
    let shown = Instant::now();
    site.output_of("daemon", "touch lab/daemon/f");
    fs::write(site.kdc.path("data/security/members/other"), "damaged").unwrap();
    site.administer("revoke daemon@ONE.TEST");
    until("access is denied", || site.refuses("daemon", "mktemp -p lab/daemon"));
    assert!(shown.elapsed() < TICKET_REFRESH_INTERVAL, "refused by the mount, not the server");
}
