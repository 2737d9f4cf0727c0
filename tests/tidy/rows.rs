//! Checks that each row ID of the protocol's tables (PROTOCOL 9.1 to 9.4) appears at the branch
//! that implements it and in a test name, and that no unknown ID appears. A page under
//! `docs/internals/design/` must explain each row that is not implemented.

use crate::assert_none;
use crate::source::{self, File, code, files, without_tests, words};
use std::collections::BTreeSet;

/// A protocol table: its row prefix, its row count and the directory of its state machine.
struct Table {
    letter: char,
    rows: u32,
    work_dir: &'static str,
    /// Rows that are not implemented, each with the page that explains why.
    dropped: &'static [(u32, &'static str)],
}

const TABLES: &[Table] = &[
    Table { letter: 'S', rows: 15, work_dir: "crates/core/src/session/", dropped: &[] },
    Table { letter: 'K', rows: 18, work_dir: "crates/core/src/grant/", dropped: &[] },
    Table {
        letter: 'H',
        rows: 12,
        work_dir: "crates/core/src/callback/",
        dropped: &[(6, "docs/internals/design/kernel.md")],
    },
    // Numbered in the module, in the order of table 9.4.
    Table { letter: 'I', rows: 12, work_dir: "crates/core/src/inode_state/", dropped: &[] },
];

#[test]
fn rows_have_a_branch_and_a_test() {
    let all = files(".rs");
    let tests = source::test_files(&all);
    let mut findings = Vec::new();
    for table in TABLES {
        let machine = || all.iter().filter(|f| f.path.starts_with(table.work_dir));
        let is_test = |file: &&File| tests.contains(&file.path.as_str());
        let branches: BTreeSet<u32> = machine()
            .filter(|file| !is_test(file))
            .flat_map(|file| table.mentions(&module_doc_removed(&without_tests(&file.text))))
            .collect();
        let tested: BTreeSet<u32> = machine()
            .flat_map(|file| test_names(&file.text))
            .flat_map(|name| table.named(&name))
            .collect();
        findings.extend(table.compare("branch", &branches));
        findings.extend(table.compare("test's name", &tested));
    }
    assert_none("every row has a branch and a test", findings);
}

#[test]
fn rows_left_out_have_a_record() {
    let records = files(".md");
    let mut findings = Vec::new();
    for table in TABLES {
        for (row, path) in table.dropped {
            let id = format!("{}{row}", table.letter);
            let record = records.iter().find(|file| file.path == *path);
            if !record.is_some_and(|file| words(&file.text).any(|word| word.1 == id)) {
                findings.push(format!("{id}: not explained in {path}"));
            }
        }
    }
    assert_none("every row left out is explained", findings);
}

impl Table {
    /// Rows that a text names.
    fn mentions(&self, text: &str) -> Vec<u32> {
        words(text).filter_map(|(_, word)| self.row(word)).collect()
    }

    /// Returns the rows that appear as `_`-separated parts of a function name.
    fn named(&self, name: &str) -> Vec<u32> {
        name.split('_').filter_map(|part| self.row(&part.to_uppercase())).collect()
    }

    fn row(&self, word: &str) -> Option<u32> {
        let digits = word.strip_prefix(self.letter)?;
        digits.chars().all(|c| c.is_ascii_digit()).then(|| digits.parse().ok())?
    }

    /// Reports the rows that are missing from `found`, and those that should not be in it.
    fn compare(&self, place: &str, found: &BTreeSet<u32>) -> Vec<String> {
        let dropped = |row: &u32| self.dropped.iter().any(|(left_out, _)| left_out == row);
        let expected: BTreeSet<u32> = (1..=self.rows).filter(|row| !dropped(row)).collect();
        let missing = expected.difference(found).map(|row| (row, "in no"));
        let unknown = found.difference(&expected).map(|row| (row, "not in the table, but in a"));
        let say = |(row, what): (&u32, &str)| {
            format!("{}{row}: {what} {place} in {}", self.letter, self.work_dir)
        };
        missing.chain(unknown).map(say).collect()
    }
}

#[test]
fn rows_missing_and_unknown_are_found() {
    let table = Table { letter: 'K', rows: 3, work_dir: "x/", dropped: &[(2, "why")] };
    assert_eq!(table.mentions("// K1, K12: aK3 K3x K"), [1, 12]);
    assert_eq!(table.named("k1_and_k3_or_k"), [1, 3]);
    assert_eq!(table.compare("place", &[1, 3].into()), [""; 0]);
    let (missing, unknown) =
        ("K3: in no place in x/", "K2: not in the table, but in a place in x/");
    assert_eq!(table.compare("place", &[1, 2].into()), [missing, unknown]);
    let names = test_names("fn a() {}\n#[test]\nfn b() {}\n/// x\n#[test]\n    fn c(\n");
    assert_eq!(names, ["b", "c"]);
}

/// Removes module documentation, in which a mention does not count as a branch.
fn module_doc_removed(text: &str) -> String {
    text.lines().filter(|l| !l.trim_start().starts_with("//!")).collect::<Vec<_>>().join("\n")
}

/// The names of the functions marked as tests.
fn test_names(text: &str) -> Vec<String> {
    let code = code(text);
    let marked = code.split("#[test]").skip(1);
    marked.filter_map(|rest| function_names(rest).into_iter().next()).collect()
}

/// The names of all functions of a file.
pub fn function_names(text: &str) -> Vec<String> {
    let code = code(text);
    let all: Vec<&str> = words(&code).map(|w| w.1).collect();
    all.windows(2).filter(|pair| pair[0] == "fn").map(|pair| pair[1].to_owned()).collect()
}
