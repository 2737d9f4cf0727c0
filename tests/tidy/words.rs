//! Words that must not appear: marks of unfinished work, and terms for which we have another.

use crate::assert_none;
use crate::source::{self, code, files, line_of, words};

/// Marks of unfinished work, anywhere. Put together so that this file does not contain them.
const MARKS: &[&str] = &[
    concat!("to", "do!("),
    concat!("unimple", "mented!("),
    concat!("db", "g!("),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("#[ig", "nore]"),
    concat!("HA", "CK"),
];

/// Words of a private vocabulary that this project once had. A client or a process is "it".
const DIALECT: &[&str] = &["he", "him", "himself", "his", "whom", "anew", "somebody"];
/// A public JSON key of `dfs why`.
const ALLOWED: [&str; 2] = ["\"whom\"", "`whom`"];
/// The kinds of files that have text.
const TEXTS: &[&str] = &[".rs", ".proto", ".md", ".py", ".h", ".toml", ".json", ".service"];

#[test]
fn words_of_unfinished_work_are_absent() {
    let mut findings = Vec::new();
    for file in files(".rs").into_iter().chain(files(".proto")).chain(files(".sh")) {
        for mark in MARKS {
            if let Some(at) = file.text.find(mark) {
                findings.push(format!("{}:{}: {mark}", file.path, line_of(&file.text, at)));
            }
        }
    }
    assert_none("no mark of unfinished work", findings);
}

#[test]
fn words_are_standard_english() {
    let mut findings = Vec::new();
    for file in TEXTS.iter().flat_map(|ending| files(ending)) {
        if file.path == "tests/tidy/words.rs" {
            continue;
        }
        let text = ALLOWED.iter().fold(file.text, |text, allowed| text.replace(allowed, ""));
        for (at, word) in words(&text) {
            if parts(word).iter().any(|part| DIALECT.contains(&part.as_str())) {
                findings.push(format!("{}:{}: {word}", file.path, line_of(&text, at)));
            }
        }
    }
    assert_none("names and text use standard technical English", findings);
}

/// The words of an identifier in either case style, in lower case.
fn parts(identifier: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut before = '_';
    for c in identifier.chars() {
        if c == '_' || c.is_uppercase() && before.is_lowercase() {
            parts.push(String::new());
        }
        if c != '_' {
            parts.last_mut().expect("never empty").extend(c.to_lowercase());
        }
        before = c;
    }
    parts
}

#[test]
fn words_of_identifiers_are_split() {
    assert_eq!(parts("masterKey"), ["master", "key"]);
    assert_eq!(parts("OLD_MASTER"), ["old", "master"]);
    assert_eq!(parts("mastery"), ["mastery"]);
}

/// Tests wait for a condition; where one has to let time pass, it says why.
#[test]
fn words_of_sleeping_tests_are_explained() {
    let all = files(".rs");
    let tests = source::test_files(&all);
    let mut findings = Vec::new();
    for file in all.iter().filter(|f| tests.contains(&f.path.as_str())) {
        let lines: Vec<&str> = file.text.lines().collect();
        for (at, line) in code(&file.text).lines().enumerate() {
            let sleeps = line.contains("sleep(") && !line.contains("fn ");
            let near = &lines[at.saturating_sub(2)..=at];
            if sleeps && !near.iter().any(|l| l.contains("//")) {
                findings.push(format!("{}:{}: {}", file.path, at + 1, line.trim()));
            }
        }
    }
    assert_none("a sleep in a test says why it is needed", findings);
}
