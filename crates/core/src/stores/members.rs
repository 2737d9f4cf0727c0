//! Cluster membership and liveness, spread by gossip among file stores. The name server defines the
//! members. Each store increments its own heartbeat counter, and counts as alive while others see
//! it grow.
//!
//! Every exchange carries the whole list. Thousands of stores would need SWIM instead.

use super::Store;
use crate::time::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// A store that is silent this long (two heartbeats) counts as dead, for the name server and for
/// other stores.
pub const MEMBER_TIMEOUT: Duration = Duration::from_secs(31);
/// Maximum number of stores remembered.
const MAX: usize = 10_000;

/// A gossip report about one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberReport {
    /// The store.
    pub store: Store,
    /// Its heartbeat counter.
    pub beat: u64,
    /// Time since the sender last saw the counter grow.
    pub silent: Duration,
}

#[derive(Clone, Debug)]
struct Member {
    store: Store,
    heartbeat: u64,
    last_seen: BootTime,
}

/// One store's view of the membership.
#[derive(Clone, Debug)]
pub struct Members {
    /// The address of this store.
    own_address: String,
    heartbeat: u64,
    known: BTreeMap<String, Member>,
}

impl Members {
    /// An empty view for the store `own_address`.
    pub fn new(own_address: &str) -> Members {
        Members { own_address: own_address.to_owned(), heartbeat: 0, known: BTreeMap::new() }
    }

    /// Replaces the view with the name server's list of live members.
    pub fn list(&mut self, stores: Vec<Store>, now: BootTime) {
        let old = std::mem::take(&mut self.known);
        for store in stores.into_iter().take(MAX) {
            let heartbeat = old.get(&store.address).map_or(0, |member| member.heartbeat);
            self.known.insert(store.address.clone(), Member { store, heartbeat, last_seen: now });
        }
    }

    /// Merges the reports of another store.
    pub fn merge(&mut self, reports: Vec<MemberReport>, now: BootTime) {
        for MemberReport { store, beat: heartbeat, silent } in reports {
            if store.address == self.own_address {
                // Continue from the counter that this store had before it restarted.
                self.heartbeat = self.heartbeat.max(heartbeat);
            }
            let is_full = self.known.len() >= MAX;
            match self.known.get_mut(&store.address) {
                // A store that was down for long may have restarted its counter.
                Some(member)
                    if heartbeat > member.heartbeat
                        || now.since(member.last_seen) >= MEMBER_TIMEOUT
                            && silent < MEMBER_TIMEOUT
                            && heartbeat != member.heartbeat =>
                {
                    let last_seen = member.last_seen.max(now - silent);
                    *member = Member { store, heartbeat, last_seen };
                }
                Some(_) => {}
                None if is_full || silent >= MEMBER_TIMEOUT => {}
                None => {
                    let last_seen = now - silent;
                    self.known
                        .insert(store.address.clone(), Member { store, heartbeat, last_seen });
                }
            }
        }
    }

    /// Increments this store's heartbeat and returns reports on all live members.
    pub fn gossip(&mut self, now: BootTime) -> Vec<MemberReport> {
        self.heartbeat += 1;
        if let Some(own) = self.known.get_mut(&self.own_address) {
            (own.heartbeat, own.last_seen) = (self.heartbeat, now);
        }
        let report = |member: &Member| {
            let silent = now.since(member.last_seen);
            MemberReport { store: member.store.clone(), beat: member.heartbeat, silent }
        };
        self.known.values().map(report).filter(|report| report.silent < MEMBER_TIMEOUT).collect()
    }

    /// The live members.
    pub fn alive(&self, now: BootTime) -> Vec<Store> {
        let alive =
            self.known.values().filter(|member| now.since(member.last_seen) < MEMBER_TIMEOUT);
        alive.map(|member| member.store.clone()).collect()
    }

    /// Picks a gossip peer by `random`. Silent members are included, so that partitions heal.
    pub fn other(&self, random: usize) -> Option<&str> {
        let others: Vec<_> =
            self.known.keys().filter(|address| **address != self.own_address).collect();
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

    fn send_gossip(from: &mut Members, to: &mut Members, now: u64) {
        to.merge(from.gossip(at(now)), at(now));
    }

    #[test]
    fn member_stays_alive_while_any_store_sees_its_heartbeat() {
        let all = || ["a", "b", "c"].map(store).to_vec();
        let [mut a, mut b, mut c] = ["a", "b", "c"].map(Members::new);
        [&mut a, &mut b, &mut c].into_iter().for_each(|members| members.list(all(), at(0)));
        for now in (0..100).step_by(10) {
            // "b" relays between the others, and "c" dies.
            if now < 30 {
                send_gossip(&mut c, &mut b, now);
            }
            send_gossip(&mut a, &mut b, now);
            send_gossip(&mut b, &mut a, now);
            let known = if now <= 50 { &["a", "b", "c"][..] } else { &["a", "b"] };
            assert_eq!(alive(&a, now), known, "{now}");
        }
        // "c" restarts with a fresh counter.
        let mut c = Members::new("c");
        c.list(all(), at(100));
        send_gossip(&mut c, &mut b, 100);
        assert_eq!(alive(&b, 100), ["a", "b", "c"]);
    }

    #[test]
    fn restarted_store_continues_its_heartbeat_counter() {
        let [mut b, mut c] = ["b", "c"].map(Members::new);
        b.list(["b", "c"].map(store).to_vec(), at(0));
        c.list(["b", "c"].map(store).to_vec(), at(0));
        (0..9).for_each(|now| send_gossip(&mut c, &mut b, now));
        let mut c = Members::new("c");
        send_gossip(&mut b, &mut c, 20);
        assert_eq!(alive(&c, 20), ["b", "c"], "it learns of the others from one of them");
        send_gossip(&mut c, &mut b, 20);
        assert_eq!(alive(&b, 45), ["b", "c"], "its heartbeat counts as new");
        assert_eq!((b.other(3), b.other(4)), (Some("c"), Some("c")));
        assert_eq!(Members::new("a").other(1), None);
    }
}
