//! Importing a plain directory at startup (`--import`).

use crate::harness::process::{Process, until_it_listens};
use crate::harness::program::{Program, root};
use crate::harness::{Client, Running, WORK_LIMIT, run};
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use rustix::fs::{XattrFlags, setxattr};
use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

/// Starts a server that imports `source`, and waits until it listens.
async fn import(data: &Path, source: &Path) -> (Process, Running) {
    let args = [format!("--import={}", source.display())];
    let (process, running) = Process::start_with(data, args);
    until_it_listens(&running).await;
    (process, running)
}

/// The error output of a server that refuses to start.
fn refusal(data: &Path, args: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dfs-server"));
    command
        .arg("--data")
        .arg(data)
        .args(["--listen=127.0.0.1:0", "--no-authentication"])
        .args(args);
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Gives a file to another user. Without root, the file keeps its owner, who is not root either.
fn change_owner(path: &Path) {
    if nix::unistd::geteuid().is_root() {
        chown(path, Some(1000), Some(1001)).unwrap();
    }
}

/// All entries, by path.
async fn tree(a: &mut Program) -> BTreeMap<String, Attr> {
    let mut request = ListReq { user: root(), recursive: true, ..ListReq::default() };
    request.place = crate::harness::program::at("");
    let mut found = BTreeMap::new();
    loop {
        let page = a.paths.list(request.clone()).await.unwrap().into_inner();
        let page = page.into_result().unwrap();
        for node in page.nodes {
            assert_eq!(found.insert(node.path, node.attr.unwrap()), None, "no duplicates");
        }
        request.after = page.next;
        if request.after.is_empty() {
            return found;
        }
    }
}

#[test]
fn directory_is_imported_unchanged() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (data, source) = (dir.path().join("data"), dir.path().join("a b"));
        let time = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 7);
        let times = FileTimes::new().set_modified(time).set_accessed(time);
        fs::create_dir_all(source.join("d/empty")).unwrap();
        let large: Vec<u8> = (0..9_000_000_u32).map(|at| (at >> 7) as u8).collect();
        for (name, bytes, mode) in
            [("d/small", &b"x"[..], 0o4750), ("d/large", &large, 0o600), ("none", b"", 0o444)]
        {
            fs::write(source.join(name), bytes).unwrap();
            if name == "none" {
                setxattr(source.join(name), "user.colour", b"red", XattrFlags::empty()).unwrap();
            }
            change_owner(&source.join(name));
            fs::set_permissions(source.join(name), Permissions::from_mode(mode)).unwrap();
            File::open(source.join(name)).unwrap().set_times(times).unwrap();
        }
        fs::hard_link(source.join("d/small"), source.join("again")).unwrap();
        symlink("d/small", source.join("link")).unwrap();
        nix::unistd::mkfifo(&source.join("pipe"), nix::sys::stat::Mode::S_IRUSR).unwrap();
        for (name, mode) in [("d/empty", 0o1777), ("d", 0o750), ("", 0o711)] {
            change_owner(&source.join(name));
            fs::set_permissions(source.join(name), Permissions::from_mode(mode)).unwrap();
            File::open(source.join(name)).unwrap().set_times(times).unwrap();
        }

        let (_process, running) = import(&data, &source).await;
        let mut a = Program::new(&running).await;
        let mut found = tree(&mut a).await;
        let names: Vec<_> = found.keys().map(String::as_str).collect();
        let wanted = ["again", "d", "d/empty", "d/large", "d/small", "link", "none"];
        assert_eq!(names, wanted, "all but the pipe");
        found.insert(String::new(), a.stat("").await.unwrap());
        for (name, attr) in &found {
            let meta = source.join(name).symlink_metadata().unwrap();
            assert_eq!((attr.uid, attr.gid), (meta.uid(), meta.gid()), "{name}");
            let mtime = attr.mtime.unwrap();
            assert_eq!((mtime.seconds, i64::from(mtime.nanos)), (meta.mtime(), meta.mtime_nsec()));
            if !meta.is_symlink() {
                assert_eq!(attr.mode, meta.mode() & 0o7777, "{name}");
            }
        }
        assert_eq!((found["again"].ino, found["again"].nlink), (found["d/small"].ino, 2));
        assert_eq!(found["link"].link_target[..], b"d/small"[..]);
        assert_eq!(a.get("d/small", None).await.unwrap(), b"x");
        assert!(a.get("d/large", None).await.unwrap() == large);
        let mut mount = Client::connect(&running, 1).await;
        let ask = GetXattrsReq { ino: found["none"].ino, ..GetXattrsReq::default() };
        let ask = mount.ask(ask);
        let xattrs = mount.meta.get_xattrs(ask).await.unwrap().into_inner();
        assert_eq!(xattrs.into_result().unwrap().xattrs[0].value[..], b"red"[..]);
    });
}

