//! Planned downtime of file stores. While only stores in maintenance are absent, an item may lack
//! one replica without being copied. Any other failure cancels that allowance.

use super::placement::Store;
use super::record::{Holders, newest};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest maintenance that one request can set.
pub const MAINTENANCE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The end of each store's maintenance in Unix seconds, by address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Maintenance(pub BTreeMap<String, i64>);

impl Maintenance {
    /// Parses the stored form. An unreadable line is skipped: its store is then repaired as usual.
    pub fn parse(text: &str) -> Maintenance {
        let window = |line: &str| {
            let (store, until) = line.split_once(' ')?;
            Some((store.to_owned(), until.parse().ok()?))
        };
        Maintenance(text.lines().filter_map(window).collect())
    }

    /// The stored form: one `HOST:PORT SECONDS` per line.
    pub fn text(&self) -> String {
        let lines: Vec<_> =
            self.0.iter().map(|(store, until)| format!("{store} {until}")).collect();
        lines.join("\n")
    }

    /// Removes the windows that have ended, and returns their stores. A window that ends further
    /// ahead than any request can set, with an hour for clock skew, is corrupt and ends too.
    pub fn expire(&mut self, now_s: i64) -> Vec<String> {
        let valid = 1..=MAINTENANCE_MAX.as_secs() as i64 + 3600;
        let has_ended = |_: &String, until: &mut i64| !valid.contains(&until.saturating_sub(now_s));
        self.0.extract_if(.., has_ended).map(|(store, _)| store).collect()
    }

    /// Whether some stores are absent, and all of them are in maintenance.
    pub fn explains<'a>(&self, absent: impl IntoIterator<Item = &'a String>) -> bool {
        let mut absent = absent.into_iter().peekable();
        absent.peek().is_some() && absent.all(|store| self.0.contains_key(store))
    }
}

/// Whether an item can wait for a store in maintenance to return: it lacks at most one replica, and
/// none of its replicas is being drained.
pub fn can_await_return(stores: &[Store], holders: &Holders, replicas: usize) -> bool {
    let Some(newest) = newest(holders) else { return false };
    let current = holders.values().filter(|held| held.age() == newest.age()).count();
    let is_drained = |store: &Store| store.is_leaving && holders.contains_key(&store.address);
    current + 1 >= replicas && !stores.iter().any(is_drained)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stores::ReplicaRecord;

    #[test]
    fn windows_are_stored_and_expire() {
        let mut windows = Maintenance::parse("a:1 100\nb:1 200\nc:1\nd:1 x\ne:1 99999999\n");
        assert_eq!(Maintenance::parse(&windows.text()), windows);
        assert_eq!(windows.expire(99), ["e:1"]);
        assert_eq!(windows.expire(100), ["a:1"]);
        assert_eq!(windows.text(), "b:1 200");
    }

    #[test]
    fn maintenance_explains_only_the_absence_of_its_own_stores() {
        let windows = Maintenance::parse("a 1\nb 1");
        let [a, b, c] = ["a", "b", "c"].map(String::from);
        assert!(windows.explains([&a]) && windows.explains([&a, &b]));
        assert!(!windows.explains([&a, &c]) && !windows.explains([]));
    }

    #[test]
    fn item_waits_only_if_it_lacks_one_replica_and_is_not_being_drained() {
        let record = |born| ReplicaRecord { version: 9, tombstone: false, born };
        let holders = |born| Holders::from([("a".into(), record(1)), ("b".into(), record(born))]);
        assert!(can_await_return(&[], &holders(1), 3));
        assert!(!can_await_return(&[], &holders(1), 4));
        assert!(!can_await_return(&[], &holders(2), 3), "one replica is superseded");
        let a = Store { address: "a".into(), group: String::new(), weight: 0, is_leaving: true };
        assert!(!can_await_return(&[a], &holders(1), 3));
    }
}
