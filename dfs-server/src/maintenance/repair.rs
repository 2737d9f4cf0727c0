//! Lossless repairs. They run as ordinary mutations, so client caches are invalidated.

use crate::nameserver::NameServer;
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::{Mkdir, Op, Repair};
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::access::Credentials;
use dfs_core::fsck::Inconsistency;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::sync::Arc;

/// The directory for inodes without a directory entry.
const LOST_FOUND: &str = "lost+found";

/// Repairs one finding and describes the repair. `None` if no lossless repair exists.
pub async fn repair(server: &Arc<NameServer>, damage: &Inconsistency) -> Result<Option<String>> {
    let done = match damage {
        // The entry is the only hint to what the remaining data belongs to.
        Inconsistency::Nowhere { ino, .. }
            if !server.store.stripes(*ino, 0, u64::MAX)?.is_empty() =>
        {
            return Ok(None);
        }
        Inconsistency::Nowhere { .. } => "the name was removed".to_owned(),
        Inconsistency::Kind { .. }
        | Inconsistency::Links { .. }
        | Inconsistency::Entries { .. }
        | Inconsistency::Parent { .. } => "corrected".to_owned(),
        Inconsistency::Unnamed { ino, .. } => {
            format!("it is /{LOST_FOUND}/{} now", Repair::name_of(*ino))
        }
        Inconsistency::Removed { ino } => {
            server.free_orphan(*ino);
            return Ok(Some("its space is freed".to_owned()));
        }
        Inconsistency::Adrift { .. }
        | Inconsistency::Names { .. }
        | Inconsistency::Circle { .. }
        | Inconsistency::Extents { .. }
        | Inconsistency::Content { .. } => return Ok(None),
    };
    // Repairs run as root regardless of root squashing.
    let session = EphemeralSession::open_unsquashed(server, Credentials::root(), "dfs fsck")?;
    let found_in = match damage {
        Inconsistency::Unnamed { .. } => lost_found(server, &session).await?,
        _ => Ino::ROOT,
    };
    change(server, &session, Repair { damage: damage.clone(), found_in }).await?;
    Ok(Some(done))
}

async fn change(
    server: &Arc<NameServer>,
    session: &EphemeralSession,
    op: impl Op + 'static,
) -> Result<()> {
    let mutation = Mutation::new(op);
    session.retry(|caller| server.mutator.mutate(caller, mutation.clone())).await.map(drop)
}

async fn lost_found(server: &Arc<NameServer>, session: &EphemeralSession) -> Result<Ino> {
    let name = Name::new(LOST_FOUND.as_bytes())?;
    let make = Mkdir { dir: Ino::ROOT, name: name.clone(), mode: 0o700.into(), made: None };
    match change(server, session, make).await {
        Err(error) if error.code != Code::Exists => return Err(error),
        _ => {}
    }
    let name = &name;
    let found =
        session.retry(|caller| async move { server.reader.lookup(&caller, Ino::ROOT, name).await });
    let gone = || FsError::new(Code::NotFound, format!("/{LOST_FOUND} was removed"));
    Ok(found.await?.0.ok_or_else(gone)?.ino)
}
