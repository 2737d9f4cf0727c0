//! The lower components of the content layer, which most of the others depend on.

use crate::cache::Cache;
use crate::client::Client;
use crate::content::dispatcher::{Dispatcher, EffectHandler};
use crate::content::file::table::FileTable;
use crate::content::kernel::PageCache;
use crate::content::kernel::passthrough::Passthrough;
use crate::content::lease::LeaseManager;
use crate::content::remote::Remote;
use crate::content::version::VersionTracker;
use std::sync::{Arc, Weak};

/// The components that all higher ones share. None of them refers to this set or owns a higher one.
pub(crate) struct Services {
    pub(crate) client: Arc<Client>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) files: Arc<FileTable>,
    pub(crate) remote: Arc<Remote>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) page_cache: Arc<PageCache>,
    pub(crate) passthrough: Arc<Passthrough>,
    pub(crate) versions: Arc<VersionTracker>,
    pub(crate) leases: Arc<LeaseManager>,
}

impl Services {
    pub(crate) fn new(
        client: Arc<Client>,
        cache: Arc<Cache>,
        handler: Weak<dyn EffectHandler>,
    ) -> Arc<Services> {
        let files = FileTable::new(&client, &cache);
        let remote = Remote::new(&client);
        let dispatcher = Dispatcher::new(&client, &files, &remote, handler);
        let page_cache = PageCache::new(&client);
        let passthrough = Passthrough::new(&client, &files, &page_cache);
        let versions =
            VersionTracker::new(&client, &cache, &files, &remote, &dispatcher, &page_cache);
        let leases = LeaseManager::new(&client, &remote, &dispatcher, &versions);
        Arc::new(Services {
            client,
            cache,
            files,
            remote,
            dispatcher,
            page_cache,
            passthrough,
            versions,
            leases,
        })
    }
}
