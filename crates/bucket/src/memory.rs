//! A bucket in memory with injected faults, for tests and the simulator.

use crate::{Backend, Page};
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Keys in one page of a listing; few, so that tests have several pages.
const PAGE: usize = 16;

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It takes effect after this time, and is answered.
    Answered(Duration),
    /// It is refused without effect, as during throttling.
    Refused,
    /// It takes effect, and the connection breaks.
    ReplyLost,
    /// It takes effect, and no reply ever arrives.
    Unanswered,
    /// The connection breaks, and it takes effect after this time.
    Delayed(Duration),
}

type Values = BTreeMap<String, Bytes>;

/// The values, and the source of faults.
pub struct Memory {
    /// All keys with their values.
    pub values: Arc<Mutex<Values>>,
    unreadable: Arc<Mutex<BTreeSet<String>>>,
    fate: Box<dyn Fn() -> Fate + Send + Sync>,
}

impl Memory {
    /// An empty bucket that calls `fate` for each request.
    pub fn new(fate: impl Fn() -> Fate + Send + Sync + 'static) -> Arc<Memory> {
        Arc::new(Memory {
            values: Arc::default(),
            unreadable: Arc::default(),
            fate: Box::new(fate),
        })
    }

    /// The same values without faults or delays.
    pub fn reliable(&self) -> Arc<Memory> {
        let fate = Box::new(|| Fate::Answered(Duration::ZERO));
        Arc::new(Memory { values: self.values.clone(), unreadable: self.unreadable.clone(), fate })
    }

    /// Breaks off each download of a key until it is written again, as storage with its own
    /// checksums does for a corrupt value.
    pub fn set_unreadable(&self, key: &str) {
        self.unreadable.lock().insert(key.into());
    }

    fn request<T: Send>(
        &self,
        effect: impl FnOnce(&mut Values) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        let (fate, values) = ((self.fate)(), self.values.clone());
        let apply = move || effect(&mut values.lock());
        Box::pin(async move {
            match fate {
                Fate::Answered(Duration::ZERO) => return apply(),
                Fate::Answered(delay) => {
                    sleep(delay).await;
                    return apply();
                }
                Fate::Refused => {}
                Fate::ReplyLost => drop(apply()),
                Fate::Unanswered => {
                    drop(apply());
                    std::future::pending().await
                }
                Fate::Delayed(delay) => drop(dfs_threads::spawn(async move {
                    sleep(delay).await;
                    drop(apply());
                })),
            }
            Err(FsError::new(Code::Unavailable, format!("injected fault {fate:?}")))
        })
    }
}

impl Backend for Memory {
    fn get(&self, key: String, first: Option<u64>) -> BoxFuture<'_, Result<Bytes>> {
        let is_unreadable = self.unreadable.lock().contains(&key);
        self.request(move |values| {
            let value = values.get(&key).ok_or(FsError::new(Code::NotFound, "NoSuchKey"))?;
            if is_unreadable {
                return Err(FsError::new(Code::Unavailable, "the download broke off"));
            }
            Ok(value.slice(..first.map_or(value.len(), |len| value.len().min(len as usize))))
        })
    }

    fn put(&self, key: String, value: Bytes) -> BoxFuture<'_, Result<()>> {
        let unreadable = self.unreadable.clone();
        self.request(move |values| {
            unreadable.lock().remove(&key);
            values.insert(key, value);
            Ok(())
        })
    }

    fn list(&self, prefix: String, token: Option<String>) -> BoxFuture<'_, Result<Page>> {
        self.request(move |values| {
            let from = values.range(token.unwrap_or_else(|| prefix.clone())..);
            let mut keys = from.take_while(|(key, _)| key.starts_with(&prefix));
            let page = keys.by_ref().take(PAGE).map(|(key, it)| (key.clone(), it.len() as u64));
            Ok(Page { keys: page.collect(), next: keys.next().map(|(key, _)| key.clone()) })
        })
    }

    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, Result<()>> {
        self.request(move |values| {
            keys.iter().for_each(|key| drop(values.remove(key)));
            Ok(())
        })
    }
}
