//! Formats the status of a mount for `dfs status`.

use dfs_paths::failure::{Failure, Result};
use dfs_paths::mounts::Mount;
use dfs_paths::output::Output;
use dfs_paths::{row, text};
use dfs_proto::v1::{MountStatusRep, UnsavedFile};
use serde_json::{Value, json};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// Maximum number of unsaved files in the table. JSON output lists all.
const NAMED_MAX: usize = 20;

/// Formats the status as JSON.
pub fn json((mount, answer): &(Mount, Result<MountStatusRep>)) -> Value {
    let mut about = json!({
        "mountpoint": mount.at.to_string_lossy(),
        "server": mount.source.server,
    });
    let status = match answer {
        Ok(status) => status,
        Err(failure) => {
            about["error"] = failure.brief().into();
            return about;
        }
    };
    let unsaved = |file: &UnsavedFile| {
        json!({
            "path": path(mount, file).map(|path| String::from_utf8_lossy(&path).into_owned()),
            "inode": file.ino,
            "bytes": file.bytes,
            "since_ms": file.since_ms,
            "why": non_empty(&file.why),
        })
    };
    let more = json!({
        "version": status.version,
        "pid": status.pid,
        "server_silent_ms": status.silent_ms,
        "server_refusal": non_empty(&status.refusal),
        "unreachable_stores": status.unreachable_stores,
        "cache": String::from_utf8_lossy(&status.cache),
        "cache_used_bytes": status.used_bytes,
        "cache_limit_bytes": status.limit_bytes,
        "cache_too_small": status.cache_too_small,
        "metadata_cache": (status.metadata_limit_bytes > 0).then(|| json!({
            "used_bytes": status.metadata_used_bytes,
            "limit_bytes": status.metadata_limit_bytes,
            "inodes": status.metadata_inodes,
            "too_small": status.metadata_too_small,
            "limited_by_server": status.metadata_limited_by_server,
        })),
        "without_passthrough": non_empty(&status.without_passthrough),
        "unsaved": status.unsaved.iter().map(unsaved).collect::<Vec<_>>(),
        "recovered": status.recovered,
    });
    if let (Value::Object(about), Value::Object(more)) = (&mut about, more) {
        about.extend(more);
    }
    about
}

fn non_empty(why: &str) -> Option<&str> {
    Some(why).filter(|why| !why.is_empty())
}

/// Formats the status as table rows.
pub fn rows(out: &Output, (mount, answer): &(Mount, Result<MountStatusRep>)) -> Vec<Vec<Vec<u8>>> {
    let mut rows = vec![row!["mount", out.name(mount.at.as_os_str().as_bytes())]];
    let status = match answer {
        Ok(status) => status,
        Err(failure) => {
            rows.push(row!["daemon", without_subject(mount, failure)]);
            return rows;
        }
    };
    let state = match status.silent_ms {
        _ if !status.refusal.is_empty() => format!("refuses this mount: {}", status.refusal),
        None => "answers".to_owned(),
        Some(ms) => format!("does not answer: last heard {} ago", text::millis(ms)),
    };
    rows.push(row!["server", format!("{}, {state}", mount.source.server)]);
    if !status.unreachable_stores.is_empty() {
        let stores = status.unreachable_stores.join(", ");
        rows.push(row!["stores", format!("no answer from {}", text::safe(stores.as_bytes()))]);
    }
    let (used, limit) = (text::size(status.used_bytes), text::size(status.limit_bytes));
    let cache = format!("{used} of {limit} in ").into_bytes();
    rows.push(row!["cache", [cache, out.name(&status.cache).into()].concat()]);
    if status.cache_too_small {
        rows.push(row!["", "too small for the files in use: raise the mount option cache_size"]);
    }
    rows.extend(metadata_cache(status));
    let off = non_empty(&status.without_passthrough).map(|why| format!("off: {why}"));
    rows.push(row!["passthrough", off.as_deref().unwrap_or("on")]);
    rows.extend(unsaved(out, mount, &status.unsaved));
    rows.push(match status.recovered {
        0 => row!["recovered", "none"],
        n => row!["recovered", format!("{n}: could not be saved, see `dfs recovered ls`")],
    });
    rows
}

