//! `dfs recovered apply`

use super::areas::Found;
use super::{Apply, failure, whole};
use crate::client::{Entry, Header};
use crate::failure::{Failure, Result};
use crate::path::TreePath;
use crate::transfer::PIECES_AHEAD;
use dfs_core::Code;
use tokio::sync::mpsc;

/// Permissions of a file that is made anew.
const MODE: u32 = 0o600;

/// What speaks against putting a file back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Objection {
    /// The file has a newer version.
    Newer,
    /// Something else is there.
    Taken,
    /// A part of the content is no more: it was not in the cache, and the file has changed or is gone.
    Partial,
}

/// What there is, as far as it matters.
#[derive(Clone, Copy, Debug)]
struct Facts {
    /// The version that the work builds on.
    base: u64,
    /// That of today; none if the file is gone.
    today: Option<u64>,
    /// The whole content was in the cache.
    whole: bool,
    /// The target is the file itself.
    itself: bool,
    /// There is a file.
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

/// Puts a recovered file back.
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
        // What changes from now on is not overwritten, whatever was said.
        if_version: Some(there.as_ref().map_or(0, version)),
        empty: None,
    };
    let (pieces, read) = mpsc::channel(PIECES_AHEAD);
    let (sent, stored) =
        tokio::join!(whole::send(found, theirs, pieces), client.store(&target, header, read));
    sent?;
    stored.map_err(|error| match error.code {
        Code::StaleVersion => {
            Failure::new(&target, "changed in this moment").hint("look at it, and try again")
        }
        _ => Failure::of_server(&target, &error),
    })?;
    let name = &found.entry.name;
    eprintln!("{name} is in {target} again; `dfs recovered drop {name}` removes it here");
    Ok(())
}

fn explain(objection: Objection, found: &Found, target: &TreePath) -> Failure {
    let name = &found.entry.name;
    match objection {
        Objection::Newer => Failure::new(target, "it has changed since").hint(format!(
            "`dfs recovered diff {name}` shows how; --to NEW puts the work beside it, --force over it"
        )),
        Objection::Taken => Failure::new(target, "there is another file")
            .hint("--to NEW gives the work another name, --force puts it over that file"),
        Objection::Partial => {
            let bytes = found.missing().iter().map(|range| range.len()).sum();
            let bytes = crate::text::size(bytes);
            failure(found, format!("{bytes} were not in the cache, and the file has changed since"))
                .hint("--force takes them from the file of today, or leaves zeros if it is gone")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_put_back_only_where_nothing_newer_is_lost() {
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
