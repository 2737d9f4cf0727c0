//! `dfs recovered apply`

use super::areas::RecoveredFile;
use super::{Apply, assemble};
use dfs_core::Code;
use dfs_paths::client::{Entry, Header, Retries};
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::path::TreePath;
use dfs_paths::transfer::PIECES_AHEAD;
use tokio::sync::mpsc;

/// Permissions of a file that has to be recreated.
const MODE: u32 = 0o600;

/// A reason not to write a recovered file back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Conflict {
    /// The file has a newer version.
    Newer,
    /// A different file exists at the destination.
    Occupied,
    /// Some data is lost: it was not cached, and the file has since changed or been deleted.
    Partial,
}

/// The state that decides whether a file can be written back.
#[derive(Clone, Copy, Debug)]
struct ApplyState {
    /// The version that the unsaved changes are based on.
    base: u64,
    /// The current version; `None` if the file was deleted.
    current: Option<u64>,
    /// The whole content was in the cache.
    is_complete: bool,
    /// The destination is the original file.
    is_original: bool,
    /// The destination exists.
    exists: bool,
}

fn find_conflict(state: ApplyState) -> Option<Conflict> {
    let unchanged = state.current == Some(state.base);
    match state {
        ApplyState { is_original: true, .. } if !unchanged => Some(Conflict::Newer),
        ApplyState { is_original: false, exists: true, .. } => Some(Conflict::Occupied),
        ApplyState { is_complete: false, .. } if !unchanged => Some(Conflict::Partial),
        _ => None,
    }
}

/// Writes a recovered file back to the server.
pub async fn run(found: &RecoveredFile, here: &[u8], args: &Apply) -> Result<()> {
    let client = found.connect().await?;
    let current = found.current(&client).await?;
    let target = match (&args.to, &current) {
        (Some(to), _) => client.resolve(here, to).await?,
        (None, Some((path, _))) => path.clone(),
        (None, None) => TreePath::new(b"", &found.path()),
    };
    let there = client.find(&target).await?;
    let version = |entry: &Entry| entry.attr.content_ver;
    let state = ApplyState {
        base: found.entry.base_ver,
        current: current.as_ref().map(|(_, entry)| version(entry)),
        is_complete: found.missing().is_empty(),
        is_original: there.as_ref().is_some_and(|there| there.attr.ino == found.entry.ino),
        exists: there.is_some(),
    };
    let doubt = current.as_ref().and_then(|(path, it)| Some((path, found.doubt(path, it)?)));
    // An unrelated file must not make the data readable.
    let mode = current.as_ref().filter(|_| doubt.is_none()).map(|(_, it)| it.attr.mode & 0o777);
    match doubt {
        Some((path, doubt)) if args.to.is_none() => {
            return Err(Failure::new(path, doubt).hint("name the destination with --to"));
        }
        Some((path, doubt)) if !state.is_complete => eprintln!("dfs: {path}: {doubt}"),
        _ => {}
    }
    if let Some(conflict) = find_conflict(state).filter(|_| !args.force) {
        return Err(explain(conflict, found, &target));
    }
    let theirs = match &current {
        Some((path, _)) if !state.is_complete => Some(client.transfers().fetch(path).await?),
        _ => None,
    };
    let header = Header {
        size: found.entry.size,
        mode: mode.unwrap_or(MODE),
        mtime: found.entry.meta.time,
        // Never overwrite a concurrent change, even with `--force`.
        if_version: Some(there.as_ref().map_or(0, version)),
        empty: there.as_ref().filter(|there| version(there) == 0).map(|there| there.attr.ino.0),
    };
    let (pieces, read) = mpsc::channel(PIECES_AHEAD);
    let retries = Retries::default();
    let storing = client.transfers().store(&target, header, read, &retries);
    let (sent, stored) = tokio::join!(assemble::send(found, theirs, pieces), storing);
    sent?;
    let stored = stored.map_err(|error| match error.code {
        Code::StaleVersion => {
            Failure::new(&target, "was modified concurrently").hint("check it and try again")
        }
        Code::NotFound => Failure::of_server(&target, &error)
            .hint("create its directory, or use --to with another path on the server"),
        _ => Failure::of_server(&target, &error),
    })?;
    let uid = found.entry.meta.uid;
    if there.is_none() && stored.attr.uid == 0 && uid != 0 {
        // Any group but root's was inherited from the directory.
        let own_group = dfs_paths::local::primary_group(uid).filter(|_| stored.attr.gid == 0);
        let gid = own_group.unwrap_or(stored.attr.gid);
        client.change_owner(&stored.attr, uid, gid).await.about(&target)?;
    }
    let name = &found.entry.name;
    let drop = found.command("drop");
    eprintln!("restored {name} to {target}; `{drop}` removes the local copy");
    Ok(())
}

fn explain(conflict: Conflict, found: &RecoveredFile, target: &TreePath) -> Failure {
    let diff = found.command("diff");
    match conflict {
        Conflict::Newer => Failure::new(target, "has changed on the server")
            .hint(format!("`{diff}` shows the changes; use --to NEW, or --force to overwrite it")),
        Conflict::Occupied => Failure::new(target, "a different file exists at this path")
            .hint("use --to NEW to choose another name, or --force to overwrite that file"),
        Conflict::Partial => {
            let bytes = found.missing().iter().map(|range| range.len()).sum();
            let bytes = dfs_paths::text::size(bytes);
            let text = format!("{bytes} were not in the cache, and the file has changed since");
            let hint =
                "--force takes them from the current file, or writes zeros if it was deleted";
            found.failure(text).hint(hint)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_written_back_only_if_no_newer_data_is_lost() {
        let same = ApplyState {
            base: 7,
            current: Some(7),
            is_complete: false,
            is_original: true,
            exists: true,
        };
        assert_eq!(find_conflict(same), None);
        let newer = ApplyState { current: Some(8), ..same };
        assert_eq!(find_conflict(newer), Some(Conflict::Newer));
        let beside = ApplyState { is_original: false, exists: false, ..newer };
        assert_eq!(find_conflict(beside), Some(Conflict::Partial));
        assert_eq!(find_conflict(ApplyState { is_complete: true, ..beside }), None);
        assert_eq!(find_conflict(ApplyState { exists: true, ..beside }), Some(Conflict::Occupied));
        let gone = ApplyState { current: None, ..beside };
        assert_eq!(find_conflict(gone), Some(Conflict::Partial));
        assert_eq!(find_conflict(ApplyState { is_complete: true, ..gone }), None);
    }
}
