//! Makes the unsaved data of a SQLite database depend on its `NAME-journal` (PROTOCOL 2.3).
//!
//! That data may be a part of a transaction, which only the journal can roll back. It is therefore
//! committed after the journal, and enters the recovery area before it. In this order, a crash never
//! leaves it in the cache alone. Conversely, the journal ends only when all of it is committed.

use super::Committer;
use crate::client::BoxFuture;
use crate::content::file::{File, State};
use crate::content::services::Services;
use crate::handover::Loss;
use dfs_core::loss::{Event, Reason};
use dfs_core::{Code, FsError, Ino, Result, sqlite};
use std::sync::Arc;

/// Commits the journal of a file, if it has one. Fails as that commit does.
pub(super) fn save<'a>(
    committer: &'a Arc<Committer>,
    database: &'a File,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let services = &committer.services;
        for journal in services.files.journals() {
            if !journal.view().working.has_work() || !is_journal_of(services, &journal, database) {
                continue;
            }
            let saved = tokio::select! {
                biased;
                () = database.wait_until(|state| state.losses.is_rejected()) => break,
                saved = committer.commit(&journal) => saved,
            };
            let state = journal.lock();
            // The removal of a closed journal ends its transaction.
            if !state.unlinked || state.open > 0 {
                saved?;
            }
        }
        Ok(())
    })
}

/// Commits the database of a journal that is about to be emptied, invalidated or removed. Without
/// `synchronous=FULL`, the server may have only a part of the transaction.
pub(crate) async fn before_end(committer: &Arc<Committer>, journal: Ino) -> Result<()> {
    let services = &committer.services;
    let Some(journal) = services.files.journal(journal) else { return Ok(()) };
    for database in services.files.all() {
        let is_running = |state: &State| state.has_work() && state.machine.writers() > 0;
        if is_running(&database.lock()) && is_journal_of(services, &journal, &database) {
            Box::pin(committer.commit(&database)).await?;
        }
        if committer.tokens.has_buffered(database.ino) && has_name_of(services, &journal, &database)
        {
            Box::pin(committer.tokens.flush_complete(database.ino)).await?;
        }
    }
    Ok(())
}

/// Commits the journal of a file in strict mode, whose next write can reach the server at any time.
/// Only a journal in the default mode can have unsaved data.
pub(crate) async fn before_strict_write(committer: &Arc<Committer>, database: &File) -> Result<()> {
    let services = &committer.services;
    for journal in services.files.journals() {
        if journal.view().working.has_work() && has_name_of(services, &journal, database) {
            Box::pin(committer.commit(&journal)).await?;
        }
    }
    Ok(())
}

/// Moves the unsaved data of a refused journal's database to the recovery area, and keeps a running
/// transaction from writing more. Fails if that data is still in the cache.
pub(super) async fn give_up_database(committer: &Arc<Committer>, journal: &File) -> Result<()> {
    let services = &committer.services;
    if services.files.journal(journal.ino).is_none() {
        return Ok(());
    }
    let is_running = journal.lock().machine.writers() > 0;
    for database in services.files.all().iter().filter(|it| is_journal_of(services, journal, it)) {
        {
            let mut state = database.lock();
            if state.has_work() {
                state.losses.step(Event::Rejected(Reason::JournalRefused));
            } else if is_running {
                services.client.table().record_loss(Some(database.ino), Loss::Writes);
                state.losses.step(Event::WritersStopped);
            }
        }
        database.changed.notify_waiters();
        // Only a commit can give the data up, because it may be uploading it.
        let outcome = committer.commit(database).await;
        if database.view().working.has_work() {
            return outcome.and(Err(FsError::new(Code::Io, "its database is still in the cache")));
        }
    }
    Ok(())
}

fn is_journal_of(services: &Services, journal: &File, database: &File) -> bool {
    sqlite::is_database_size(database.view().working.size())
        && has_name_of(services, journal, database)
}

fn has_name_of(services: &Services, journal: &File, database: &File) -> bool {
    let (journal, database) = (paths(services, journal), paths(services, database));
    let mut owners = journal.iter().filter_map(|path| sqlite::database_of_journal(path));
    // No journal waits for another, which rules out a cycle after renames.
    database.iter().all(|path| sqlite::database_of_journal(path).is_none())
        && owners.any(|owner| database.iter().any(|path| path == owner))
}

/// The last known path of a file, and the one under which it was written.
fn paths(services: &Services, file: &File) -> Vec<Vec<u8>> {
    let written = file.view().working.unsaved().map(|work| work.header.owner.path);
    written.into_iter().chain([services.client.metadata.last_path(file.ino)]).collect()
}
