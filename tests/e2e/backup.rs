//! Backup and restore while clients are mounted.

use dfs_tests::server::Server;
use dfs_tests::{programs, shell, wait, world};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);

fn dfs(server: &Server, verb: &str, paths: &[&Path]) {
    let mut command = Command::new(programs::ours("dfs"));
    command.arg(verb).args(paths).env("DFS_SERVER", server.address().to_string());
    let output = shell::output_within(LIMIT, command);
    assert!(output.status.success(), "{}", shell::describe(&output));
}

/// A client defers creates in delegated directories, but a backup that starts after `close`
/// returned must include them. A mount that predates a restore shows the restored tree.
#[test]
fn backup_includes_closed_files_and_mounts_see_the_restore() {
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        let make = |text: &str| {
            let script = format!(
                "for d in $(seq 12); do mkdir -p $d/in; for f in $(seq 9); do \
                 echo {text} $d $f > $d/in/$f; done; mv $d/in/1 $d/one; rm $d/in/2; done; \
                 head -c 300000 /dev/zero | tr '\\0' {text} > large"
            );
            move |dir: &Path| shell::script(LIMIT, dir, &script)
        };
        let want = w.subdirectory("want");
        make("x")(&want);
        make("x")(a.path());
        let (backup, data) = (w.dir().join("backup"), server.data().to_path_buf());
        // No other client has looked this file up yet.
        File::create(want.join("3/open")).unwrap();
        let open = File::create(a.at("3/open")).unwrap();
        dfs(&server, "backup", &[&backup]);
        drop(open);
        make("y")(b.path());
        let seen = std::fs::read_to_string(a.at("3/in/5")).unwrap();
        assert_eq!(seen, "y 3 5\n");
        server.kill();
        std::fs::remove_dir_all(&data).unwrap();
        dfs(&server, "restore", &[&backup, &data]);
        server.start();
        for mount in [&a, &b] {
            wait::until_true(LIMIT, "the restored tree", || {
                let compare = format!("diff -r '{}' .", want.display());
                shell::try_script(LIMIT, mount.path(), &compare).status.success()
            });
        }
        std::fs::write(a.at("3/in/5"), "again").unwrap();
        assert_eq!(std::fs::read_to_string(b.at("3/in/5")).unwrap(), "again");
        w.say("12 directories are restored under two mounts");
    });
}

#[test]
fn backup_path_restores_special_files() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().start();
        let mount = w.mount(&server, "a");
        shell::script(LIMIT, mount.path(), "mkdir dir; mkfifo -m 640 dir/fifo");
        let (backup, copy) = (w.dir().join("backup"), w.dir().join("copy"));
        dfs(&server, "backup", &[&backup]);
        dfs(&server, "restore", &[&backup, &copy, Path::new("--path=/dir")]);
        assert_eq!(std::fs::metadata(copy.join("fifo")).unwrap().mode(), 0o010_640);
    });
}
