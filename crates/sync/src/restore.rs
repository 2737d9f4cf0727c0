//! `dfs sync --kept` and `--restore`. Both work without the server and while a sync runs.

use crate::local::fs::{Location, Root, WORK_DIR, rename_new, with_suffix};
use crate::local::retention::{KeptFile, Retention};
use crate::local::workdir::{self, TEMPORARY};
use crate::sides::access::OWNER_WRITE;
use dfs_core::sync::{above, is_below};
use dfs_core::time::Timestamp;
use dfs_paths::copy_source::CopySource;
use dfs_paths::failure::{Context, ErrorReporter, Failure, Result};
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use serde_json::json;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

fn open(dir: &Path) -> Result<(Arc<Root>, Retention)> {
    let root = Arc::new(Root::open(dir).at_path(dir)?);
    if !root.work_path("").is_dir() {
        let failure = Failure::new(text::shown(dir), "is not a synced directory");
        return Err(match root.path.ancestors().find(|top| top.join(WORK_DIR).is_dir()) {
            Some(top) => {
                failure.hint(format!("name the top directory, {}", dfs_core::text::quote_path(top)))
            }
            None => failure,
        });
    }
    let area = Retention::open(root.clone()).map_err(|error| workdir::failure(&root, &error))?;
    Ok((root, area))
}

/// Prints the kept files, oldest first.
pub fn list_kept(dir: &Path, json: bool) -> Result<()> {
    let (area, mut output) = (open(dir)?.1, Output::default());
    let time = |file: &KeptFile| Timestamp { seconds: file.seconds, nanos: 0 };
    if json {
        let object = |(id, file): (&u64, &KeptFile)| {
            json!({
                "id": format!("@{id}"),
                "time": time(file).to_string(),
                "reason": file.reason,
                "size": file.stamp.size,
                "path": String::from_utf8_lossy(&file.path),
            })
        };
        output.json(&area.files.iter().map(object).collect())?;
    } else if !area.files.is_empty() {
        let mut rows = vec![row!["ID", "TIME", "REASON", "SIZE", "PATH"]];
        for (id, file) in &area.files {
            let (when, size) = (text::minute(time(file)), text::size(file.stamp.size));
            rows.push(row![format!("@{id}"), when, &*file.reason, size, &*text::safe(&file.path)]);
        }
        output.table(&[Left, Left, Left, Right, Left], &rows)?;
    }
    output.flush()
}

/// Copies kept files back into the directory. An existing file is never overwritten.
pub fn restore(dir: &Path, wanted: &OsStr) -> Result<()> {
    if wanted.is_empty() {
        return Err(Failure::usage("--restore needs a path or an ID"));
    }
    let (root, area) = open(dir)?;
    let selection = choose(&root, &area, wanted);
    if selection.is_empty() {
        let failure = Failure::new(text::safe(wanted.as_bytes()), "no kept file matches");
        return Err(failure.hint("`dfs sync DIR --kept` lists the files"));
    }
    let (mut output, mut errors) = (Output::default(), ErrorReporter::new());
    for id in selection {
        let path = &area.files[&id].path;
        match copy_back(&root, &area.at(id), path, id) {
            Ok(path) => output.line(&format!("{}: restored", text::safe(&path)))?,
            Err(error) => errors.add(Failure::of_system(text::safe(path), &error))?,
        }
    }
    output.flush()?;
    errors.end()
}

/// The file with an ID, the newest version of a path, or that of each missing file of a directory.
fn choose(root: &Root, area: &Retention, wanted: &OsStr) -> Vec<u64> {
    if let Some(id) = wanted.to_str().and_then(|text| text.strip_prefix('@')?.parse().ok()) {
        return area.files.contains_key(&id).then_some(id).into_iter().collect();
    }
    let wanted = Path::new(wanted).strip_prefix(&root.path).unwrap_or(Path::new(wanted));
    let wanted: PathBuf = wanted.components().filter(|part| *part != Component::CurDir).collect();
    let wanted = wanted.as_os_str().as_bytes();
    let newest: BTreeMap<&[u8], u64> =
        area.files.iter().map(|(id, file)| (&file.path[..], *id)).collect();
    if let Some(id) = newest.get(wanted) {
        return vec![*id];
    }
    let is_wanted = |path: &[u8]| {
        (wanted.is_empty() || is_below(path, wanted)) && !matches!(root.meta(path), Ok(Some(_)))
    };
    newest.into_iter().filter(|(path, _)| is_wanted(path)).map(|(_, id)| id).collect()
}

/// Returns the path that the copy got.
fn copy_back(root: &Root, kept: &Path, path: &[u8], id: u64) -> io::Result<Vec<u8>> {
    let locate =
        |path: &[u8]| root.locate(path)?.ok_or(io::Error::from(io::ErrorKind::NotADirectory));
    for dir in above(path) {
        let location = locate(dir)?;
        if location.meta()?.is_none() {
            create_at(&location, |at| std::fs::create_dir(at))?;
        }
    }
    let path = match root.meta(path)? {
        Some(_) => with_suffix(path, format!(".restored-{id}").as_bytes()),
        None => path.to_vec(),
    };
    let (location, meta) = (locate(&path)?, kept.symlink_metadata()?);
    if meta.is_symlink() {
        create_at(&location, |at| std::os::unix::fs::symlink(kept.read_link()?, at))?;
        return Ok(path);
    }
    let mut copy = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(root.work_path(""))?;
    io::copy(&mut File::open(kept)?, copy.as_file_mut())?;
    dfs_paths::xattrs::add(copy.path(), &dfs_paths::xattrs::read(kept)?)?;
    copy.as_file().set_permissions(meta.permissions())?;
    dfs_paths::copy_access::prepare_for(copy.path(), &CopySource::default(), kept)?;
    copy.as_file().set_modified(meta.modified()?)?;
    copy.as_file().sync_all()?;
    create_at(&location, |at| rename_new(copy.path(), at))?;
    location.sync()?;
    Ok(path)
}

/// Creates an entry. A read-only directory gets its owner's write permission meanwhile.
fn create_at(location: &Location, create: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let at = location.at();
    match (create(&at), at.parent()) {
        (Err(error), Some(dir)) if error.kind() == io::ErrorKind::PermissionDenied => {
            let before = dir.metadata()?.permissions();
            let writable = Permissions::from_mode(before.mode() | OWNER_WRITE);
            std::fs::set_permissions(dir, writable).map_err(|_| error)?;
            create(&at).and(std::fs::set_permissions(dir, before))
        }
        (created, _) => created,
    }
}
