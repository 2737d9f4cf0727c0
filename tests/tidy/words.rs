//! Finds marks of unfinished work, and sleeps in tests that state no reason.

use crate::assert_none;
use crate::source::{self, code, files, line_of};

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
