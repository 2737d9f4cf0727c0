//! Persistent locks: reader-writer locks on an inode that last until released, even if the holder
//! exits.

/// The owner of a lock: a user and the name that the user's program reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The user.
    pub uid: u32,
    /// The name of the program.
    pub client: String,
}

/// The holder of a lock on a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The owner.
    pub owner: Owner,
    /// Whether the lock is exclusive.
    pub write: bool,
    /// Reentrant hold count; the lock is released at zero.
    pub count: u32,
}

/// All holders of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders(pub Vec<Holder>);

impl Holders {
    /// Acquires the lock, reentrantly. A sole reader may upgrade to writing. Fails with the
    /// conflicting holder.
    pub fn take(&mut self, owner: &Owner, write: bool) -> Result<(), &Holder> {
        let in_the_way = |other: &Holder| other.owner != *owner && (write || other.write);
        if let Some(at) = self.0.iter().position(in_the_way) {
            return Err(&self.0[at]);
        }
        match self.0.iter_mut().find(|holder| holder.owner == *owner) {
            Some(own) => {
                own.write |= write;
                own.count += 1;
            }
            None => self.0.push(Holder { owner: owner.clone(), write, count: 1 }),
        }
        Ok(())
    }

    /// Releases one hold. Returns false if `owner` has none.
    pub fn release(&mut self, owner: &Owner) -> bool {
        let Some(at) = self.0.iter().position(|holder| holder.owner == *owner) else {
            return false;
        };
        self.0[at].count -= 1;
        if self.0[at].count == 0 {
            self.0.remove(at);
        }
        true
    }

    /// A holder that prevents `writer` from writing the file.
    pub fn against(&self, writer: &Owner) -> Option<&Holder> {
        self.0.iter().find(|holder| holder.owner != *writer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn owner(number: u32) -> Owner {
        Owner { uid: number / 2, client: (number % 2).to_string() }
    }

    proptest! {
        #[test]
        fn one_writes_or_all_read(steps in prop::collection::vec((0..4u32, 0..3u8), 1..60)) {
            let mut holders = Holders::default();
            // Each owner's hold count, and whether it has locked for writing.
            let mut model = [(0u32, false); 4];
            for (who, verb) in steps {
                let owner = owner(who);
                let others = |wanted: &dyn Fn(&(u32, bool)) -> bool| {
                    (0..4).any(|other| other != who && wanted(&model[other as usize]))
                };
                let (any, writer) = (others(&|one| one.0 > 0), others(&|one| one.0 > 0 && one.1));
                prop_assert_eq!(holders.against(&owner).is_some(), any);
                if verb == 2 {
                    let own = &mut model[who as usize];
                    prop_assert_eq!(holders.release(&owner), own.0 > 0);
                    *own = (own.0.saturating_sub(1), own.1 && own.0 > 1);
                    continue;
                }
                let write = verb == 1;
                let free = if write { !any } else { !writer };
                prop_assert_eq!(holders.take(&owner, write).is_ok(), free);
                if free {
                    let own = &mut model[who as usize];
                    *own = (own.0 + 1, own.1 || write);
                }
            }
            prop_assert_eq!(holders.0.len(), model.iter().filter(|one| one.0 > 0).count());
        }
    }
}
