//! Rules in the syntax of gitignore(5).

use super::Glob;
use crate::Result;
use std::collections::BTreeMap;

/// The rules of one file. The last rule that matches decides.
#[derive(Debug, Default)]
pub struct IgnoreRules {
    rules: Vec<Rule>,
    /// The positions of the rules without a wildcard, by their text. Generated files have many.
    literal: BTreeMap<Vec<u8>, Vec<usize>>,
    /// The positions of the other rules.
    wild: Vec<usize>,
}

#[derive(Debug)]
struct Rule {
    glob: Glob,
    /// It starts with `!`.
    is_exception: bool,
    /// It ends with `/`.
    needs_directory: bool,
    /// It has another `/`, and so applies to the whole path instead of the last name.
    is_anchored: bool,
}

impl IgnoreRules {
    /// Adds a line that is not a comment. Fails with `Invalid` for a malformed pattern.
    pub fn add(&mut self, line: &str) -> Result<()> {
        let line = without_trailing_spaces(line);
        let pattern = line.strip_prefix('!').unwrap_or(line);
        let directory = pattern.strip_suffix('/');
        let (is_exception, needs_directory) = (line.starts_with('!'), directory.is_some());
        // The slash may be escaped.
        let pattern = directory.map_or(pattern, |it| &it[..it.len() - usize::from(escapes(it))]);
        if pattern.is_empty() {
            return Ok(());
        }
        let glob = Glob::new(pattern.strip_prefix('/').unwrap_or(pattern))?;
        match glob.literal() {
            Some(text) => self.literal.entry(text.into()).or_default().push(self.rules.len()),
            None => self.wild.push(self.rules.len()),
        }
        let is_anchored = pattern.contains('/');
        self.rules.push(Rule { glob, is_exception, needs_directory, is_anchored });
        Ok(())
    }

    /// Whether this relative path is ignored, regardless of its parent directories.
    pub fn ignores(&self, path: &[u8], is_dir: bool) -> bool {
        let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
        let applies = |at: &usize| {
            let Rule { glob, needs_directory, is_anchored, .. } = &self.rules[*at];
            (is_dir || !needs_directory) && glob.matches(if *is_anchored { path } else { name })
        };
        let lists = [self.literal.get(name), self.literal.get(path), Some(&self.wild)];
        let found = lists.into_iter().flatten().filter_map(|it| it.iter().copied().rfind(applies));
        !path.is_empty() && found.max().is_some_and(|at| !self.rules[at].is_exception)
    }
}

/// Keeps a space that is escaped.
fn without_trailing_spaces(line: &str) -> &str {
    let text = line.trim_end_matches(' ');
    if escapes(text) && text != line { &line[..=text.len()] } else { text }
}

/// Whether `text` ends with a backslash that escapes the next character.
fn escapes(text: &str) -> bool {
    (text.len() - text.trim_end_matches('\\').len()) % 2 == 1
}

#[test]
fn last_matching_rule_decides() {
    let mut rules = IgnoreRules::default();
    for line in ["*.o", "!keep.o", "/keep.o", "out/ ", "d/**", "M?rz", "a\\  ", "", "!", "/"] {
        rules.add(line).unwrap();
    }
    for path in ["a.o", "x/a.o", "keep.o", "d/x/y", "x/März", "a "] {
        assert!(rules.ignores(path.as_bytes(), false), "{path}");
    }
    for path in ["x/keep.o", "out", "d", "x/d/y", "a"] {
        assert!(!rules.ignores(path.as_bytes(), false), "{path}");
    }
    assert!(rules.ignores(b"x/out", true));
}
