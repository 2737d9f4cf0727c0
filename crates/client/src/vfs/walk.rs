//! One pass over a directory.

use super::local_names::LocalNames;
use crate::client::Client;
use crate::interrupt;
use crate::metadata::{FIRST_COOKIE, Item, Listing, RequestStamp, Target};
use crate::rpc::Pages;
use dfs_core::access::Credentials;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result, Seq};
use dfs_proto::{convert, v1};
use std::sync::Arc;

/// The position of a pass over a directory. The buffered items are in cookie order.
#[derive(Default)]
pub(super) struct Walk {
    items: Arc<Vec<Item>>,
    /// Items after this cookie are buffered or still to come.
    from: u64,
    /// The remaining pages and the era in which they were requested; `None` before the first
    /// request and after the last page.
    pages: Option<(Pages, RequestStamp)>,
    begun: bool,
    /// No item has been returned yet.
    unread: bool,
    /// The ID of the cached listing being shown, if any.
    listing: Option<u64>,
    fresh: Option<IncomingListing>,
    purpose: Purpose,
    /// No handle shows the items.
    fills_cache: bool,
    /// The items came from the server, and [`take_fetched`](Walk::take_fetched) has not returned
    /// them yet.
    fetched: bool,
    /// The pass has requested attributes from the server, which is not worth repeating.
    pub(super) requested_attrs: bool,
    /// The first cookie that was chosen locally, until
    /// [`take_local_names`](Walk::take_local_names) has returned those items.
    local_from: Option<u64>,
    /// The end of the listing that an earlier daemon has shown.
    inherited: Option<LocalNames>,
}

/// Whether a program is waiting for a listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The listing reflects all completed changes, of this client and of others.
    #[default]
    Demand,
    /// The listing only fills the cache. It recalls no delegation. It does not wait for pending
    /// changes either, because the cache rejects the parts of a reply that they make outdated.
    Prefetch,
}

/// A listing being received, which may be cached if it stays consistent.
struct IncomingListing {
    stamp: RequestStamp,
    /// The directory's version and the sequence number of the first page.
    version: Option<(Option<u64>, u64)>,
}

impl Walk {
    /// A pass over a complete listing of the cache.
    pub(super) fn of(client: &Client, (listing, local_from): (Listing, u64)) -> Walk {
        client.metrics.hits.inc();
        let (items, listing, local_from) = (listing.items, Some(listing.id), Some(local_from));
        Walk { items, begun: true, unread: true, listing, local_from, ..Walk::default() }
    }

    /// A pass that an earlier daemon has begun. It continues on the server.
    pub(super) fn inherit(inherited: Option<LocalNames>) -> Walk {
        Walk { from: u64::MAX, inherited, ..Walk::default() }
    }

    /// Returns the items with local cookies, once after the pass has begun.
    pub(super) fn take_local_names(&mut self) -> Option<&[Item]> {
        let first = self.local_from.take()?;
        Some(self.after(first - 1, usize::MAX))
    }

    /// Positions the pass after `cookie`. Restarts if that is the start or is no longer buffered
    /// (seekdir(3)); the next request then sees the current directory. Returns whether a pass that
    /// had already begun was restarted.
    pub(super) fn seek(&mut self, client: &Client, dir: Ino, cookie: u64) -> bool {
        // The kernel may have served this listing from its cache and now want a newer one.
        let is_present = || client.metadata.listing(dir).map(|l| l.id) == self.listing;
        let unread = std::mem::take(&mut self.unread) && is_present();
        let back = cookie == 0 && !unread || cookie < self.from;
        let restarted = back && self.begun;
        if back {
            let inherited = self.inherited.take().filter(|_| cookie != 0);
            let local_from = (cookie == 0).then_some(u64::MAX);
            *self = Walk { from: cookie, inherited, local_from, ..Walk::default() };
        }
        restarted
    }

    /// The ID of the complete listing that was shown, once all items are returned.
    pub(super) fn listing(&self) -> Option<u64> {
        self.listing
    }

    /// Returns all items once, after a complete listing has arrived from the server.
    pub(super) fn take_fetched(&mut self) -> Option<&[Item]> {
        std::mem::take(&mut self.fetched).then_some(&self.items)
    }

    /// Up to `max` buffered items after `cookie`.
    pub(super) fn after(&self, cookie: u64, max: usize) -> &[Item] {
        let start = self.items.partition_point(|item| item.cookie <= cookie);
        &self.items[start..self.items.len().min(start.saturating_add(max))]
    }

    /// Gets more items. False: there are none.
    pub(super) async fn more(
        &mut self,
        client: &Client,
        creds: &Credentials,
        dir: Ino,
        want_attrs: bool,
    ) -> Result<bool> {
        if !self.begun {
            // A cached listing and the server assign different cookies to locally added names, so a
            // pass that resumes at a server's cookie continues on the server.
            let whole = self.from == 0;
            if let Some((listing, local_from)) =
                client.metadata.listing_to_walk(dir).filter(|_| whole)
            {
                client.metrics.hits.inc();
                (self.begun, self.listing, self.items) = (true, Some(listing.id), listing.items);
                self.local_from = Some(local_from);
                return Ok(!self.items.is_empty());
            }
            client.metrics.misses.inc();
            self.begin(client, creds, dir, want_attrs);
        }
        self.next_page(client, dir).await
    }

