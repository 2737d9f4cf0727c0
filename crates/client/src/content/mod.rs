//! The content layer: leases, staging, fetching and committing of file data (PROTOCOL 4, 9.4).
//!
//! The state machine in `dfs_core::inode_state` decides a file's next action, and this module
//! executes it. Metadata is owned by [`Client`], which supplies attributes and receives those in
//! replies.
//!
//! [`Content`] owns the components below. Each depends only on components listed before it. The one
//! path back is `dispatcher::EffectHandler`, through which an effect starts a task.
//!
//! | Module | Components | Responsibility |
//! |---|---|---|
//! | `file` | `FileTable` | known files with their lease state and version; open handles |
//! | `remote` | `Remote` | requests for file data and leases |
//! | `dispatcher` | `Dispatcher` | events and effects of the state machines |
//! | `kernel` | `PageCache`, `Passthrough` | the kernel's page cache; the passthrough limit |
//! | `version` | `VersionTracker` | applying versions and extents from replies |
//! | `lease` | `LeaseManager` | acquiring leases |
//! | `orphans` | `OrphanReaper` | dropping unlinked files |
//! | `commit` | `CommitSender`, `Uploader`, `Committer`, `Rescuer` | saving unsaved work |
//! | `space` | `CacheSpace` | freeing cache space through early commits |
//! | `read` | `Fetcher`, `Revalidator`, `Prefetcher`, `Reader` | reads |
//! | `write` | `Writer` | writes and size changes |
//! | `open` | `Opener` | open, close and fsync |
//! | `tokens` | `Tokens` | reads and writes in strict mode |
//!
//! Lock order: see `file::File` and `file::table`.

/// Defines a component that consists only of shared components. Its `new` takes them in order.
macro_rules! component {
    ($(#[$doc:meta])* pub(crate) struct $name:ident { $($field:ident: Arc<$kind:ty>,)* }) => {
        $(#[$doc])*
        pub(crate) struct $name { $($field: Arc<$kind>,)* }

        impl $name {
            pub(crate) fn new($($field: &Arc<$kind>),*) -> Arc<$name> {
                Arc::new($name { $($field: Arc::clone($field)),* })
            }
        }
    };
}

mod api;
mod background;
mod commit;
mod dispatcher;
mod fences;
mod file;
mod hooks;
mod kernel;
mod lease;
pub(crate) mod lock_holders;
pub(crate) mod lost_locks;
mod open;
mod orphans;
mod read;
mod recovery;
mod remote;
mod services;
mod space;
pub(crate) mod takeover;
mod task;
#[cfg(test)]
mod tests;
pub(crate) mod tokens;
mod version;
mod write;

use crate::cache::Cache;
use crate::client::Client;
use crate::recovered::RecoveryArea;
use commit::Committer;
use commit::rescue::Rescuer;
use commit::sender::CommitSender;
use commit::upload::Uploader;
use dfs_core::grant::STILL_OPEN;
use dfs_core::inode_state::Effect;
use dispatcher::EffectHandler;
use file::File;
pub(crate) use file::handle::{Handle, WritePosition};
pub(crate) use file::merge::{PAGE, must_split};
pub use kernel::SizeGuard;
use open::Opener;
use orphans::OrphanReaper;
use read::Reader;
use read::fetch::Fetcher;
use read::prefetch::Prefetcher;
use read::revalidate::Revalidator;
pub(crate) use remote::held;
use services::Services;
use space::CacheSpace;
use std::sync::{Arc, Weak};
use tokens::Tokens;
use write::Writer;

/// The content layer of one client.
pub struct Content {
    pub(crate) services: Arc<Services>,
    orphans: Arc<OrphanReaper>,
    pub(crate) sender: Arc<CommitSender>,
    committer: Arc<Committer>,
    pub(crate) rescuer: Arc<Rescuer>,
    pub(crate) revalidator: Arc<Revalidator>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) writer: Arc<Writer>,
    pub(crate) opener: Arc<Opener>,
    pub(crate) tokens: Arc<Tokens>,
    me: Weak<Content>,
    #[cfg(test)]
    internals: tests::Internals,
}

impl Content {
    /// The content layer over a cache.
    fn new(client: Arc<Client>, cache: Arc<Cache>, recovered: Arc<RecoveryArea>) -> Arc<Content> {
        Arc::new_cyclic(|me: &Weak<Content>| {
            let services = Services::new(client, cache, me.clone());
            let orphans = OrphanReaper::new(&services);
            let sender = CommitSender::new(&services, &recovered);
            let uploader = Uploader::new(&services, &sender);
            let tokens = Tokens::new(&services, Arc::clone(&recovered));
            let committer = Committer::new(&services, &orphans, &sender, &uploader, &tokens);
            let rescuer = Rescuer::new(&services, &sender, &committer, recovered);
            let space = CacheSpace::new(&services, &committer);
            let fetcher = Fetcher::new(&services, &space);
            let revalidator = Revalidator::new(&services, &fetcher);
            let prefetcher = Prefetcher::new(&services, &fetcher);
            let reader = Reader::new(&services, &fetcher, &revalidator);
            let writer =
                Writer::new(&services, &uploader, &committer, &space, &revalidator, &reader);
            let opener =
                Opener::new(&services, &sender, &committer, &revalidator, &prefetcher, &writer);
            Content {
                tokens,
                services,
                orphans,
                sender,
                committer,
                rescuer,
                revalidator,
                reader,
                writer,
                opener,
                me: me.clone(),
                #[cfg(test)]
                internals: tests::Internals { fetcher, prefetcher },
            }
        })
    }

    /// A reference that a task can keep.
    fn arc(&self) -> Arc<Content> {
        self.me.upgrade().expect("`self` keeps the Arc alive")
    }
}

impl EffectHandler for Content {
    fn spawn(self: Arc<Self>, file: Arc<File>, effect: Effect) {
        let content = Arc::clone(&self);
        dfs_threads::spawn_on(&self.services.client.runtime, async move {
            content.services.client.succession.until_replayed().await;
            match effect {
                Effect::Request => {}
                Effect::Return => content.committer.return_lease(&file).await,
                Effect::Disown(grant, fence) => {
                    content.services.remote.release_grant(file.ino, grant, fence).await
                }
                Effect::Keep(grant) => content.services.client.progress(grant.0, STILL_OPEN),
                Effect::Commit => content.committer.commit_in_background(&file).await,
                Effect::SaveAside => content.rescuer.move_to_recovery_area(&file).await,
                Effect::Rescue(fence) => content.rescuer.rescue(&file, fence).await,
                Effect::Advance => content.revalidator.follow(&file).await,
            }
        });
    }
}
