//! The reference pages that are generated from the programs' help. `DFS_WRITE_HELP=1` updates them.

use crate::world::{dfs, run, server};
use std::path::Path;
use std::process::Command;

/// The commands that a help text lists before its options.
pub fn commands(help: &str) -> Vec<&str> {
    let lines = help.lines().take_while(|line| *line != "Options:");
    let entries = lines.filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
    entries.map(|(name, _)| name).filter(|name| !name.is_empty()).collect()
}

fn check_page(file: &str, title: &str, name: &str, program: fn() -> Command) {
    let help = run(program().arg("--help")).stdout;
    let mut page = format!("# {title}\n\nThis page is generated from `{name} --help`.\n");
    page += &format!("\n```\n{help}```\n");
    assert!(commands(&help).len() > 5, "{help}");
    for command in commands(&help) {
        let help = run(program().args([command, "--help"])).stdout;
        page += &format!("\n## {name} {command}\n\n```\n{help}```\n");
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(file);
    if std::env::var_os("DFS_WRITE_HELP").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let known = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(page == known, "{file} is outdated: run this test with DFS_WRITE_HELP=1\n{page}");
}

#[test]
fn page_of_the_command_is_current() {
    check_page("commands.md", "Options of the `dfs` command", "dfs", dfs);
}

#[test]
fn page_of_the_server_is_current() {
    check_page("server-options.md", "Server options", "dfs-server", server);
}
