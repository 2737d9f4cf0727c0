//! Documents that stay true: links lead somewhere, files that are named exist, each promise names a
//! test that exists, and what comments cite of the protocol stands there.

use crate::assert_none;
use crate::rows::function_names;
use crate::source::{File, files, line_of, read, root};

const SEMANTICS: &str = "docs/reference/semantics.md";
const PROTOCOL: &str = "docs/internals/protocol.md";
/// Has a paragraph for each promise of the semantics page.
const TEST_INDEX: &str = "docs/internals/test-index.md";

#[test]
fn docs_links_lead_somewhere() {
    let mut findings = Vec::new();
    for file in files(".md") {
        let directory = file.path.rsplit_once('/').map_or("", |p| p.0);
        for (at, _) in file.text.match_indices("](") {
            let target = file.text[at + 2..].split([')', ' ', '\n']).next().unwrap_or_default();
            let path = target.split('#').next().unwrap_or_default();
            let outside = target.contains("://") || target.starts_with("mailto:");
            if !outside && !path.is_empty() && !root().join(directory).join(path).exists() {
                findings.push(format!("{}:{}: {target}", file.path, line_of(&file.text, at)));
            }
        }
    }
    assert_none("relative links lead to something", findings);
}

/// Paths in backticks count from the root, from the document's folder, or from a crate's `src`.
#[test]
fn docs_name_files_that_exist() {
    const ENDINGS: [&str; 6] = [".rs", ".proto", ".toml", ".md", ".sh", "/"];
    let bases = [
        "",
        "crates/core/src",
        "dfs-server/src",
        "crates/nameserver/src",
        "crates/nameserver/src/nameserver",
        "crates/client/src",
        "dfs-fuse/src",
        "proto",
    ];
    let mut findings = Vec::new();
    for file in files(".md").into_iter().filter(|f| f.path != "CHANGELOG.md") {
        let directory = file.path.rsplit_once('/').map_or("", |p| p.0);
        for (line, text) in file.text.lines().enumerate() {
            for name in text.split('`').skip(1).step_by(2) {
                let is_path = name.contains('/')
                    && !name.starts_with('/')
                    && ENDINGS.iter().any(|ending| name.ends_with(ending))
                    && !name.contains(['*', '<', '{', ' ', ':', '$']);
                let exists = |base: &str| root().join(base).join(name).exists();
                if is_path && !bases.into_iter().any(exists) && !exists(directory) && !is_data(name)
                {
                    findings.push(format!("{}:{}: {name}", file.path, line + 1));
                }
            }
        }
    }
    assert_none("files that documents name exist", findings);
}

/// Folders and files that programs make, not ones of this repository.
fn is_data(name: &str) -> bool {
    ["data/", "objects/", "recovered/", "unsaved/", "log/", "target/", "DIR/", "tmp/", "cache-"]
        .iter()
        .any(|start| name.starts_with(start))
}

#[test]
fn docs_promises_name_their_tests() {
    let (body, index) = (read(SEMANTICS), read(TEST_INDEX));
    let names: Vec<String> = files(".rs").iter().flat_map(|f| function_names(&f.text)).collect();
    let mut findings = Vec::new();
    let promises = numbered(&body, "**P", '.');
    let entries = numbered(&index, "P", ':');
    assert!(promises.len() >= 20, "{SEMANTICS} holds {} promises", promises.len());
    for (at, (number, _)) in promises.iter().enumerate() {
        if *number != at + 1 {
            findings.push(format!("P{number}: should be P{}", at + 1));
        }
        if !entries.iter().any(|entry| entry.0 == *number) {
            findings.push(format!("P{number}: is not in the test index"));
        }
    }
    for (number, entry) in &entries {
        if !promises.iter().any(|promise| promise.0 == *number) {
            findings.push(format!("P{number}: is in the test index, but is not a promise"));
        }
        let tests: Vec<&str> = entry.split('`').skip(1).step_by(2).collect();
        if tests.is_empty() {
            findings.push(format!("P{number}: names no test"));
        }
        for test in tests.into_iter().filter(|test| !names.iter().any(|n| n == test)) {
            findings.push(format!("P{number}: there is no test {test}"));
        }
    }
    assert_none("every promise has a test", findings);
}

