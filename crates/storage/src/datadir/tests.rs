use super::*;

fn code_and_text(path: &Path) -> (Code, String) {
    let err = DataDir::open(path).unwrap_err();
    assert!(!err.message.contains('\n'), "{err}");
    assert!(err.message.contains(path.to_str().unwrap()), "{err}");
    (err.code, err.message)
}

#[test]
fn regression_written_file_belongs_to_the_owner_of_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::chown(dir.path(), Some(4001), None).unwrap();
    }
    std::os::unix::fs::symlink("other", dir.path().join(format!("f{NEW}"))).unwrap();
    replace(dir.path(), "f", b"text").unwrap();
    let owner = |name| dir.path().join(name).symlink_metadata().map(|it| it.uid()).ok();
    assert_eq!([owner("f"), owner("other")], [owner("."), None]);
}

#[test]
fn datadir_is_created_and_reopened() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("data");
    for _ in 0..2 {
        let dir = DataDir::open(&path).unwrap();
        assert!(dir.objects().is_dir());
        assert!(dir.space().unwrap().total > 0);
        fs::write(dir.meta_db(), "").unwrap();
    }
    assert_eq!(fs::read_to_string(path.join("format")).unwrap(), "dfs 1\n");
}

#[test]
fn datadir_in_use_is_refused_with_the_holder() {
    let temp = tempfile::tempdir().unwrap();
    let held = DataDir::open(temp.path()).unwrap();
    let (code, text) = code_and_text(temp.path());
    assert_eq!(code, Code::Busy);
    assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
    drop(held);
    DataDir::open(temp.path()).unwrap();
}

#[test]
fn datadir_of_a_newer_format_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    fs::write(temp.path().join("format"), "dfs 5\n").unwrap();
    assert_eq!(code_and_text(temp.path()).0, Code::NotSupported);
    fs::write(temp.path().join("format"), "junk").unwrap();
    assert_eq!(code_and_text(temp.path()).0, Code::Invalid);
}

/// A release without authentication must refuse the directory.
#[test]
fn datadir_with_authentication_has_another_format() {
    let temp = tempfile::tempdir().unwrap();
    let data = DataDir::open(temp.path()).unwrap();
    assert!(!data.is_secured().unwrap());
    fs::create_dir(data.security()).unwrap();
    drop(data);
    assert!(DataDir::open(temp.path()).unwrap().is_secured().unwrap());
    assert_eq!(fs::read(temp.path().join("format")).unwrap(), b"dfs 2\n");
    // A further name server of a cluster starts with a copy of `security`.
    let next = tempfile::tempdir().unwrap();
    fs::create_dir(next.path().join(SECURITY)).unwrap();
    assert!(DataDir::open(next.path()).unwrap().is_secured().unwrap());
}

#[test]
fn datadir_refuses_foreign_directories() {
    let temp = tempfile::tempdir().unwrap();
    assert_eq!(code_and_text(&temp.path().join("no/parent")).0, Code::NotFound);
    let file = temp.path().join("file");
    fs::write(&file, "").unwrap();
    assert_eq!(code_and_text(&file).0, Code::NotDirectory);
    assert_eq!(code_and_text(&file.join("below")).0, Code::NotDirectory);
    let (code, text) = code_and_text(temp.path());
    assert_eq!(code, Code::Invalid);
    assert!(text.contains("'file'"), "{text}");
}

#[test]
fn partly_created_datadir_is_completed() {
    let temp = tempfile::tempdir().unwrap();
    fs::write(temp.path().join("format.new"), "df").unwrap();
    fs::create_dir(temp.path().join("objects")).unwrap();
    fs::create_dir(temp.path().join("lost+found")).unwrap();
    DataDir::open(temp.path()).unwrap();
    DataDir::open(temp.path()).unwrap();
}

/// A release without buckets must refuse the directory, and authentication must stay enabled.
#[test]
fn datadir_with_a_bucket_has_another_format() {
    for (is_secured_first, between) in [(false, "dfs 3\n"), (true, "dfs 2\n")] {
        let temp = tempfile::tempdir().unwrap();
        let data = DataDir::open(temp.path()).unwrap();
        let format = || fs::read_to_string(temp.path().join("format")).unwrap();
        let mut steps = [DataDir::set_uses_bucket, DataDir::set_secured];
        steps.rotate_left(is_secured_first.into());
        let formats = steps.map(|step| step(&data).map(|()| format()).unwrap());
        assert_eq!(formats, [between, "dfs 4\n"]);
        assert!(data.is_secured().unwrap() && uses_bucket(temp.path()));
    }
}
