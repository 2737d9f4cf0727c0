//! Default authentication, and the users of the server's machine, who need no login.

use dfs_client::config::Address;
use dfs_client::transport::probe;
use dfs_tests::process::Process;
use dfs_tests::relay::Relay;
use dfs_tests::secured::administer;
use dfs_tests::server::{Server, free_address};
use dfs_tests::world::World;
use dfs_tests::{programs, shell, world};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

/// `as UID COMMAND` runs a command as an ordinary user with the group 5000. `fails TEXT COMMAND`
/// requires that a command fails with that text.
const FUNCTIONS: &str = r#"
    as() { id=$1; shift; HOME=$PWD/home$id setpriv --reuid $id --regid 5000 --clear-groups "$@"; }
    fails() { text=$1; shift; if "$@" >out 2>&1; then return 1; fi; grep -qi -e "$text" out || { cat out; return 1; }; }
"#;

/// Runs a script in the test's directory, with programs that every user may run.
fn sh(w: &World, address: &str, script: &str) -> String {
    let programs = programs::ours("dfs").with_file_name("");
    let setup = format!(
        "chmod 755 .; mkdir -p bin; mountpoint -q bin || mount --bind {programs:?} bin
         export PATH=$PWD/bin:/usr/bin:/bin DFS_SERVER={address} DFS_SERVER_WAIT=0 HOME=$PWD
         unset XDG_STATE_HOME"
    );
    w.left().mount(&w.dir().join("bin"));
    shell::script(LIMIT, w.dir(), &format!("{FUNCTIONS}\n{setup}\n{script}"))
}

/// A default server with the private file `/diary` of the user 1.
fn server_with_diary(w: &World) -> Server {
    let server = w.server_builder().arg("--root-mode=1777").start();
    sh(w, &server.source(), "echo secret >diary; as 1 dfs put diary /; as 1 dfs chmod 600 /diary");
    server
}

#[test]
fn local_user_acts_as_the_user_that_the_kernel_names() {
    world::run(LIMIT, |w| {
        let server = server_with_diary(w);
        let script = "
            as 1 dfs cat /diary; dfs cat /diary
            fails 'permission denied' as 2 dfs cat /diary
            fails 'permission denied' as 2 unshare --map-root-user dfs cat /diary
            fails 'operators only' as 2 dfs clients
            as 2 dfs health >/dev/null; as 2 unshare --map-root-user dfs mkdir /of-2
            as 54321 dfs mkdir /without-account";
        assert_eq!(sh(w, &server.source(), script), "secret\nsecret\n");
        let mount = w.mount(&server, "a");
        let owners = shell::script(LIMIT, mount.path(), "stat -c %u:%g of-2 without-account");
        assert_eq!(owners, "2:2\n54321:5000\n");
    });
}

#[test]
fn tunnel_to_the_server_gets_nothing_although_root_runs_it() {
    world::run(LIMIT, |w| {
        let server = server_with_diary(w);
        let tunnel = Relay::to(server.address()).address().to_string();
        sh(w, &tunnel, "fails 'dfs login' dfs ls /; fails 'dfs login' as 1 dfs cat /diary");
    });
}

#[test]
fn announcement_of_a_user_who_does_not_listen_on_the_port_is_ignored() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().without_authentication().start();
        let name = format!("dfs-server/{}/{}", server.address().ip(), server.address().port());
        let address = SocketAddr::from_abstract_name(name).unwrap();
        let user = dfs_tests::test_user::TestUser::new(2, 2, &[]);
        // It never answers, so a client that trusted it would fail.
        let _socket = user.does(|| UnixListener::bind_addr(&address).unwrap());
        sh(w, &server.source(), "dfs ls /; as 1 dfs ls /");
    });
}

#[test]
fn revoked_user_loses_a_running_mount_and_returns_only_with_a_login() {
    world::run(LIMIT, |w| {
        let server = server_with_diary(w);
        let mount = w.mount_builder(&server, "a").by_user().without_login().start();
        // Root acts as the mount's user too.
        assert!(std::fs::read(mount.at("diary")).is_err());
        shell::script(LIMIT, mount.path(), "echo own >own; sync own");
        administer(server.data(), "revoke --user nobody");
        assert!(
            !shell::try_script(LIMIT, mount.path(), "echo new >new; sync new").status.success()
        );
        sh(w, &server.source(), "fails 'was revoked' as 65534 dfs cat /own; as 2 dfs cat /own");
        let line = administer(server.data(), "invite laptop --as nobody");
        let login = format!(
            "install -d -o 65534 home65534; as 65534 dfs login {line} >out; as 65534 dfs cat /own"
        );
        assert_eq!(sh(w, &server.source(), &login), "own\n");
    });
}

