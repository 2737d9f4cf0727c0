//! Reads the lists of `deny.toml`. `cargo deny` checks the licences.

use crate::source::read;

/// The strings of a list `key = [ ... ]` of a TOML file; of inline tables the value of `crate`.
pub fn strings_of(path: &str, key: &str) -> Vec<String> {
    let text = read(path);
    let start = text.find(&format!("\n{key} = [")).unwrap_or_else(|| panic!("{path}: no {key}"));
    let list = text[start..].split_once("\n]").expect("the list ends on a line of its own").0;
    let entries = list.lines().skip(2).map(|l| l.split('#').next().unwrap_or_default());
    entries.filter_map(|l| l.split('"').nth(1)).map(str::to_owned).collect()
}
