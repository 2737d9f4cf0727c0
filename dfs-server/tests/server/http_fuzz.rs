//! Extreme text in every parameter of the HTTP API. A panic in a handler would end the server.

use crate::harness::run_within;
use crate::harness::site::Site;
use dfs_core::access::Credentials;
use dfs_core::limits::GLOB_MAX;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
/// The requests for each operation.
const ROUNDS: usize = 40;
/// Parts of values, separated by spaces: limits of numbers, and the syntax of every parser.
const PIECES: &str = "0 1 -1 4294967296 9223372036854775807 18446744073709551615 1e999 true w r \
    d d/f / .. . - , \" \\ % ä 日 \u{202e} \t { } [ ] * ? W/ bytes= bytes=0- 1-0- .snapshots/@ \
    d/.snapshots/@ 999999999y ago 9999-12-31 0000-01-01 T23:59:60 +2359 99999999999 \
    Fri,_31_Dec_9999_23:59:59_GMT Thu,_01_Jan_1970_00:00:00_GMT";

fn text(random: &mut StdRng) -> String {
    let pieces: Vec<&str> = PIECES.split(' ').collect();
    let count = *[1, 1, 1, 2, 3, 4].choose(random).unwrap();
    let text: String = (0..count).map(|_| *pieces.choose(random).unwrap()).collect();
    text.replace('_', " ").repeat(if random.random_ratio(1, 12) { 100 } else { 1 })
}

fn encoded(text: &str) -> String {
    percent_encode(text.as_bytes(), NON_ALPHANUMERIC).to_string().replace("%2F", "/")
}

fn resolved<'a>(api: &'a Value, item: &'a Value) -> &'a Value {
    item["$ref"].as_str().map_or(item, |pointer| api.pointer(&pointer[1..]).unwrap())
}

/// A document with the fields of `schema`.
fn document(api: &Value, schema: &Value, random: &mut StdRng) -> Value {
    let schema = resolved(api, schema);
    if let Some(values) = schema["enum"].as_array() {
        return values.choose(random).unwrap().clone();
    }
    if let Some(fields) = schema["properties"].as_object() {
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        let mut object = json!({});
        for (name, field) in fields {
            if required.contains(&json!(name)) || random.random_ratio(1, 3) {
                object[name] = document(api, field, random);
            }
        }
        return object;
    }
    match schema["type"].as_str() {
        Some("array") => json!([document(api, &schema["items"], random)]),
        Some("boolean") => json!(random.random_ratio(1, 2)),
        Some("integer") => json!([0, 1, u32::MAX.into(), u64::MAX / 2, u64::MAX].choose(random)),
        _ => json!(text(random)),
    }
}

/// Returns a path with its query, and the header lines.
fn request(route: &str, parameters: &[&Value], id: &str, random: &mut StdRng) -> (String, String) {
    let (mut path, mut query, mut headers) = (route.to_owned(), Vec::new(), Vec::new());
    for parameter in parameters {
        let (name, value) = (parameter["name"].as_str().unwrap(), text(random));
        match parameter["in"].as_str().unwrap() {
            "path" => {
                let existing = if name == "path" { ["d", "d/f"] } else { [id, id] };
                let value = [existing[0], existing[1], &value][random.random_range(0..3)];
                path = path.replace(&format!("{{{name}}}"), &encoded(value));
            }
            _ if random.random_ratio(1, 2) => {}
            "query" => query.push(format!("{name}={}", encoded(&value))),
            _ => headers.push(format!("{name}: {value}")),
        }
    }
    (format!("{path}?{}", query.join("&")), headers.join("\n"))
}

#[test]
fn extreme_text_gets_a_reply_and_no_server_error() {
    let seed = std::env::var("DFS_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("DFS_SEED={seed} cargo test -p dfs-server --test server http_fuzz");
    run_within(LIMIT, async {
        let mut random = StdRng::seed_from_u64(seed);
        let site = Site::of(Credentials::root()).await;
        let api = site.ask("GET /v1/openapi.json").await.json();
        // A stream of changes does not end.
        let routes = api["paths"].as_object().unwrap().iter();
        for (route, item) in routes.filter(|(route, _)| !route.starts_with("/v1/changes")) {
            for method in ["get", "put", "post", "delete"] {
                let Some(operation) = item.get(method) else { continue };
                let lists = [item, operation].map(|it| it["parameters"].as_array());
                let parameters = lists.into_iter().flatten().flatten();
                let parameters = Vec::from_iter(parameters.map(|it| resolved(&api, it)));
                let schema = operation.pointer("/requestBody/content/application~1json/schema");
                for _ in 0..if parameters.is_empty() && schema.is_none() { 1 } else { ROUNDS } {
                    // A new file each time, so that no request waits for the lock of another.
                    site.ask("POST /v1/directories/d").await;
                    let name = format!("d/{}", random.random::<u64>());
                    site.put(&name, b"text").await;
                    site.put("d/f", b"text").await;
                    let id = site.ask(&format!("GET /v1/stat/{name}")).await.json()["inode"].take();
                    let (path, headers) = request(route, &parameters, &id.to_string(), &mut random);
                    let body = schema.map(|it| document(&api, it, &mut random).to_string());
                    let line = format!("{} {path}", method.to_uppercase());
                    let body = body.unwrap_or_default();
                    let answer = site.with(&line, &headers, body.as_bytes()).await;
                    let failed = [0, 500].contains(&answer.status);
                    let reply = String::from_utf8_lossy(&answer.body);
                    assert!(!failed, "{line}\n{headers}\n{body}\n{} {reply}", answer.status);
                }
            }
        }
    });
}

#[test]
fn regression_costly_pattern_is_matched_over_several_pages() {
    run_within(LIMIT, async {
        let site = Site::of(Credentials::root()).await;
        for number in 0..20 {
            site.put(&format!("{number:a<255}"), b"").await;
        }
        let depth = GLOB_MAX / 5 - 1;
        let glob = encoded(&("{*,x".repeat(depth) + "y" + &"}".repeat(depth)));
        let first = site.ask(&format!("GET /v1/list/?glob={glob}")).await.json();
        let after = first["after"].as_str().unwrap();
        let last = site.ask(&format!("GET /v1/list/?glob={glob}&after={after}")).await.json();
        assert_eq!([first, last].map(|page| page["entries"].as_array().unwrap().len()), [16, 4]);
    });
}
