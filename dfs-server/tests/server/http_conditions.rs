//! Conditional requests (RFC 9110, 13).

use crate::harness::program::{Program, at, root};
use crate::harness::run;
use crate::harness::site::Site;
use dfs_core::access::Credentials;
use dfs_proto::call::Reply;
use dfs_proto::v1::{ChangeReq, SetAttr, SetTime, Timestamp};

const BEFORE: &str = "Sun, 09 Sep 2001 01:46:39 GMT";
const MODIFIED: &str = "Sun, 09 Sep 2001 01:46:40 GMT";
const AFTER: &str = "Sun, 09 Sep 2001 01:46:41 GMT";

/// Stores `f` with this modification time, and returns its entity tag.
async fn put_at(site: &Site, seconds: i64) -> String {
    let tag = site.put("f", b"0123456789").await.header("etag").unwrap().to_owned();
    let time = Timestamp { seconds, nanos: 500 };
    let mtime = Some(SetTime { now: false, to: Some(time) });
    let set = Some(SetAttr { mtime, ..SetAttr::default() });
    let mut program = Program::new(&site.running).await;
    let changed = program.paths.change(ChangeReq { user: root(), place: at("f"), set }).await;
    changed.unwrap().into_inner().into_result().unwrap();
    tag
}

#[test]
fn every_method_evaluates_preconditions_in_the_order_of_the_rfc() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        // The status of a read; a change succeeds if that is 200, unless it says otherwise.
        for (headers, read, changes) in [
            ("If-Match: TAG", 200, true),
            ("If-Match: *", 200, true),
            ("If-Match: \"a b\", \"1-1\"\nIf-Match: TAG", 200, true),
            ("If-Match: W/TAG", 412, false),
            ("If-Match: \"1-1\"", 412, false),
            ("If-Match: not a tag", 412, false),
            ("If-None-Match: \"1-1\"", 200, true),
            ("If-None-Match: \"1-1\", W/TAG", 304, false),
            ("If-None-Match: *", 304, false),
            (&format!("If-Unmodified-Since: {MODIFIED}"), 200, true),
            (&format!("If-Unmodified-Since: {BEFORE}"), 412, false),
            ("If-Unmodified-Since: yesterday", 200, true),
            (&format!("If-Modified-Since: {BEFORE}"), 200, true),
            (&format!("If-Modified-Since: {MODIFIED}"), 304, true),
            (&format!("If-Match: TAG\nIf-Unmodified-Since: {BEFORE}"), 200, true),
            (&format!("If-None-Match: \"1-1\"\nIf-Modified-Since: {AFTER}"), 200, true),
            ("If-Match: \"1-1\"\nIf-None-Match: TAG", 412, false),
        ] {
            let change = if changes { 204 } else { 412 };
            for (method, status) in
                [("GET", read), ("HEAD", read), ("PUT", change), ("DELETE", change)]
            {
                let tag = put_at(&site, 1_000_000_000).await;
                let request = format!("{method} /v1/files/f");
                let answer = site.with(&request, &headers.replace("TAG", &tag), b"").await;
                assert_eq!(answer.status, status, "{method} with {headers}");
                let after = site.ask("HEAD /v1/files/f").await;
                assert_eq!(after.header("etag") == Some(&tag), status != 204, "{method} {headers}");
            }
        }
    });
}

#[test]
fn range_is_sent_only_of_the_version_that_if_range_names() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        let tag = put_at(&site, 1_000_000_000).await;
        let weak = format!("W/{tag}");
        for (validator, status) in [
            (&tag[..], 206),
            (MODIFIED, 206),
            (&weak, 200),
            (BEFORE, 200),
            (AFTER, 200),
            ("\"a b\"", 200),
        ] {
            let headers = format!("Range: bytes=4-\nIf-Range: {validator}");
            let answer = site.with("GET /v1/files/f", &headers, b"").await;
            assert_eq!(answer.status, status, "{validator}");
            assert_eq!(answer.header("last-modified"), Some(MODIFIED));
        }
        for seconds in [i64::MIN, -1, i64::MAX] {
            put_at(&site, seconds).await;
            assert!(site.ask("HEAD /v1/files/f").await.header("last-modified").is_some());
        }
    });
}

#[test]
fn preconditions_apply_to_missing_files_and_to_other_resources() {
    run(async {
        let site = Site::of(Credentials::root()).await;
        site.put("f", b"text").await;
        let rename = br#"{"from": "f", "to": "g"}"#;
        for (request, header, body, status) in [
            ("GET /v1/files/none", "If-Match: *", &b""[..], 404),
            ("DELETE /v1/files/none", "If-Match: *", b"", 404),
            ("PUT /v1/files/none", "If-Match: *", b"", 412),
            ("POST /v1/directories/d", "If-Match: *", b"", 412),
            ("POST /v1/directories/d", "If-None-Match: *", b"", 201),
            ("POST /v1/directories/d?parents=true", "If-None-Match: *", b"", 412),
            ("DELETE /v1/files/d?recursive=true", "If-Match: \"1-1\"", b"", 412),
            ("DELETE /v1/files/d?recursive=true", "If-Match: *", b"", 204),
            ("GET /v1/list/", "If-Match: \"1-1\"", b"", 412),
            ("GET /v1/list/none", "If-Match: \"1-1\"", b"", 404),
            ("GET /v1/list/", "If-None-Match: \"1-1\"", b"", 200),
            ("POST /v1/move", "If-Match: \"1-1\"", rename, 412),
            ("GET /v1/files/f?mode=w", "If-Match: \"1-1\"", b"", 412),
        ] {
            assert_eq!(site.with(request, header, body).await.status, status, "{request} {header}");
        }
        assert_eq!(site.ask("GET /v1/leases").await.json().as_array().unwrap().len(), 0);
    });
}
