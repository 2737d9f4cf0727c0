//! Every command has a valid manual page and working completions.

use crate::reference::commands;
use crate::world::{dfs, run};
use std::process::Command;

#[test]
#[ignore = "requires man"]
fn pages_are_valid_and_bash_completes_commands_and_options() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dfs().arg("manual").arg(dir.path()));
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
    let help = run(dfs().arg("--help")).stdout;
    let of_commands = commands(&help).into_iter().map(|command| format!("man1/dfs-{command}.1"));
    let others = ["man1/dfs.1", "man8/dfs-server.8", "man8/dfs-fuse.8", "man8/mount.dfs.8"];
    let pages: Vec<_> = of_commands.chain(others.map(str::to_owned)).collect();
    let mut man = Command::new(dfs_fixtures::require_program("man"));
    man.args(["--warnings", "-E", "UTF-8", "-l"])
        .args(&pages)
        .env("MANWIDTH", "80")
        .env("LC_ALL", "C.UTF-8");
    let shown = run(man.current_dir(dir.path().join("man")));
    assert_eq!((shown.code, shown.stderr.as_str()), (0, ""), "see with: man --warnings -l PAGE");
    let text = shown.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in [
        "dfs-who-has - List the clients",
        "--durability <MODE>",
        "mount -t dfs SOURCE",
        "soft[=TIME]",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }

    let script = r#"
        source bash-completion/completions/dfs
        complete() { COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _dfs "$1" "${!#}"; echo "${COMPREPLY[@]}"; }
        complete dfs who
        complete dfs watch --js
    "#;
    let output = run(Command::new("bash").args(["-c", script]).current_dir(dir.path()));
    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("who-has\n--json\n", ""));
}
