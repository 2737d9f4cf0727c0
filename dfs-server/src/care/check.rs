//! Looking for damage (`dfs_core::fsck`): all rows as of one moment, then the objects that they refer to.

use super::repair::repair;
use crate::filestore::{Depth, Health, ObjectStore};
use crate::metastore::{MetaStore, Row};
use crate::nameserver::NameServer;
use crate::nameserver::moment::Moment;
use crate::paths;
use dfs_core::fsck::{Checked, Damage, Tree, Use};
use dfs_core::range::Range;
use dfs_core::{Ino, Result};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long a look at objects takes before it is told how far it is.
const STEP: Duration = Duration::from_millis(200);

/// What to do in a check.
#[derive(Clone, Copy, Debug)]
pub struct Wish {
    /// Read all content.
    pub data: bool,
    /// Repair what can be repaired without loss. One check at a time may do that: counts are corrected by what
    /// was wrong with them.
    pub repair: bool,
    /// Bytes of content to read in a second at most; 0: no limit.
    pub rate: u64,
}

/// Damage, and whom it hurts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// What is wrong; none: `what` says all that is known.
    pub damage: Option<Damage>,
    /// The same in words.
    pub what: String,
    /// A name of what is hurt, from the root on; none leads there if it has none.
    pub path: Option<Vec<u8>>,
    /// What was done about it.
    pub repaired: Option<String>,
}

/// A check of a server that serves.
pub struct Check {
    moment: Moment,
    wish: Wish,
    /// Of the tree; told first.
    first: Option<Vec<Found>>,
    /// The objects.
    pub contents: Contents,
    /// Number of inodes.
    pub inodes: u64,
}

impl Check {
    /// Reads the tree as of one moment. Blocks nobody.
    pub async fn begin(server: &Arc<NameServer>, wish: Wish) -> Result<Check> {
        let (moment, (checked, mut first)) = server.moment(read_rows).await?;
        let mut damages = checked.damages;
        for ino in checked.removed {
            if server.is_forgotten(ino).await? {
                damages.push(Damage::Removed { ino });
            }
        }
        // Repairs of names change counts, which must be right by then.
        let is_count =
            |damage: &Damage| matches!(damage, Damage::Links { .. } | Damage::Entries { .. });
        damages.sort_by_key(|damage| !is_count(damage));
        first.extend(named(&*server.store, damages)?);
        let depth = if wish.data { Depth::Content } else { Depth::Footers };
        let objects = server.objects.local().clone();
        let contents = Contents::new(objects, depth, checked.uses, wish.rate);
        Ok(Check { moment, wish, first: Some(first), contents, inodes: checked.inodes })
    }

    /// Looks at some more and says what is wrong there; `None`: that was all. Blocks on the disk.
    pub async fn next(&mut self) -> Result<Option<Vec<Found>>> {
        let server = &self.moment.server;
        let mut found = match self.first.take() {
            Some(first) => first,
            None => match self.contents.next().await {
                Some(damages) => named(&*server.store, damages)?,
                None => return Ok(None),
            },
        };
        if self.wish.repair {
            for found in &mut found {
                let Some(damage) = &found.damage else { continue };
                match repair(server, damage).await {
                    Ok(done) => found.repaired = done,
                    Err(error) => found.what += &format!("; not repaired: {error}"),
                }
            }
        }
        Ok(Some(found))
    }
}

/// Reads all rows. Those that cannot be read are the second part. Fails with `Io` if the store cannot be
/// walked.
pub fn read_rows(store: &dyn MetaStore) -> Result<(Checked, Vec<Found>)> {
    let (mut tree, mut unreadable) = (Tree::default(), Vec::new());
    store.each_row(&mut |row| match row {
        Ok(Row::Inode(row)) => tree.inode(&row.attr, row.unit),
        Ok(Row::Name(entry)) => tree.name(entry.dir, entry.name, entry.ino, entry.kind),
        Ok(Row::Stripe(ino, index, extents)) => tree.stripe(ino, index, &extents),
        Err(error) => {
            unreadable.push(Found {
                damage: None,
                what: error.message,
                path: None,
                repaired: None,
            });
        }
    })?;
    Ok((tree.finish(), unreadable))
}

/// Finds out whom damage hurts. Reads every name there is, if there is any.
pub fn named(store: &dyn MetaStore, damages: Vec<Damage>) -> Result<Vec<Found>> {
    if damages.is_empty() {
        return Ok(Vec::new());
    }
    let hurt = damages.iter().map(Damage::ino).collect();
    let paths: BTreeMap<_, _> = paths::paths_to(store, hurt, Ino::ROOT)?.into_iter().collect();
    let found = |damage: Damage| Found {
        what: damage.to_string(),
        path: paths.get(&damage.ino()).map(|path| paths::Place::Path(path.clone()).path()),
        damage: Some(damage),
        repaired: None,
    };
    Ok(damages.into_iter().map(found).collect())
}

/// The objects that files need, looked at one after the other.
pub struct Contents {
    objects: ObjectStore,
    depth: Depth,
    /// By object.
    uses: Vec<Use>,
    at: usize,
    pace: Pace,
    /// Bytes of files that were looked at.
    pub done: u64,
    /// Bytes to look at.
    pub all: u64,
}

impl Contents {
    /// Content is read at no more than so many bytes in a second; 0: as fast as it goes.
    pub fn new(objects: ObjectStore, depth: Depth, uses: Vec<Use>, rate: u64) -> Contents {
        let all = uses.iter().map(|used| used.range.len()).sum();
        let pace = Pace { rate, began: Instant::now(), bytes: 0 };
        Contents { objects, depth, uses, at: 0, pace, done: 0, all }
    }

    /// Looks at some more; `None`: that was all.
    pub async fn next(&mut self) -> Option<Vec<Damage>> {
        let (began, mut damages) = (Instant::now(), Vec::new());
        if self.at == self.uses.len() {
            return None;
        }
        while let Some(first) = self.uses.get(self.at).filter(|_| began.elapsed() < STEP) {
            let object = first.object;
            let same = self.uses[self.at..].iter().take_while(|used| used.object == object);
            let health = self.objects.examine(object, self.depth);
            for used in same {
                damages.extend(hurt(used, &health));
                self.done += used.range.len();
                self.at += 1;
            }
            if self.depth == Depth::Content {
                self.pace.keep(health.len).await;
            }
        }
        Some(damages)
    }
}

/// What the health of its object means for a file.
fn hurt(used: &Use, health: &Health) -> Vec<Damage> {
    if let Some(why) = health.lost {
        return used.hurt_by(Range::ALL, why).into_iter().collect();
    }
    let short = used.hurt_by(Range::new(health.len, u64::MAX), "is too short");
    let bad = health.bad.iter();
    let bad = bad.filter_map(|bad| used.hurt_by(*bad, "is not as it was written"));
    short.into_iter().chain(bad).collect()
}

/// Holds back who reads faster than he may.
struct Pace {
    rate: u64,
    began: Instant,
    bytes: u64,
}

impl Pace {
    async fn keep(&mut self, bytes: u64) {
        if self.rate == 0 {
            return;
        }
        self.bytes += bytes;
        let due = Duration::from_secs_f64(self.bytes as f64 / self.rate as f64);
        sleep(due.saturating_sub(self.began.elapsed())).await;
    }
}
