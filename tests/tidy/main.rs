//! Automated style checks for the files in this repository.
//!
//! The checks only read files. They report each violation with its file and line. Exceptions to
//! a rule are listed next to it, with their reasons.

mod docs;
mod graph;
mod layers;
mod modules;
mod owners;
mod rows;
mod shell;
mod sizes;
mod source;
mod types;
mod wire;
mod words;

/// Fails with all findings, one per line.
fn assert_none(rule: &str, findings: Vec<String>) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}
