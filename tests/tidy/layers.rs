//! The layers of the server, as the table in its `lib.rs` orders them.

use crate::assert_none;
use crate::source::{code, files, line_of, read, test_files, without_tests};

const SOURCES: [&str; 2] = ["crates/nameserver/src/", "dfs-server/src/"];
/// Modules that every layer may import.
const EVERYWHERE: [&str; 5] = ["clock", "outcomes", "request_memory", "tasks", "timers"];
/// Parts that must not import each other, although the order would allow it.
const APART: &[(&str, &str)] = &[
    ("api/grpc", "api::http"),
    ("api/http", "api::grpc"),
    ("auth", "nameserver"),
    ("auth", "paths"),
    ("storeserver", "nameserver"),
    ("storeserver", "paths"),
];

#[test]
fn layers_of_the_server_import_only_lower_ones() {
    let table = read("dfs-server/src/lib.rs");
    let rows = table.lines().filter_map(|line| line.strip_prefix("//! | [`")?.split('`').next());
    let layers: Vec<&str> = EVERYWHERE.into_iter().chain(rows).collect();
    let all = files(".rs");
    let (tests, mut findings) = (test_files(&all), Vec::new());
    for file in all.iter().filter(|file| !tests.contains(&file.path.as_str())) {
        let Some(path) = SOURCES.iter().find_map(|it| file.path.strip_prefix(it)) else { continue };
        let module = path.split(['/', '.']).next().unwrap_or_default();
        if ["compat", "lib", "macros", "main"].contains(&module) {
            continue;
        }
        let rank = layers.iter().position(|layer| *layer == module);
        let lower = &layers[..=rank.unwrap_or_else(|| panic!("{module} is not in the table"))];
        let code = code(&without_tests(&file.text));
        for (at, _) in code.match_indices("crate::") {
            let target = &code[at + "crate::".len()..];
            let name = target.split(|c: char| !c.is_alphanumeric() && c != '_').next();
            let is_apart =
                |(from, to): &(&str, &str)| path.starts_with(from) && target.starts_with(to);
            if !name.is_some_and(|name| lower.contains(&name)) || APART.iter().any(is_apart) {
                findings.push(format!("{}:{}", file.path, line_of(&code, at)));
            }
        }
    }
    assert_none("a layer of the server imports only lower layers", findings);
}

#[test]
fn layers_of_storage_keep_objects_apart_from_metadata() {
    let mut findings = Vec::new();
    for file in files(".rs").iter().filter(|f| f.path.starts_with("crates/storage/src/objects/")) {
        let code = code(&file.text);
        for (at, _) in code.match_indices("crate::metadata") {
            findings.push(format!("{}:{}", file.path, line_of(&code, at)));
        }
    }
    assert_none("the object store does not import the metadata store", findings);
}
