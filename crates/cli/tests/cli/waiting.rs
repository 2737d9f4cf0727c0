//! Commands while their server restarts or their connection breaks.

use crate::link::Link;
use crate::world::{World, dfs, end_of, run, serve};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::{Duration, Instant};

#[test]
fn commands_wait_for_a_server_that_restarts() {
    let mut world = World::new();
    world.ok("mkdir old synced");
    std::fs::write(world.base_dir.join("file"), "text").unwrap();
    std::fs::create_dir(world.base_dir.join("local")).unwrap();
    world.server.kill().unwrap();
    world.server.wait().unwrap();
    assert!(world.fails("mkdir never").contains("connection refused"));
    let commands = ["mv old new", "put file /", "sync --once local --remote /synced"].map(|line| {
        let mut command = world.dfs(line);
        command.env("DFS_SERVER_WAIT", "100").env("XDG_STATE_HOME", world.base_dir.join("state"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    });
    world.server = serve(&world.base_dir);
    for output in commands.map(end_of) {
        assert_eq!(output.code, 0, "{output:?}");
    }
    assert_eq!(world.ok("ls"), "file\nnew\nsynced\n");
    let output = run(world.dfs("ls").env("DFS_SERVER_WAIT", "soon"));
    assert!(output.code == 2 && output.stderr.contains("DFS_SERVER_WAIT"), "{output:?}");
}

#[test]
fn regression_port_that_accepts_and_closes_fails_like_a_wrong_address() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    let began = Instant::now();
    let output = run(dfs().args(["ls", "--server", &address]).env_remove("DFS_SERVER_WAIT"));
    assert!(output.code == 1 && began.elapsed() < Duration::from_secs(25), "{output:?}");
}

#[test]
fn refused_connection_suggests_a_standby() {
    let free = dfs_fixtures::free_address().to_string();
    let hint = |server: &str| run(dfs().args(["ls", "--server", server])).stderr;
    assert!(hint(&free).contains("a standby also refuses connections"));
    assert!(!hint(&format!("{free},{free}")).contains("standby"));
}

#[test]
fn copy_of_directories_and_links_continues_after_lost_replies() {
    let world = World::new();
    for number in 0..40 {
        let dir = world.base_dir.join(format!("tree/{number}"));
        std::fs::create_dir_all(&dir).unwrap();
        std::os::unix::fs::symlink("x".repeat(number + 1), dir.join("link")).unwrap();
    }
    let link = Link::to(&world);
    link.limit(3000, u64::MAX);
    world.ok(&format!("put tree /tree {}", link.option));
    assert_eq!(world.ok("find */link /tree").lines().count(), 40);
}