#[test]
fn regression_import_keeps_holes() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (data, source) = (dir.path().join("data"), dir.path().join("source"));
        fs::create_dir(&source).unwrap();
        let file = File::create(source.join("sparse")).unwrap();
        for offset in [1 << 20, 9 << 19] {
            std::os::unix::fs::FileExt::write_all_at(&file, b"record", offset).unwrap();
        }
        file.set_len(9 << 20).unwrap();
        File::create(source.join("hole")).unwrap().set_len(1 << 30).unwrap();

        let (_process, running) = import(&data, &source).await;
        let mut a = Program::new(&running).await;
        let found = tree(&mut a).await;
        assert_eq!((found["hole"].size, found["hole"].blocks), (1 << 30, 0));
        assert!(found["sparse"].blocks <= file.metadata().unwrap().blocks());
        assert!(a.get("sparse", None).await.unwrap() == fs::read(source.join("sparse")).unwrap());
    });
}

#[test]
fn killed_import_resumes_and_runs_only_once() {
    run(async {
        const FILES: usize = 1500;
        let dir = tempfile::tempdir().unwrap();
        let (data, source) = (dir.path().join("data"), dir.path().join("source"));
        for n in 0..FILES {
            let subdir = source.join((n % 20).to_string());
            fs::create_dir_all(&subdir).unwrap();
            fs::write(subdir.join(n.to_string()), n.to_string()).unwrap();
        }
        fs::hard_link(source.join("1/1"), source.join("2/1")).unwrap();
        let flag = format!("--import={}", source.display());
        let noted = || fs::read(data.join("import")).unwrap_or_default();
        let mut killed = 0;
        for bytes in [0, 50_000, 150_000] {
            let (process, _) = Process::start_with(&data, [flag.clone()]);
            let (began, mut before) = (Instant::now(), None);
            while !noted().starts_with(b"done") {
                let written = process.written();
                if noted().starts_with(b"unfinished")
                    && *before.get_or_insert(written) + bytes <= written
                {
                    break;
                }
                assert!(began.elapsed() < WORK_LIMIT, "the import makes no progress");
                // Poll, because an importing server does not listen yet.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            killed += usize::from(process.kill() && noted().starts_with(b"unfinished"));
        }
        assert!(killed > 0);
        if noted().starts_with(b"unfinished") {
            assert!(
                refusal(&data, &[]).contains("start with --import"),
                "a partial import is not served"
            );
        }
        let (process, running) = import(&data, &source).await;
        let mut a = Program::new(&running).await;
        let found = tree(&mut a).await;
        assert_eq!(found.len(), FILES + 20 + 1);
        assert_eq!((found["1/1"].ino, found["1/1"].nlink), (found["2/1"].ino, 2));
        for n in (0..FILES).step_by(97) {
            let path = format!("{}/{n}", n % 20);
            assert_eq!(a.get(&path, None).await.unwrap(), n.to_string().as_bytes());
        }
        a.delete("0", true).await.unwrap();
        drop(process);

        let (process, running) = import(&data, &source).await;
        let mut a = Program::new(&running).await;
        assert!(!tree(&mut a).await.contains_key("0"), "a finished import is not repeated");
        drop(process);
        let other = dir.path().join("other");
        fs::create_dir(&other).unwrap();
        let refused = refusal(&data, &["--import", other.to_str().unwrap()]);
        assert!(refused.contains("has files already"), "{refused}");
    });
}

#[test]
fn regression_resumed_import_replaces_what_has_changed_with_the_same_size_and_time() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (data, source) = (dir.path().join("data"), dir.path().join("source"));
        fs::create_dir(&source).unwrap();
        for version in ["1.0.1", "1.0.2"] {
            fs::write(source.join("f"), version).unwrap();
            File::open(source.join("f")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            symlink(version, source.join("link")).unwrap();
            let (process, running) = import(&data, &source).await;
            let mut a = Program::new(&running).await;
            assert_eq!(a.get("f", None).await.unwrap(), version.as_bytes());
            assert_eq!(tree(&mut a).await["link"].link_target[..], *version.as_bytes());
            drop(process);
            fs::remove_file(source.join("link")).unwrap();
            let noted = fs::read_to_string(data.join("import")).unwrap();
            fs::write(data.join("import"), noted.replacen("done", "unfinished", 1)).unwrap();
        }
    });
}

#[test]
fn directory_that_cannot_be_imported_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let (data, none) = (dir.path().join("data"), dir.path().join("none"));
    assert!(refusal(&data, &["--import", none.to_str().unwrap()]).contains("none: No such file"));
    fs::write(&none, "").unwrap();
    assert!(refusal(&data, &["--import", none.to_str().unwrap()]).contains("not a directory"));
    let around = refusal(&data, &["--import", dir.path().to_str().unwrap()]);
    assert!(around.contains("overlaps the data directory"), "{around}");
}
