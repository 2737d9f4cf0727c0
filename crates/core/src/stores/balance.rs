//! Decides which replicas move from fuller file stores to emptier ones.
//!
//! A store's share is the part of all data that corresponds to its capacity. A replica moves only
//! from a store above its share to one below it, and only to where placement would put it today.
//! Readers therefore find it without a lookup, and data that was just written stays where it is.

use super::placement::{Key, Store, ranked};
use crate::limits::STRIPE_UNIT;
use std::collections::BTreeSet;

/// A store is balanced within its share divided by this, or within the size of one object.
const TOLERANCE: u64 = 10;

/// A file store and its space, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    /// The store.
    pub store: Store,
    /// The size of its replicas.
    pub stored: u64,
    /// Its free space.
    pub free: u64,
}

impl Load {
    fn capacity(&self) -> f64 {
        self.stored as f64 + self.free as f64
    }
}

/// The move of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The store that drops it.
    pub from: String,
    /// The store that receives it.
    pub to: String,
}

#[derive(Clone, Debug)]
struct Account {
    store: Store,
    /// Bytes above its share; negative below it.
    excess: i128,
    tolerance: i128,
}

/// How far each store is from its share, including the moves planned so far.
#[derive(Clone, Debug)]
pub struct Balance {
    accounts: Vec<Account>,
    /// The stores with the weights by which moves are judged.
    placement: Vec<Store>,
}

impl Balance {
    /// Computes the shares. Draining stores and those that report no space take no part.
    pub fn new(loads: &[Load], replicas: usize) -> Balance {
        let members =
            || loads.iter().filter(|load| !load.store.is_leaving && load.capacity() > 0.0);
        let mut stored: f64 = members().map(|load| load.stored as f64).sum();
        // A store holds one replica of an item at most. The others share what a large one cannot.
        let most = stored / replicas.min(members().count()).max(1) as f64;
        let mut capacities: Vec<f64> = members().map(Load::capacity).collect();
        capacities.sort_by(|a, b| b.total_cmp(a));
        let (mut rest, mut utilization) = (capacities.iter().sum::<f64>(), 0.0);
        for capacity in capacities {
            utilization = stored / rest.max(capacity);
            if capacity * utilization <= most {
                break;
            }
            (stored, rest) = (stored - most, rest - capacity);
        }
        let account = |load: &Load| {
            let share = (load.capacity() * utilization).min(most).round() as u64;
            let tolerance = (share / TOLERANCE).max(STRIPE_UNIT).into();
            let excess = i128::from(load.stored) - i128::from(share);
            Account { store: load.store.clone(), excess, tolerance }
        };
        let accounts: Vec<_> = members().map(account).collect();
        // Weights flicker by one step as free space changes. That must not make a replica move.
        let biased = |Load { store, .. }: &Load| {
            let account = accounts.iter().find(|account| account.store.address == store.address);
            let weight = match account {
                Some(account) if store.weight > 0 && account.excess > 0 => store.weight + 1,
                Some(_) if store.weight > 1 => store.weight - 1,
                _ => store.weight,
            };
            Store { weight, ..store.clone() }
        };
        Balance { placement: loads.iter().map(biased).collect(), accounts }
    }

    /// Whether a store is outside its tolerance, or is full although it has more than its share.
    pub fn is_uneven(&self) -> bool {
        let has_room = |account: &Account| account.store.weight > 0;
        let is_off = |account: &Account| {
            account.excess.abs() > account.tolerance || !has_room(account) && account.excess > 0
        };
        self.accounts.iter().any(is_off)
            && self.accounts.iter().any(|account| has_room(account) && account.excess < 0)
    }

    /// Whether every store is so close to its share that a run should end. This is stricter than
    /// [`Balance::is_uneven`], so that the next write does not start another run.
    pub fn is_level(&self) -> bool {
        let is_close = |account: &Account| account.excess.abs() <= account.tolerance / 4;
        self.accounts.iter().all(is_close) && !self.is_uneven()
    }

    /// The bytes that would have to move for every store to have exactly its share.
    pub fn excess_bytes(&self) -> u64 {
        let excess: i128 = self.accounts.iter().map(|account| account.excess.max(0)).sum();
        excess.try_into().unwrap_or(u64::MAX)
    }

    /// Whether so little has changed since `earlier` that another search would find nothing new.
    pub fn resembles(&self, earlier: &Balance) -> bool {
        let is_alike = |(now, then): (&Account, &Account)| {
            (&now.store.address, &now.store.group) == (&then.store.address, &then.store.group)
                && (now.store.weight == 0) == (then.store.weight == 0)
                && now.store.weight.abs_diff(then.store.weight) <= 1
                && (now.excess - then.excess).abs() <= now.tolerance
        };
        self.accounts.len() == earlier.accounts.len()
            && self.accounts.iter().zip(&earlier.accounts).all(is_alike)
    }

    /// Plans and accounts for a move of an item of `len` bytes, if one improves the balance. The
    /// item keeps its number of replicas, and at least its number of failure domains.
    pub fn plan(&mut self, key: Key, holders: &[&str], len: u64) -> Option<Move> {
        let index = |address: &str| self.accounts.iter().position(|a| a.store.address == address);
        let held: Vec<usize> = holders.iter().map(|store| index(store)).collect::<Option<_>>()?;
        let preferred = ranked(&self.placement, key).into_iter().take(held.len());
        let preferred = preferred.filter(|store| store.weight > 0);
        let preferred: Vec<usize> = preferred.filter_map(|store| index(&store.address)).collect();
        let excess = |index: usize| self.accounts[index].excess;
        let sources = held.iter().filter(|from| !preferred.contains(from) && excess(**from) > 0);
        let targets = preferred.iter().filter(|to| !held.contains(to) && excess(**to) < 0);
        let (from, to) = sources
            .flat_map(|from| targets.clone().map(move |to| (*from, *to)))
            // Each move lowers the sum of the squared excesses, so moves cannot cycle.
            .filter(|(from, to)| excess(*from) - excess(*to) > i128::from(len))
            .filter(|(from, to)| {
                let after = held.iter().map(|index| if index == from { to } else { index });
                self.domains(after) >= self.domains(held.iter())
            })
            .max_by_key(|(from, to)| excess(*from) - excess(*to))?;
        self.accounts[from].excess -= i128::from(len);
        self.accounts[to].excess += i128::from(len);
        let address = |index: usize| self.accounts[index].store.address.clone();
        Some(Move { from: address(from), to: address(to) })
    }

    /// The number of failure domains of some accounts.
    fn domains<'a>(&self, indexes: impl Iterator<Item = &'a usize>) -> usize {
        let domain = |index: &usize| self.accounts[*index].store.domain();
        indexes.map(domain).collect::<BTreeSet<_>>().len()
    }
}

#[cfg(test)]
mod tests;
