//! Commands that `dfs` prints, pasted into a shell.

use crate::world::{World, run};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

const NAMES: [&[u8]; 6] =
    [b"Annual report", b"-rf", b"it's $(x) `y` \\ !", b"a\nb'\\\x1b1\n", b"caf\xe9", b"~*{a,b}"];

fn paste(world: &World, line: &str) {
    let mut shell = world.shell("dfs=$0 exec bash -c 'dfs() { $dfs \"$@\"; }; eval \"$0\"' \"$1\"");
    let output = run(shell.arg(line).env("DFS_SERVER", "unix:/nonexistent"));
    assert_eq!(output.code, 0, "{line}: {output:?}");
}

#[test]
fn regression_printed_commands_work_for_any_name_and_server() {
    let world = World::new();
    std::fs::write(world.base_dir.join("file"), "text").unwrap();
    let dfs = |verb: &str, path: &[u8]| -> Command {
        let server = world.base_dir.join("s");
        let mut command = world.dfs(&format!("--server unix:{} {verb} --", server.display()));
        command.arg(OsStr::from_bytes(path));
        command
    };
    for name in NAMES {
        let put = || run(&mut dfs("put file", &[name, b"/"].concat()));
        let hint = put().stderr;
        paste(
            &world,
            hint.split_once("hint: `").unwrap().1.strip_suffix("` creates it\n").unwrap(),
        );
        assert_eq!(run(dfs("snapshot create", name).arg("empty")).code, 0);
        assert_eq!(put().code, 0);
        let restored = run(dfs("snapshot restore", name).arg("empty")).stdout;
        paste(&world, restored.split_once("to undo this: ").unwrap().1);
        assert_eq!(run(&mut dfs("cat", &[name, b"/file"].concat())).stdout, "text");
    }
}
