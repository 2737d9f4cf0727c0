//! Checks in shell code must be able to fail. `set -e` ignores the status of a negated command.

use crate::assert_none;
use crate::source::{File, files, line_of, read, root};

/// The directories with scripts whose names have no ending.
const SCRIPTS: [&str; 3] = [".ci", "scripts", "tests/guest"];
/// What precedes a command, apart from blanks.
const STARTS: [&str; 9] = ["\n", ";", "&&", "||", "{", "(", " do", " then", " else"];

#[test]
fn shell_negations_are_effective() {
    let mut findings = Vec::new();
    let all = [".rs", ".py", ".sh"].into_iter().flat_map(files).chain(scripts());
    for file in all.filter(|file| file.path != "tests/tidy/shell.rs") {
        let lines = ignored_negations(&file.text);
        findings.extend(lines.iter().map(|line| format!("{}:{line}", file.path)));
    }
    assert_none("`set -e` ignores `! COMMAND`: write `if COMMAND; then exit 1; fi`", findings);
}

fn scripts() -> Vec<File> {
    let mut found = Vec::new();
    for directory in SCRIPTS {
        for entry in root().join(directory).read_dir().unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let path = format!("{directory}/{name}");
            if !name.contains('.') && root().join(&path).is_file() {
                found.push(File { text: read(&path), path });
            }
        }
    }
    found
}

/// Returns the lines with a negated command whose status nothing uses.
fn ignored_negations(source: &str) -> Vec<usize> {
    // Resolves continued lines and escaped newlines, and keeps the offsets.
    let text = source.replace("\\\n", "  ").replace("\\n", " ;");
    let is_ignored = |at: &usize| {
        let (before, rest) = (&text[..*at], &text[at + 2..]);
        let is_command = before.ends_with(['"', '\''])
            || STARTS.iter().any(|start| before.trim_end_matches(' ').ends_with(start));
        let (command, after) = rest.split_once([';', '\n']).unwrap_or((rest, ""));
        let next = after.split_whitespace().find(|word| *word != "fi").unwrap_or("}");
        // The last command of a string literal or a function determines its status.
        let is_last = command.matches('"').count() % 2 == 1 || next == "}" || next == ")";
        let is_condition = command.contains("||") || next == "then" || next == "do";
        is_command && !rest.starts_with('-') && !is_last && !is_condition
    };
    let offsets = text.match_indices("! ").map(|(at, _)| at);
    offsets.filter(is_ignored).map(|at| line_of(source, at)).collect()
}

#[test]
fn shell_negations_are_classified() {
    for ignored in ["a\n  ! b\nc", "a; ! b \"$c\"; d", "a && ! b; c", r#"sh("! a\nb");"#] {
        assert_eq!(ignored_negations(ignored).len(), 1, "{ignored}");
    }
    for used in [
        "a; ! b || exit; c",
        "if a && ! b; then c; fi",
        "not() { ! \"$@\"; }\na",
        "f() (\nif a; then\n! b\nfi\n)\nc",
        "test ! -e a; b",
        "sh(\"a; ! b\");\nc();",
    ] {
        assert!(ignored_negations(used).is_empty(), "{used}");
    }
}
