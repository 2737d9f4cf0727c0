//! Checks that there are no import cycles between sibling modules.

use crate::assert_none;
use crate::source::{code, files, test_files, without_tests};
use std::collections::{BTreeMap, BTreeSet};

/// A module's path, as directory and file names from the root of its crate.
type Place<'a> = Vec<&'a str>;
/// Maps each (importer, imported) pair of siblings to one file that contains the import.
type Imports<'a> = BTreeMap<(&'a str, &'a str), &'a str>;

#[test]
fn modules_import_one_way() {
    let all = files(".rs");
    let tests = test_files(&all);
    let sources: Vec<(&str, String)> = all
        .iter()
        .filter(|file| !tests.contains(&file.path.as_str()))
        .map(|file| (file.path.as_str(), code(&without_tests(&file.text))))
        .collect();
    let crates: BTreeSet<&str> =
        sources.iter().filter_map(|(path, _)| Some(path.split_once("/src/")?.0)).collect();
    let mut findings = Vec::new();
    for one in crates {
        let modules: BTreeMap<Place<'_>, (&str, &str)> = sources
            .iter()
            .filter_map(|(path, text)| {
                let inside = path.strip_prefix(one)?.strip_prefix("/src/")?;
                Some((place(inside), (*path, text.as_str())))
            })
            .collect();
        for ((above, from), to) in circles(&modules) {
            findings.push(format!("{one}/src {}: {from} -> {to}", above.join("::")));
        }
    }
    assert_none("sibling modules must not form an import cycle", findings);
}

fn place(path: &str) -> Place<'_> {
    let path = path.trim_end_matches(".rs").trim_end_matches("/mod");
    if ["lib", "main"].contains(&path) { Vec::new() } else { path.split('/').collect() }
}

/// Returns the imports that form cycles: the parent module, the importer and file, and the target.
fn circles<'a>(
    modules: &BTreeMap<Place<'a>, (&'a str, &'a str)>,
) -> Vec<((Place<'a>, String), &'a str)> {
    let mut beside: BTreeMap<Place<'a>, Imports<'a>> = BTreeMap::new();
    for (own, (path, text)) in modules {
        for mut other in mentions(own, text) {
            while !modules.contains_key(&other) && other.pop().is_some() {}
            let same = own.iter().zip(&other).take_while(|(a, b)| a == b).count();
            if let (Some(from), Some(to)) = (own.get(same), other.get(same)) {
                beside.entry(own[..same].to_vec()).or_default().insert((from, to), path);
            }
        }
    }
    let mut found = Vec::new();
    for (above, mut imports) in beside {
        // Repeatedly drop modules that import no sibling or are imported by none. Only cycles
        // remain.
        loop {
            let importing: BTreeSet<&str> = imports.keys().map(|(from, _)| *from).collect();
            let imported: BTreeSet<&str> = imports.keys().map(|(_, to)| *to).collect();
            let before = imports.len();
            imports.retain(|(from, to), _| importing.contains(to) && imported.contains(from));
            if imports.len() == before {
                break;
            }
        }
        let line = |((from, to), path)| ((above.clone(), format!("{from} ({path})")), to);
        found.extend(imports.into_iter().map(line));
    }
    found
}

/// Every path in the text that begins with `crate` or `super`, from the root of the crate.
fn mentions<'a>(own: &Place<'a>, text: &'a str) -> Vec<Place<'a>> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut found = Vec::new();
    for start in ["crate::", "super::"] {
        for (at, _) in text.match_indices(start) {
            if text[..at].ends_with(|c| is_word(c) || c == ':') {
                continue;
            }
            let mut base = if start == "crate::" { Vec::new() } else { own.clone() };
            let mut rest = &text[at..];
            while let Some(after) = rest.strip_prefix("super::") {
                base.pop();
                rest = after;
            }
            rest = rest.trim_start_matches("crate::");
            while let Some((word, after)) =
                rest.split_once("::").filter(|(w, _)| w.chars().all(is_word))
            {
                base.push(word);
                rest = after;
            }
            let list = rest.strip_prefix('{').and_then(|rest| Some(rest.split_once(';')?.0));
            let count = if list.is_some() { usize::MAX } else { 1 };
            let words = list.unwrap_or(rest).split(|c| !is_word(c)).take(count);
            found.extend(words.map(|word| [base.as_slice(), &[word]].concat()));
        }
    }
    found
}

#[test]
fn cycle_is_found_through_three_modules() {
    let text = |path| match path {
        "a.rs" => "use crate::b::{Thing, Other};",
        "b/mod.rs" => "use super::{c, d};",
        "c.rs" => "fn f() { crate::a::g() }",
        _ => "",
    };
    let paths = ["a.rs", "b/mod.rs", "c.rs", "d.rs"];
    let modules = paths.iter().map(|path| (place(path), (*path, text(*path)))).collect();
    let found: Vec<&str> = circles(&modules).into_iter().map(|(_, to)| to).collect();
    assert_eq!(found, ["b", "c", "a"]);
}
