//! Repairs the findings of `dfs_core::fsck`. No content or inode is ever deleted.
//!
//! The tree may have changed since the check. Counts are corrected by the error found then, which
//! later changes preserve. Everything else is repaired only if it is unchanged.

use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict, rules};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::attr::Kind;
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::fsck::Inconsistency;
use dfs_core::name::Name;
use dfs_core::quota::Enforcement;
use dfs_core::{Code, FsError, Ino, Result};

/// Repairs one inconsistency.
#[derive(Clone, Debug)]
pub struct Repair {
    /// What is wrong.
    pub damage: Inconsistency,
    /// The directory into which an unreachable inode is linked.
    pub found_in: Ino,
}

impl Repair {
    /// The name under which an unreachable inode is linked.
    pub fn name_of(ino: Ino) -> Name {
        Name::new(format!("#{ino}").as_bytes()).expect("a number is a name")
    }

    /// Whether there is still something to correct.
    fn is_due(&self, cx: &Context<'_>, view: &dyn Read) -> Result<bool> {
        let entry = |dir, name, ino| -> Result<_> {
            let entry = resolve::entry(cx.cookie_key, view, dir, name)?;
            Ok(entry.filter(|entry| entry.ino == ino))
        };
        let row = |ino| -> Result<_> { Ok(view.inode(ino)?.map(|row| row.attr)) };
        Ok(match &self.damage {
            Inconsistency::Nowhere { dir, name, ino } => {
                entry(*dir, name, *ino)?.is_some() && row(*ino)?.is_none()
            }
            Inconsistency::Kind { dir, name, ino } => {
                match (entry(*dir, name, *ino)?, row(*ino)?) {
                    (Some(entry), Some(attr)) => entry.kind != attr.kind,
                    _ => false,
                }
            }
            Inconsistency::Links { ino, said, .. } => {
                row(*ino)?.is_some_and(|a| a.nlink > 0 || *said == 0)
            }
            Inconsistency::Entries { dir, .. } => row(*dir)?.is_some(),
            Inconsistency::Parent { dir, said, .. } => {
                row(*dir)?.is_some_and(|a| a.parent == *said)
            }
            Inconsistency::Unnamed { ino, said } => {
                let taken =
                    resolve::entry(cx.cookie_key, view, self.found_in, &Self::name_of(*ino))?;
                taken.is_none() && row(*ino)?.is_some_and(|a| a.nlink == *said)
            }
            other => return Err(unrepairable(other)),
        })
    }
}

fn unrepairable(damage: &Inconsistency) -> FsError {
    FsError::new(Code::NotSupported, format!("cannot repair automatically: {damage}"))
}

/// The current count, corrected by the error that the check found.
fn corrected(now: u64, said: u64, found: u64) -> u64 {
    now.saturating_add(found).saturating_sub(said)
}

impl Op for Repair {
    constants!(verb = "repair", grows = false, quota_rule = Enforcement::Exempt);

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        let intents = match &self.damage {
            Inconsistency::Nowhere { dir, name, ino } | Inconsistency::Kind { dir, name, ino } => {
                Intents::of_name(*dir, name).attr(*ino)
            }
            Inconsistency::Unnamed { ino, .. } => {
                Intents::of_name(self.found_in, &Self::name_of(*ino)).attr(*ino)
            }
            other => Intents::of_attr(other.ino()),
        };
        Ok(intents.done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        if !self.is_due(cx, view)? {
            return Ok(Verdict::Done(Outcome::default()));
        }
        let mut items = match &self.damage {
            Inconsistency::Nowhere { dir, name, .. } | Inconsistency::Kind { dir, name, .. } => {
                rules::names_items(*dir, &[name])
            }
            Inconsistency::Unnamed { ino, .. } => {
                rules::names_items(self.found_in, &[&Self::name_of(*ino)])
            }
            _ => Vec::new(),
        };
        items.push(Item::Attr { ino: self.damage.ino() });
        Ok(Verdict::Change(items))
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let object = match &self.damage {
            Inconsistency::Nowhere { dir, name, .. } => {
                let entry = txn.known_entry(cx, *dir, name)?;
                txn.batch.dentries.insert((*dir, entry.cookie), None);
                // Its counts may be wrong, too.
                txn.change(*dir, |attr| {
                    attr.size = attr.size.saturating_sub(1);
                    let links = u32::from(entry.kind == Kind::Directory);
                    attr.nlink = attr.nlink.saturating_sub(links);
                })?;
                txn.names_changed(*dir)?
            }
            Inconsistency::Kind { dir, name, ino } => {
                let child = txn.attr(*ino)?;
                txn.set_name(cx, *dir, name, &child)?;
                txn.names_changed(*dir)?
            }
            Inconsistency::Links { ino, said, found } => txn.change(*ino, |attr| {
                let links = corrected(attr.nlink.into(), (*said).into(), (*found).into());
                attr.nlink = links.clamp(1, u32::MAX.into()) as u32;
            })?,
            Inconsistency::Entries { dir, said, found } => {
                txn.change(*dir, |attr| attr.size = corrected(attr.size, *said, *found))?
            }
            Inconsistency::Parent { dir, found, .. } => {
                txn.change(*dir, |attr| attr.parent = *found)?
            }
            Inconsistency::Unnamed { ino, .. } => {
                let child = txn.change(*ino, |attr| match attr.kind {
                    Kind::Directory => attr.parent = self.found_in,
                    _ => attr.nlink = 1,
                })?;
                txn.set_name(cx, self.found_in, &Self::name_of(*ino), &child)?;
                txn.names_changed(self.found_in)?
            }
            other => return Err(unrepairable(other)),
        };
        Ok(Outcome::of(object))
    }
}
