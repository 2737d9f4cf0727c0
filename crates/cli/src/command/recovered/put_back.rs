//! `dfs recovered apply`

use super::areas::Found;
use super::{Apply, failure, whole};
use crate::client::{Entry, Header};
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use crate::transfer::PIECES_AHEAD;
use dfs_core::Code;
use tokio::sync::mpsc;

/// Permissions of a file that has to be recreated.
const MODE: u32 = 0o600;

/// A reason not to write a recovered file back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Objection {
    /// The file has a newer version.
    Newer,
    /// A different file exists at the destination.
    Taken,
    /// Some data is lost: it was not cached, and the file has since changed or been deleted.
    Partial,
}

/// The state that decides whether a file can be written back.
#[derive(Clone, Copy, Debug)]
struct Facts {
    /// The version that the unsaved changes are based on.
    base: u64,
    /// The current version; `None` if the file was deleted.
    today: Option<u64>,
    /// The whole content was in the cache.
    whole: bool,
    /// The destination is the original file.
    itself: bool,
    /// The destination exists.
    there: bool,
}

fn objection(facts: Facts) -> Option<Objection> {
    let unchanged = facts.today == Some(facts.base);
    match facts {
        Facts { itself: true, .. } if !unchanged => Some(Objection::Newer),
        Facts { itself: false, there: true, .. } => Some(Objection::Taken),
        Facts { whole: false, .. } if !unchanged => Some(Objection::Partial),
        _ => None,
    }
}

/// Writes a recovered file back to the server.
pub async fn run(found: &Found, here: &[u8], args: &Apply) -> Result<()> {
    let client = found.connect().await?;
    let today = found.today(&client).await?;
    let target = match (&args.to, &today) {
        (Some(to), _) => client.resolve(here, to).await?,
        (None, Some((path, _))) => path.clone(),
        (None, None) => TreePath::new(b"", &found.path()),
    };
    let there = client.find(&target).await?;
    let version = |entry: &Entry| entry.attr.content_ver;
    let facts = Facts {
        base: found.entry.base_ver,
        today: today.as_ref().map(|(_, entry)| version(entry)),
        whole: found.missing().is_empty(),
        itself: there.as_ref().is_some_and(|there| there.attr.ino == found.entry.ino),
        there: there.is_some(),
    };
    if let Some(objection) = objection(facts).filter(|_| !args.force) {
        return Err(explain(objection, found, &target));
    }
    let theirs = match &today {
        Some((path, _)) if !facts.whole => Some(client.fetch(path).await?),
        _ => None,
    };
    let header = Header {
        mode: today.as_ref().map_or(MODE, |(_, entry)| entry.attr.mode & 0o777),
        mtime: found.entry.meta.time,
        // Never overwrite a concurrent change, even with `--force`.
        if_version: Some(there.as_ref().map_or(0, version)),
        empty: None,
    };
    let (pieces, read) = mpsc::channel(PIECES_AHEAD);
    let (sent, stored) =
        tokio::join!(whole::send(found, theirs, pieces), client.store(&target, header, read));
    sent?;
    stored.map_err(|error| match error.code {
        Code::StaleVersion => {
            Failure::new(&target, "was modified concurrently").hint("check it and try again")
        }
        _ => Failure::of_server(&target, &error),
    })?;
    let name = &found.entry.name;
    eprintln!("restored {name} to {target}; `dfs recovered drop {name}` removes the local copy");
    Ok(())
}

fn explain(objection: Objection, found: &Found, target: &TreePath) -> Failure {
    let name = &found.entry.name;
    match objection {
        Objection::Newer => Failure::new(target, "has changed on the server").hint(format!(
            "`dfs recovered diff {name}` shows the changes; use --to NEW, or --force to overwrite it"
        )),
        Objection::Taken => Failure::new(target, "a different file exists at this path")
            .hint("use --to NEW to choose another name, or --force to overwrite that file"),
        Objection::Partial => {
            let bytes = found.missing().iter().map(|range| range.len()).sum();
            let bytes = crate::text::size(bytes);
            failure(found, format!("{bytes} were not in the cache, and the file has changed since"))
                .hint("--force takes them from the current file, or writes zeros if it was deleted")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_written_back_only_if_no_newer_data_is_lost() {
        let same = Facts { base: 7, today: Some(7), whole: false, itself: true, there: true };
        assert_eq!(objection(same), None);
        let newer = Facts { today: Some(8), ..same };
        assert_eq!(objection(newer), Some(Objection::Newer));
        let beside = Facts { itself: false, there: false, ..newer };
        assert_eq!(objection(beside), Some(Objection::Partial));
        assert_eq!(objection(Facts { whole: true, ..beside }), None);
        assert_eq!(objection(Facts { there: true, ..beside }), Some(Objection::Taken));
        let gone = Facts { today: None, ..beside };
        assert_eq!(objection(gone), Some(Objection::Partial));
        assert_eq!(objection(Facts { whole: true, ..gone }), None);
    }
}
