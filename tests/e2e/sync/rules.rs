//! Ignore rules, compared with `git check-ignore`.

use super::machine::{Machine, server};
use dfs_tests::world;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

const ROUNDS: usize = 150;
const NAMES: [&str; 12] =
    ["a", "b", "ab", "a.o", "b.log", ".x", "build", "a b", "a ", "#a", "!a", "\u{e9}.o"];
/// Braces are missing: they are alternatives for dfs, as documented, and literal for git.
const GLOBS: [&str; 20] = [
    "a", "b", "build", "*", "**", "*.o", "*.log", "a*", "*b", "?", "a?", "[ab]", "[a-b]*", "[!a]",
    ".*", "a b", "a\\ ", "\\#a", "\\!a", "\u{e9}.*",
];

fn pattern(random: &mut StdRng) -> String {
    let parts: Vec<&str> = (0..[1, 1, 1, 2, 2, 3][random.random_range(0..6)])
        .map(|_| *GLOBS.choose(random).unwrap())
        .collect();
    let prefix = ["", "", "", "", "!", "!", "/", "!/", "#"].choose(random).unwrap();
    let suffix = ["", "", "", "/", " ", "/ "].choose(random).unwrap();
    format!("{prefix}{}{suffix}", parts.join("/"))
}

/// The same rules for git, and for dfs with any line ending.
fn rules(random: &mut StdRng) -> (String, String) {
    let lines: Vec<String> = (0..random.random_range(1..6)).map(|_| pattern(random)).collect();
    let bom = ["", "\u{feff}"].choose(random).unwrap();
    let end = ["\n", "\r\n", "\r"].choose(random).unwrap();
    (lines.join("\n"), format!("{bom}{}", lines.join(end)))
}

#[test]
fn ignore_rules_match_git_check_ignore() {
    world::run(Duration::from_secs(400), |w| {
        dfs_fixtures::require_program("git");
        let (server, mut random) = (server(w), w.random(1));
        let a = Machine::new(w, "a", &server.source());
        let mut files = BTreeSet::new();
        for _ in 0..60 {
            let names = (0..random.random_range(1..5)).map(|_| *NAMES.choose(&mut random).unwrap());
            let path = names.collect::<Vec<_>>().join("/");
            // The name may be in use for the other kind of entry.
            let parent = fs::create_dir_all(a.at(&path).parent().unwrap());
            if parent.and_then(|()| fs::write(a.at(&path), "")).is_ok() {
                files.insert(path);
            }
        }
        let list: String = files.iter().map(|path| format!("./{path}\0")).collect();
        fs::write(a.home.join("list"), list).unwrap();
        a.sh("git init -q --bare git");
        for _ in 0..ROUNDS {
            let (for_git, for_dfs) = rules(&mut random);
            fs::write(a.home.join("git/info/exclude"), &for_git).unwrap();
            fs::write(a.at(".dfsignore"), &for_dfs).unwrap();
            let ignored = a
                .sh("cd dir; git --git-dir ../git --work-tree . check-ignore -z --stdin \
                                <../list || test $? = 1");
            let ignored: BTreeSet<_> =
                ignored.split('\0').filter_map(|p| p.strip_prefix("./")).collect();
            let plan = a.sh("$DFS sync dir --remote /tree --dry-run");
            let uploaded: BTreeSet<_> =
                plan.lines().filter_map(|line| line.strip_suffix(": would be uploaded")).collect();
            let differ =
                |path: &&String| ignored.contains(&path[..]) == uploaded.contains(&path[..]);
            let different: Vec<_> = files.iter().filter(differ).collect();
            assert!(different.is_empty(), "{for_dfs:?}: {different:?}; git ignores {ignored:?}");
        }
    });
}
