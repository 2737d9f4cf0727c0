//! The names of users and groups, from the user database of the server's host.
//!
//! That database may be remote and may hang. Queries therefore run on blocking threads, a few at a
//! time, and every caller has a deadline.

use super::{Paths, Place, User};
use crate::storage::disk::{self, AccountKey, HostAccount};
use dfs_core::access::Privilege;
use dfs_core::{Code, FsError, Ino, Result};
use lru::LruCache;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// A reply that can do without names waits at most this long for them.
const NAMES_WITHIN: Duration = Duration::from_secs(1);
/// The timeout of a request for accounts.
const ACCOUNTS_WITHIN: Duration = Duration::from_secs(5);
/// Concurrent queries of the user database.
const QUERIES_MAX: usize = 8;
const CACHED_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not 0");
const CACHED_FOR: Duration = Duration::from_secs(10);

type Accounts = BTreeMap<AccountKey, Arc<HostAccount>>;
/// The result of a lookup, and its expiry.
type CachedAccount = (Option<Arc<HostAccount>>, Instant);

/// The recent lookups by number. A name selects the target of a change, so it is never cached.
pub(super) struct AccountCache {
    recent: Mutex<LruCache<AccountKey, CachedAccount>>,
    queries: Arc<Semaphore>,
    database: fn(&AccountKey) -> Option<HostAccount>,
}

impl Default for AccountCache {
    fn default() -> AccountCache {
        let queries = Arc::new(Semaphore::new(QUERIES_MAX));
        AccountCache {
            recent: Mutex::new(LruCache::new(CACHED_MAX)),
            queries,
            database: disk::account,
        }
    }
}

impl AccountCache {
    fn query(&self, key: &AccountKey) -> Option<Arc<HostAccount>> {
        let found = (self.database)(key).map(Arc::new);
        if matches!(key, AccountKey::Uid(_) | AccountKey::Gid(_)) {
            self.recent.lock().put(key.clone(), (found.clone(), Instant::now() + CACHED_FOR));
        }
        found
    }

    /// Returns the accounts that were found by the deadline, and whether all were looked up.
    async fn find(
        self: &Arc<Self>,
        mut keys: BTreeSet<AccountKey>,
        deadline: Instant,
    ) -> (Accounts, bool) {
        let (mut found, now) = (Accounts::new(), Instant::now());
        keys.retain(|key| match self.recent.lock().get(key) {
            Some((account, expiry)) if now < *expiry => {
                found.extend(account.clone().map(|account| (key.clone(), account)));
                false
            }
            _ => true,
        });
        if keys.is_empty() {
            return (found, true);
        }
        let (cache, count) = (self.clone(), keys.len());
        let queried = timeout_at(deadline, async {
            let permit = self.queries.clone().acquire_owned().await.ok()?;
            let query = dfs_threads::spawn_blocking(move || {
                let _permit = permit;
                let in_time = keys.into_iter().take_while(|_| Instant::now() < deadline);
                Vec::from_iter(in_time.map(|key| cache.query(&key).map(|account| (key, account))))
            });
            query.await.ok()
        });
        let results = queried.await.ok().flatten().unwrap_or_default();
        let is_complete = results.len() == count;
        found.extend(results.into_iter().flatten());
        (found, is_complete)
    }
}

impl Paths {
    /// The name of a user, or the uid as text if the server's host does not know it.
    pub async fn user_name(&self, uid: u32) -> String {
        let mut names = self.account_names(BTreeSet::from([AccountKey::Uid(uid)])).await;
        names.pop_first().map_or_else(|| uid.to_string(), |(_, name)| name)
    }

    /// The names for numbers that a reply contains, as far as they are found quickly.
    #[doc(hidden)]
    pub async fn account_names(&self, keys: BTreeSet<AccountKey>) -> BTreeMap<AccountKey, String> {
        let (found, _) = self.accounts.find(keys, Instant::now() + NAMES_WITHIN).await;
        found.into_iter().map(|(key, account)| (key, account.name.clone())).collect()
    }

    /// Looks up the accounts that a request selects. So that it cannot list the user database, a
    /// confined and unprivileged caller finds only root, its own groups and their members, and the
    /// owners and groups of those `files` that it can reach. Fails with `TimedOut`.
    #[doc(hidden)]
    pub async fn find_accounts(
        &self,
        user: &User,
        keys: BTreeSet<AccountKey>,
        files: &[Ino],
    ) -> Result<BTreeMap<AccountKey, Arc<HostAccount>>> {
        let (who, deadline) = (&user.who, Instant::now() + ACCOUNTS_WITHIN);
        let find = async |keys| match self.accounts.find(keys, deadline).await {
            (found, true) => Ok(found),
            _ => Err(FsError::new(Code::TimedOut, "the server's user database does not respond")),
        };
        let mut found = find(keys).await?;
        if who.reach.is_whole() || who.may(Privilege::Chown) && !who.reach.read_only {
            return Ok(found);
        }
        let (mut uids, mut gids) = (BTreeSet::from([0, who.uid]), BTreeSet::from([0]));
        let session = self.session(user)?;
        for ino in files {
            if let Ok(attr) = self.find(&session, &Place::File(*ino)).await {
                uids.insert(attr.uid);
                gids.insert(attr.gid);
            }
        }
        let own_groups = who.groups.iter().chain([&who.gid]).map(|gid| AccountKey::Gid(*gid));
        let own_groups = find(own_groups.collect()).await?;
        found.retain(|key, account| match key {
            _ if who.in_group(account.gid) => true,
            AccountKey::Gid(_) | AccountKey::GroupName(_) => gids.contains(&account.id),
            AccountKey::Uid(_) | AccountKey::UserName(_) => {
                uids.contains(&account.id)
                    || own_groups.values().any(|group| group.members.contains(&account.name))
            }
        });
        Ok(found)
    }
}

#[tokio::test]
async fn hanging_database_leaves_the_cached_names() {
    static GATE: Semaphore = Semaphore::const_new(1);
    let database = |_: &AccountKey| {
        drop(tokio::runtime::Handle::current().block_on(GATE.acquire()));
        Some(HostAccount { id: 1, name: "ann".into(), gid: 1, members: Vec::new() })
    };
    let cache = Arc::new(AccountCache { database, ..AccountCache::default() });
    let find = |uids: &[u32], millis| {
        let keys = uids.iter().copied().map(AccountKey::Uid).collect();
        cache.find(keys, Instant::now() + Duration::from_millis(millis))
    };
    assert!(find(&[1], 30_000).await.1);
    let _closed = GATE.acquire().await;
    let (found, is_complete) = find(&[1, 2], 20).await;
    assert_eq!((Vec::from_iter(found.into_keys()), is_complete), (vec![AccountKey::Uid(1)], false));
}