#[test]
fn file_system_without_authentication_starts_only_after_a_choice() {
    world::run(LIMIT, |w| {
        let open = w.server_builder().arg("--no-authentication").start();
        let tunnel = Relay::to(open.address()).address().to_string();
        sh(w, &tunnel, "dfs mkdir /kept");
        open.stop();
        let refusals = format!(
            "fails '--secure.*--no-authentication' dfs-server --data data --listen {0}
             fails '--join.*--no-authentication' \\
                 dfs-server --data store --listen {0} --role store --name-server 192.0.2.1
             test ! -e data/security",
            free_address()
        );
        sh(w, &tunnel, &refusals);
        let by_variable = w.server_builder().at(open.address()).without_authentication().start();
        assert_eq!(sh(w, &tunnel, "dfs ls /"), "kept\n");
        by_variable.stop();
        for flag in ["--secure", "--no-authentication"] {
            let server = w.server_builder().at(open.address()).arg(flag).start();
            sh(w, &tunnel, "fails 'dfs login' dfs ls /");
            assert_eq!(sh(w, &server.source(), "dfs ls /"), "kept\n");
            server.stop();
        }
    });
}

#[test]
fn regression_client_refuses_another_user_at_the_address_of_its_server() {
    world::run(LIMIT, |w| {
        let server = server_with_diary(w);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let address = Address::Tcp(server.source());
        let connect = || runtime.block_on(Box::pin(probe(&address))).map_err(|it| it.to_string());
        connect().unwrap();
        sh(w, &server.source(), "install -d -o 1 home1; as 1 dfs ls /; dfs ls /");
        server.kill();
        for (id, flags) in [(2, ""), (3, "--no-authentication")] {
            let start = format!(
                "install -d -o {id} home{id}
                 setpriv --reuid {id} --regid {id} --clear-groups dfs-server {flags} \\
                     --data home{id}/data --listen $DFS_SERVER >out 2>&1 & echo $!"
            );
            let pid = sh(w, &server.source(), &start).trim().parse().unwrap();
            let other = Process::running(pid).unwrap();
            w.left().process(other);
            let new_commands = format!(
                "DFS_SERVER_WAIT=60 as {id} dfs ls /
                 fails 'user {id} listens' dfs put diary /
                 fails 'user {id} listens' as 1 dfs put diary /
                 mkdir -p m; fails 'user {id} listens' dfs-fuse $DFS_SERVER m -o cache=$PWD/cache"
            );
            sh(w, &server.source(), &new_commands);
            assert!(connect().unwrap_err().contains("user 0 no longer listens"), "{flags}");
            other.kill();
        }
        server.start();
        connect().unwrap();
    });
}

#[test]
fn regression_first_command_refuses_another_user_beside_the_address_of_the_server() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let beside = format!("127.0.0.2:{}", server.address().port());
        let start = "install -d -o 2 home2
            setpriv --reuid 2 --regid 2 --clear-groups dfs-server --no-authentication \\
                --data home2/data --listen $DFS_SERVER >log 2>&1 & echo $!";
        w.left().process(Process::running(sh(w, &beside, start).trim().parse().unwrap()).unwrap());
        sh(w, &beside, "DFS_SERVER_WAIT=60 as 2 dfs ls /; fails 'user 2 listens' as 1 dfs ls /");
    });
}

#[test]
fn own_mount_changes_a_file_that_its_user_may_only_write() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("fusermount3");
        let server = w.server();
        let _owner = w.mount(&server, "owner");
        for mode in ["close", "strict"] {
            let builder = w.mount_builder(&server, mode).option(format!("mode={mode}"));
            let _mount = builder.by_user().without_login().start();
            let script = format!(
                "for size in 100 3000000; do
                    name={mode}$size; yes secret | head -c $size | tee expected >mnt-owner/$name
                    chmod 622 expected mnt-owner/$name
                    for f in expected mnt-{mode}/$name; do
                        as 65534 sh -ec \"echo end >>$f; truncate -s -1 $f
                            printf mid | dd of=$f bs=1 seek=50 conv=notrunc,fsync\"
                    done
                    fails denied as 65534 cat mnt-{mode}/$name
                    cmp expected mnt-owner/$name
                done"
            );
            sh(w, &server.source(), &script);
        }
    });
}

#[test]
fn regression_record_of_a_port_serves_user_namespaces_and_stays_out_of_foreign_homes() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let script = "install -d -o 1 home1; install -d -o 2 home2
            as 1 dfs ls /; as 1 unshare --map-root-user dfs ls /; as 1 dfs ls /
            HOME=$PWD/home2 dfs ls /
            find home1 -type f | wc -l; ls -A home2";
        assert_eq!(sh(w, &server.source(), script), "2\n");
    });
}
