//! The file stores that are sending their lists of replicas.

use std::collections::BTreeMap;

/// The last listing of each store. A new one replaces its predecessor, whose parts are then refused.
#[derive(Default)]
pub(super) struct Listings {
    by_store: BTreeMap<String, Listing>,
    begun: u32,
}

#[derive(PartialEq, Eq)]
struct Listing {
    number: u64,
    is_complete: bool,
}

impl Listings {
    /// Begins a listing and returns its number, which no other leader epoch uses.
    pub(super) fn begin(&mut self, store: &str, epoch: u32) -> u64 {
        self.begun = self.begun.wrapping_add(1);
        let number = u64::from(epoch) << 32 | u64::from(self.begun);
        self.by_store.insert(store.to_owned(), Listing { number, is_complete: false });
        number
    }

    /// Whether this listing has begun, and has neither ended nor been replaced.
    pub(super) fn is_running(&self, store: &str, number: u64) -> bool {
        self.by_store.get(store) == Some(&Listing { number, is_complete: false })
    }

    /// Whether this is the store's last listing, and all its parts have arrived.
    pub(super) fn is_complete(&self, store: &str, number: u64) -> bool {
        self.by_store.get(store) == Some(&Listing { number, is_complete: true })
    }

    /// The last part of the store's listing has arrived.
    pub(super) fn complete(&mut self, store: &str) {
        self.by_store.get_mut(store).into_iter().for_each(|listing| listing.is_complete = true);
    }

    /// Forgets the store's listing.
    pub(super) fn remove(&mut self, store: &str) {
        self.by_store.remove(store);
    }

    /// Whether the store's list is still arriving.
    pub(super) fn contains(&self, store: &str) -> bool {
        self.by_store.get(store).is_some_and(|listing| !listing.is_complete)
    }

    /// The stores whose lists are still arriving.
    pub(super) fn stores(&self) -> impl Iterator<Item = &String> {
        self.by_store.iter().filter(|(_, listing)| !listing.is_complete).map(|(store, _)| store)
    }
}
