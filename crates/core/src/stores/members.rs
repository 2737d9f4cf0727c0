//! Who belongs to the cluster and who of them lives, as file stores tell each other. The name server says who belongs;
//! each store counts up a number of its own, and lives as long as others hear of higher ones.
//!
//! The whole list goes along with every exchange. SWIM would spare that, for thousands of stores.

use super::Store;
use crate::time::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// Who says nothing for so long, two of its beats, is gone: for the name server and for other stores.
pub const GONE: Duration = Duration::from_secs(31);
/// Stores that are remembered.
const MAX: usize = 10_000;

/// What is told of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    /// Who it is.
    pub store: Store,
    /// Its own number.
    pub beat: u64,
    /// For how long the teller has not heard of a higher one.
    pub silent: Duration,
}

#[derive(Clone, Debug)]
struct Member {
    store: Store,
    beat: u64,
    heard: BootTime,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Members {
    /// The store that has this list.
    me: String,
    beat: u64,
    known: BTreeMap<String, Member>,
}

impl Members {
    /// Those of the store `me`, which knows nobody.
    pub fn new(me: &str) -> Members {
        Members { me: me.to_owned(), beat: 0, known: BTreeMap::new() }
    }

    /// The name server says who belongs, and lives.
    pub fn list(&mut self, stores: Vec<Store>, now: BootTime) {
        let old = std::mem::take(&mut self.known);
        for store in stores.into_iter().take(MAX) {
            let beat = old.get(&store.address).map_or(0, |member| member.beat);
            self.known.insert(store.address.clone(), Member { store, beat, heard: now });
        }
    }

    /// What a store says of itself and of others.
    pub fn merge(&mut self, told: Vec<Told>, now: BootTime) {
        for Told { store, beat, silent } in told {
            if store.address == self.me {
                // From before the last start: it counts on from there.
                self.beat = self.beat.max(beat);
            }
            let is_full = self.known.len() >= MAX;
            match self.known.get_mut(&store.address) {
                // One that was away for long may count from the beginning again.
                Some(member)
                    if beat > member.beat
                        || now.since(member.heard) >= GONE
                            && silent < GONE
                            && beat != member.beat =>
                {
                    let heard = member.heard.max(now - silent);
                    *member = Member { store, beat, heard };
                }
                Some(_) => {}
                None if is_full || silent >= GONE => {}
                None => {
                    let heard = now - silent;
                    self.known.insert(store.address.clone(), Member { store, beat, heard });
                }
            }
        }
    }

    /// What this store tells another one: all that live, itself with a new number.
    pub fn tell(&mut self, now: BootTime) -> Vec<Told> {
        self.beat += 1;
        if let Some(me) = self.known.get_mut(&self.me) {
            (me.beat, me.heard) = (self.beat, now);
        }
        let told = |member: &Member| {
            let silent = now.since(member.heard);
            Told { store: member.store.clone(), beat: member.beat, silent }
        };
        self.known.values().map(told).filter(|told| told.silent < GONE).collect()
    }

    /// All that live.
    pub fn alive(&self, now: BootTime) -> Vec<Store> {
        let alive = self.known.values().filter(|member| now.since(member.heard) < GONE);
        alive.map(|member| member.store.clone()).collect()
    }

    /// Another one, as `random` decides. Silent ones, too: two that were cut off from each other find together.
    pub fn other(&self, random: usize) -> Option<&str> {
        let others: Vec<_> = self.known.keys().filter(|address| **address != self.me).collect();
        others.get(random % others.len().max(1)).map(|address| address.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(Duration::from_secs(seconds))
    }

    fn store(address: &str) -> Store {
        Store { address: address.into(), group: String::new(), weight: 1, is_leaving: false }
    }

    fn alive(members: &Members, now: u64) -> Vec<String> {
        members.alive(at(now)).into_iter().map(|store| store.address).collect()
    }

    fn tell(from: &mut Members, to: &mut Members, now: u64) {
        to.merge(from.tell(at(now)), at(now));
    }

    #[test]
    fn members_live_as_long_as_somebody_hears_of_them() {
        let all = || ["a", "b", "c"].map(store).to_vec();
        let [mut a, mut b, mut c] = ["a", "b", "c"].map(Members::new);
        [&mut a, &mut b, &mut c].into_iter().for_each(|members| members.list(all(), at(0)));
        for now in (0..100).step_by(10) {
            // The second one stands between the others, and the third dies.
            if now < 30 {
                tell(&mut c, &mut b, now);
            }
            tell(&mut a, &mut b, now);
            tell(&mut b, &mut a, now);
            let known = if now <= 50 { &["a", "b", "c"][..] } else { &["a", "b"] };
            assert_eq!(alive(&a, now), known, "{now}");
        }
        // It is started again, and counts from the beginning.
        let mut c = Members::new("c");
        c.list(all(), at(100));
        tell(&mut c, &mut b, 100);
        assert_eq!(alive(&b, 100), ["a", "b", "c"]);
    }

    #[test]
    fn store_that_was_started_again_counts_on() {
        let [mut b, mut c] = ["b", "c"].map(Members::new);
        b.list(["b", "c"].map(store).to_vec(), at(0));
        c.list(["b", "c"].map(store).to_vec(), at(0));
        (0..9).for_each(|now| tell(&mut c, &mut b, now));
        let mut c = Members::new("c");
        tell(&mut b, &mut c, 20);
        assert_eq!(alive(&c, 20), ["b", "c"], "it learns of the others from one of them");
        tell(&mut c, &mut b, 20);
        assert_eq!(alive(&b, 45), ["b", "c"], "its number is a new one");
        assert_eq!((b.other(3), b.other(4)), (Some("c"), Some("c")));
        assert_eq!(Members::new("a").other(1), None);
    }
}