    /// Fetches a whole directory of about `entries` entries, with attributes, to fill the cache.
    pub(super) async fn through(
        client: &Client,
        creds: &Credentials,
        dir: Ino,
        entries: u64,
        purpose: Purpose,
    ) -> Result<()> {
        let mut walk = Walk { purpose, fills_cache: true, ..Walk::default() };
        walk.begin(client, creds, dir, true);
        // Stops if the directory has grown much meanwhile.
        while (walk.items.len() as u64) <= entries && walk.next_page(client, dir).await? {}
        Ok(())
    }

    fn begin(&mut self, client: &Client, creds: &Credentials, dir: Ino, want_attrs: bool) {
        let stamp = client.metadata.stamp();
        self.fresh = (self.from == 0).then_some(IncomingListing { stamp, version: None });
        let pages = client.rpc.read_dir(creds, dir, self.from, want_attrs);
        let pages = match self.purpose {
            Purpose::Demand => pages,
            Purpose::Prefetch => pages.for_prefetch(),
        };
        self.pages = Some((pages, stamp));
        (self.begun, self.requested_attrs) = (true, want_attrs);
    }

    async fn next_page(&mut self, client: &Client, dir: Ino) -> Result<bool> {
        loop {
            let Some((pages, requested)) = &mut self.pages else { return Ok(false) };
            if self.purpose == Purpose::Demand {
                interrupt::wait(client.send_pending_changes()).await?;
            }
            let latest = self.items.last().map_or(dir, |item| item.ino);
            if !client.metadata.is_current(*requested, dir, latest) {
                // The pages that were sent ahead could not be cached: their promises may have ended.
                pages.discard_received();
                *requested = client.metadata.stamp();
            }
            let stamp = *requested;
            let Some(mut page) = pages.next().await? else { return Ok(false) };
            self.inherited.iter().for_each(|names| names.hide_in(&mut page));
            let end = page.end;
            let mut added = self.take(client, stamp, dir, page)?;
            if end {
                for item in self.inherited.iter().flat_map(|names| names.after(self.from)) {
                    Arc::make_mut(&mut self.items).push(item.clone());
                    added = true;
                }
                self.pages = None;
                self.keep(client, dir);
            }
            if added {
                return Ok(true);
            }
        }
    }

    /// Caches what a page promises and buffers its items. Returns whether there were any.
    fn take(
        &mut self,
        client: &Client,
        stamp: RequestStamp,
        dir: Ino,
        page: v1::ReadDirRep,
    ) -> Result<bool> {
        let mark = page.mark.unwrap_or_default();
        self.check_consistent(&mark, page.dir.as_ref());
        if let Some(attr) = page.dir {
            client.metadata.store_attr(stamp, &mark, convert::attr_from(attr)?);
        }
        if self.items.len() >= client.metadata.listing_max() {
            // Too long to cache, so the items already returned are dropped.
            self.from = self.items.last().map_or(self.from, |item| item.cookie);
            self.items = Arc::default();
            self.fresh = None;
        }
        let items = Arc::make_mut(&mut self.items);
        let before = items.len();
        for entry in page.entries {
            let (name, kind) = (Name::new(&entry.name)?, convert::kind_from(entry.kind)?);
            let last = items.last().map_or(self.from.max(FIRST_COOKIE - 1), |item| item.cookie);
            if entry.cookie <= last {
                let text =
                    format!("listing of directory {dir}: cookie {} out of order", entry.cookie);
                return Err(FsError::new(Code::Invalid, text));
            }
            if let Some(attr) = entry.attr {
                client.metadata.store_attr(stamp, &mark, convert::attr_from(attr)?);
            }
            let target = Target::Present(Ino(entry.ino));
            client.metadata.store_name(stamp, &mark, dir, &name, target);
            items.push(Item { name, ino: Ino(entry.ino), kind, cookie: entry.cookie });
        }
        Ok(items.len() > before)
    }

    /// The listing stays cacheable while every page is promised and shows the same directory
    /// version. It is as of the first page, whose promise guarantees an invalidation with a higher
    /// sequence number before any later change of names (PROTOCOL 3.2, 3.3). Changes elsewhere
    /// raise the numbers of later pages and are irrelevant.
    fn check_consistent(&mut self, mark: &v1::Mark, dir: Option<&v1::Attr>) {
        let Some(fresh) = &mut self.fresh else { return };
        let dir_ver = dir.map(|dir| dir.dir_ver);
        let version = *fresh.version.get_or_insert((dir_ver, mark.as_of));
        if !mark.promised_dir || dir_ver.is_none() || version.0 != dir_ver {
            self.fresh = None;
        }
    }

    /// The last page arrived: the listing is complete.
    fn keep(&mut self, client: &Client, dir: Ino) {
        if let Some(IncomingListing { stamp, version: Some((Some(dir_ver), as_of)) }) =
            self.fresh.take()
        {
            // Open handles and the kernel know a cached listing by its ID.
            let cached = client.metadata.listing(dir);
            if self.fills_cache && cached.is_some_and(|cached| cached.dir_ver == dir_ver) {
                return;
            }
            Arc::make_mut(&mut self.items).shrink_to_fit();
            let listing = Listing::new(dir_ver, Arc::clone(&self.items));
            self.fetched = true;
            self.listing = Some(listing.id);
            client.metadata.store_listing(stamp, Seq(as_of), dir, listing);
        }
    }
}
