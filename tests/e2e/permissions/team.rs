//! A server with three accounts, whose users all have user ID 1000 on their own machines.

use super::LIMIT;
use dfs_tests::mount::Mount;
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, free_address};
use dfs_tests::world::World;
use dfs_tests::{programs, shell};
use std::path::PathBuf;

/// The groups of alice are `lab` and `grants`. Bob is in `lab`, and carol is in neither.
pub const USERS: [&str; 3] = ["alice", "bob", "carol"];

/// Replaces the accounts, and lets users mount, in the test's own mount namespace.
const ACCOUNTS: &str = "
    chmod 755 .
    printf '%s::/:/bin/sh\n' root:x:0:0 laptop:x:1000:1000 alice:x:2001:2001 bob:x:2002:2002 \
        carol:x:2003:2003 >passwd
    printf '%s\n' root:x:0: lab:x:3000:alice,bob grants:x:3001:alice >group
    mknod -m 666 fuse c 10 229; mkdir bin; cd bin; : >dfs; : >dfs-fuse; cd ..
    mount --bind passwd /etc/passwd; mount --bind group /etc/group; mount --bind fuse /dev/fuse";

pub struct Team<'w> {
    world: &'w World,
    server: Server,
    /// The base of the URLs of the HTTP API.
    url: String,
    /// The mount of a trusted host.
    pub host: Mount,
}

impl<'w> Team<'w> {
    /// Starts a server with the files that the script `seed` creates.
    pub fn new(world: &'w World, seed: &str) -> Team<'w> {
        dfs_fixtures::require_program("setfacl");
        shell::script(LIMIT, world.dir(), ACCOUNTS);
        for name in ["dfs", "dfs-fuse"] {
            let bind = format!("mount --bind {:?} bin/{name}", programs::ours(name));
            shell::script(LIMIT, world.dir(), &bind);
            world.left().mount(&world.dir().join("bin").join(name));
        }
        let (files, http) = (world.subdirectory("seed"), free_address());
        shell::script(LIMIT, &files, &format!("umask 022; chmod 755 .; {seed}"));
        administer(&world.dir().join("data"), "secure");
        let builder = world.server_builder().arg(format!("--import={}", files.display()));
        let server = builder.arg(format!("--http-listen={http}")).start();
        let invitation = administer(server.data(), "invite host --host --root");
        let host = world.mount_builder(&server, "host").option(format!("invite={invitation}"));
        let team = Team { world, host: host.start(), server, url: format!("http://{http}/v1") };
        for user in USERS {
            let home = world.subdirectory(user);
            std::os::unix::fs::chown(home, Some(1000), Some(1000)).unwrap();
            let invitation = administer(team.server.data(), &format!("invite {user} --as {user}"));
            team.on_laptop(user, &format!("dfs login '{invitation}'"));
        }
        team
    }

    pub fn home(&self, user: &str) -> PathBuf {
        self.world.dir().join(user)
    }

    /// The variables with which a shell finds the programs and the server.
    pub fn environment(&self) -> String {
        let bin = self.world.dir().join("bin");
        format!("PATH={bin:?}:\"$PATH\" DFS_SERVER={}", self.server.source())
    }

    /// Runs a script in the home directory of a user's own machine.
    pub fn on_laptop(&self, user: &str, script: &str) -> String {
        let home = self.home(user);
        let environment = format!("env -i HOME={home:?} {}", self.environment());
        let prefix = format!("{environment} setpriv --reuid 1000 --regid 1000 --clear-groups");
        run(&prefix, home, script)
    }

    /// Runs a script as a user's account on the server, or on the trusted host.
    pub fn as_account(&self, user: &str, directory: PathBuf, script: &str) -> String {
        let prefix = format!("setpriv --reuid {user} --regid $(id -g {user}) --init-groups");
        run(&prefix, directory, script)
    }

    /// A shell function `http METHOD PATH [OPTION...]` that acts as a user.
    pub fn http_function(&self, user: &str) -> String {
        dfs_fixtures::require_program("curl");
        let link = administer(self.server.data(), &format!("token web-{user} --as {user}"));
        let token = link.split_once("token=").and_then(|(_, rest)| rest.split_whitespace().next());
        format!(
            "http() {{ method=$1 path=$2; shift 2; curl -fs --noproxy '*' -X $method \
             -H 'Authorization: Bearer {}' {}/$path \"$@\"; }}",
            token.expect("the link has a token"),
            self.url
        )
    }

    /// The owner, group, mode and ACL of a path on the server, in one line.
    pub fn permissions(&self, path: &str) -> String {
        let script = format!("echo $(stat -c '%u:%g %a' {path}) $(getfacl -cnsE {path})");
        shell::script(LIMIT, self.host.path(), &script).trim().to_owned()
    }
}

fn run(prefix: &str, directory: PathBuf, script: &str) -> String {
    let script = format!("umask 022\n{script}").replace('\'', r"'\''");
    shell::script(LIMIT, &directory, &format!("{prefix} sh -ec '{script}'"))
}
