//! Keeps each type small enough to be read in a few files.

use crate::assert_none;
use crate::source::{code, files, test_files, without_tests};
use std::collections::{BTreeMap, BTreeSet};

const FILES_MAX: usize = 5;
/// Types that only pass each call on to a component, by the directory that defines them.
const FACADES: &[(&str, &str)] = &[
    ("crates/client/src/content", "Content"),
    ("crates/client/src/vfs", "Vfs"),
    ("dfs-server/src/api/grpc", "Services"),
    ("crates/nameserver/src/nameserver", "NameServer"),
    ("crates/nameserver/src/paths", "Paths"),
];

#[test]
fn types_have_methods_in_few_files() {
    let all = files(".rs");
    let tests = test_files(&all);
    let is_checked = |path: &str| {
        let is_compat = path.contains("/compat/") || path.ends_with("/compat.rs");
        path.contains("/src/") && !is_compat && !tests.contains(&path)
    };
    let sources = all.iter().filter(|file| is_checked(&file.path));
    let sources = sources.map(|file| (file.path.as_str(), code(&without_tests(&file.text))));
    let sources = Vec::from_iter(sources);
    let mut homes = BTreeMap::<&str, Vec<&str>>::new();
    for (path, code) in &sources {
        code.lines().filter_map(defined).for_each(|name| homes.entry(name).or_default().push(path));
    }
    let mut spread = BTreeMap::<(&str, &str), BTreeSet<&str>>::new();
    for (path, code) in &sources {
        for name in code.lines().filter_map(extended) {
            // Of several types with one name, the nearest is meant.
            let shared = |home: &&&str| {
                let parts = home.split('/').zip(path.split('/'));
                parts.take_while(|(a, b)| a == b).count()
            };
            if let Some(home) = homes.get(name).and_then(|all| all.iter().max_by_key(shared)) {
                spread.entry((home, name)).or_default().insert(path);
            }
        }
    }
    let findings = spread.iter().filter_map(|((home, name), files)| {
        let is_facade = FACADES.iter().any(|it| home.starts_with(it.0) && it.1 == *name);
        (files.len() > FILES_MAX && !is_facade).then(|| format!("{name} of {home}: {files:?}"))
    });
    assert_none("a type has methods in at most five files", findings.collect());
}

#[test]
fn types_are_found_in_definitions_and_inherent_implementations() {
    assert_eq!(defined("pub(crate) struct Cache<'a> {"), Some("Cache"));
    assert_eq!(extended("impl<S: Store<u8>> Cache<S> {"), Some("Cache"));
    assert_eq!(extended("impl super::Cache {"), Some("Cache"));
    assert_eq!(extended("impl Drop for Cache {"), None);
}

/// The struct or enum that a line defines.
fn defined(line: &str) -> Option<&str> {
    let (before, name) = line.split_once("struct ").or_else(|| line.split_once("enum "))?;
    (before.is_empty() || before.starts_with("pub")).then(|| identifier(name))
}

/// The type to which a line begins to add methods.
fn extended(line: &str) -> Option<&str> {
    let header = line.strip_prefix("impl").filter(|_| !line.contains(" for "))?;
    let path =
        header.split_once("> ").filter(|_| header.starts_with('<')).map_or(header, |it| it.1);
    path.trim_start().split(['<', ' ']).next()?.rsplit("::").next()
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default()
}
