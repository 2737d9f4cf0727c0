//! Hot keys: keys with so many holders and changes that promises cost more than they save (3.4).

use crate::BootTime;
use crate::callback::event::Config;
use crate::callback::key::Key;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Heat {
    since: BootTime,
    changes: u32,
    hot_until: BootTime,
}

/// Recently changed keys that have many holders.
#[derive(Debug, Default)]
pub(super) struct HeatMap {
    keys: BTreeMap<Key, Heat>,
    /// Times at which to check whether an entry has expired; one per change in the window.
    checks: VecDeque<(BootTime, Key)>,
}

impl HeatMap {
    /// Records a change to a key that has `holders` holders. Returns whether the key is now hot.
    pub fn changed(&mut self, now: BootTime, key: Key, holders: usize, config: &Config) -> bool {
        self.expire(now);
        if holders <= config.hot_holders {
            return self.is_hot(now, key);
        }
        let fresh = || Heat { since: now, changes: 0, hot_until: now };
        let heat = self.keys.entry(key).or_insert_with(fresh);
        if now.since(heat.since) >= WINDOW {
            heat.since = now;
            heat.changes = 0;
        }
        heat.changes += 1;
        if heat.changes > config.hot_changes_per_second {
            heat.hot_until = now + config.hot_pause;
        }
        self.checks.push_back((now + WINDOW + config.hot_pause, key));
        self.is_hot(now, key)
    }

    /// Whether the key is hot, which suspends promises on it.
    pub fn is_hot(&self, now: BootTime, key: Key) -> bool {
        self.keys.get(&key).is_some_and(|heat| now < heat.hot_until)
    }

    fn expire(&mut self, now: BootTime) {
        while let Some(&(at, key)) = self.checks.front() {
            if now < at {
                break;
            }
            self.checks.pop_front();
            let idle = |heat: &Heat| now >= heat.hot_until && now.since(heat.since) >= WINDOW;
            if self.keys.get(&key).is_some_and(idle) {
                self.keys.remove(&key);
            }
        }
    }
}