fn metadata_cache(status: &MountStatusRep) -> Vec<Vec<Vec<u8>>> {
    if status.metadata_limit_bytes == 0 {
        return Vec::new();
    }
    let [used, limit] = [status.metadata_used_bytes, status.metadata_limit_bytes].map(text::size);
    let inodes = status.metadata_inodes;
    let noun = if inodes == 1 { "inode" } else { "inodes" };
    let mut rows = vec![row!["metadata", format!("{used} of {limit} in memory, {inodes} {noun}")]];
    let remedies = [
        (status.metadata_too_small, "raise the mount option metadata_cache_size"),
        (status.metadata_limited_by_server, "the server needs more memory or an upgrade"),
    ];
    for (_, remedy) in remedies.iter().filter(|(applies, _)| *applies) {
        rows.push(row!["", format!("too small for the files in use: {remedy}")]);
    }
    rows
}

fn unsaved(out: &Output, mount: &Mount, files: &[UnsavedFile]) -> Vec<Vec<Vec<u8>>> {
    let bytes = text::size(files.iter().map(|file| file.bytes).sum());
    let mut rows = vec![match files.len() {
        0 => row!["unsaved", "none"],
        n => row!["unsaved", format!("{n} {}, {bytes}", if n == 1 { "file" } else { "files" })],
    }];
    for file in files.iter().take(NAMED_MAX) {
        let path = path(mount, file).unwrap_or_else(|| format!("inode {}", file.ino).into_bytes());
        let mut line = out.name(&path).into_owned();
        line.extend(
            format!(": {} for {}", text::size(file.bytes), text::millis(file.since_ms)).bytes(),
        );
        if let Some(why) = non_empty(&file.why) {
            line.extend(b"; ");
            line.extend(out.name(why.as_bytes()).iter());
        }
        rows.push(row!["", line]);
    }
    if files.len() > NAMED_MAX {
        rows.push(row!["", format!("and {} more: --json lists all", files.len() - NAMED_MAX)]);
    }
    rows
}

/// The local path of a file, if it is known.
fn path(mount: &Mount, file: &UnsavedFile) -> Option<Vec<u8>> {
    Some(mount.local_path(&file.path)?.into_os_string().into_vec())
}

/// The error message without the mount point, which the table already shows.
fn without_subject(mount: &Mount, failure: &Failure) -> String {
    let line = failure.brief();
    let subject = format!("{}: ", text::shown(&mount.at));
    line.strip_prefix(&subject).unwrap_or(line).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_paths::address::Source;

    fn mount() -> Mount {
        let source = Source { server: "h:7440".into(), here: Vec::new() };
        Mount { at: "/mnt".into(), root: "/".into(), source, device: "0:40".into(), uid: 0 }
    }

    fn lines(answer: Result<MountStatusRep>) -> Vec<String> {
        let rows = rows(&Output::default(), &(mount(), answer));
        let text = |cell: &Vec<u8>| String::from_utf8_lossy(cell).into_owned();
        rows.iter().map(|row| row.iter().map(text).collect::<Vec<_>>().join("|")).collect()
    }

    #[test]
    fn status_lists_unsaved_files_with_their_age() {
        let file = |path: &[u8], why: &str| UnsavedFile {
            ino: 7,
            path: path.to_vec().into(),
            bytes: 2048,
            since_ms: 12_000,
            why: why.into(),
        };
        let unsaved = vec![file(b"/a b", "no space"), file(b"", "")];
        let lines =
            lines(Ok(MountStatusRep { unsaved, silent_ms: Some(9000), ..Default::default() }));
        assert_eq!(lines[1], "server|h:7440, does not answer: last heard 9 s ago");
        assert_eq!(lines[4], "unsaved|2 files, 4.0 KiB");
        assert_eq!(lines[5], "|/mnt/a b: 2.0 KiB for 12 s; no space");
        assert_eq!(lines[6], "|inode 7: 2.0 KiB for 12 s");
    }

    #[test]
    fn status_names_the_remedy_for_a_cache_that_is_too_small() {
        let lines = lines(Ok(MountStatusRep {
            cache_too_small: true,
            metadata_used_bytes: 2048,
            metadata_limit_bytes: 4096,
            metadata_inodes: 4,
            metadata_limited_by_server: true,
            ..Default::default()
        }));
        assert!(lines[3].ends_with("raise the mount option cache_size"), "{lines:?}");
        assert_eq!(lines[4], "metadata|2.0 KiB of 4.0 KiB in memory, 4 inodes");
        assert!(lines[5].ends_with("the server needs more memory or an upgrade"), "{lines:?}");
    }

    #[test]
    fn unresponsive_mount_is_reported_once() {
        let failure = Failure::new("/mnt", "its daemon does not answer");
        assert_eq!(lines(Err(failure)), ["mount|/mnt", "daemon|its daemon does not answer"]);
    }
}