/// Number and remaining text of each paragraph that begins with `prefix`, a number and `end`.
fn numbered(text: &str, prefix: &str, end: char) -> Vec<(usize, String)> {
    let paragraphs = text.split("\n\n").map(|p| p.replace('\n', " "));
    let found = paragraphs.filter_map(|p| {
        let (number, rest) = p.trim_start().strip_prefix(prefix)?.split_once(end)?;
        Some((number.parse().ok()?, rest.to_owned()))
    });
    found.collect()
}

#[test]
fn docs_protocol_has_what_is_cited() {
    let protocol = read(PROTOCOL);
    let known: Vec<&str> = protocol.lines().filter_map(rule_of).collect();
    let mut findings = Vec::new();
    for file in [".rs", ".proto", ".md"].into_iter().flat_map(files).chain(scripts()) {
        for (at, word) in file.text.match_indices("PROTOCOL") {
            for rule in cited(&file.text[at + word.len()..]) {
                if !known.contains(&rule) {
                    findings.push(format!("{}:{}: {rule}", file.path, line_of(&file.text, at)));
                }
            }
        }
    }
    assert_none("sections and rules that are cited stand in the protocol", findings);
}

/// What a heading or the row of a table is about: `3.2`, `G1`, and `A` of `Appendix A`.
fn rule_of(line: &str) -> Option<&str> {
    let heading = line.strip_prefix('#').map(|rest| rest.trim_start_matches(['#', ' ']));
    let text = heading.or_else(|| line.strip_prefix("| "))?;
    let text = text.strip_prefix("Appendix ").unwrap_or(text);
    text.split(' ').next().map(|rule| rule.trim_end_matches('.'))
}

/// The sections and rules that a text names first of all, in a comment of any kind.
fn cited(text: &str) -> Vec<&str> {
    const BETWEEN: [&str; 10] =
        ["//!", "///", "//", "#", "and", "to", "table", "row", "rows", "appendix"];
    let mut rules = Vec::new();
    for word in text.split_whitespace().filter(|word| !BETWEEN.contains(word)) {
        let rule = word.trim_end_matches(|c: char| !c.is_alphanumeric());
        let number = rule.strip_prefix(|c: char| c.is_ascii_uppercase()).unwrap_or(rule);
        if rule.is_empty() || !number.chars().all(|c| c.is_ascii_digit() || c == '.') {
            break;
        }
        rules.push(rule);
        if !["", ","].contains(&&word[rule.len()..]) {
            break;
        }
    }
    rules
}

#[test]
fn docs_citations_are_found() {
    assert_eq!(cited(" 2.1, 9.1 to 9.4). 0: none"), ["2.1", "9.1", "9.4"]);
    assert_eq!(cited("\n    /// H8), as in 4"), ["H8"]);
    assert_eq!(cited(" appendix A; 5"), ["A"]);
    assert_eq!(cited("_MAX 6"), [""; 0]);
    let lines = ["## 2. Sessions", "### 2.1 Opening", "| K10 | x |", "## Appendix A. Codes"];
    assert_eq!(lines.map(rule_of), ["2", "2.1", "K10", "A"].map(Some));
    assert_eq!(rule_of("2.1 is no heading"), None);
}

/// The scripts that tests of the core run: their names have no ending.
fn scripts() -> Vec<File> {
    let mut found = Vec::new();
    for directory in ["callback", "grant", "lock", "open_mode", "session"] {
        let directory = format!("crates/core/testdata/{directory}");
        for entry in root().join(&directory).read_dir().unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let path = format!("{directory}/{name}");
            found.push(File { text: read(&path), path });
        }
    }
    found
}
