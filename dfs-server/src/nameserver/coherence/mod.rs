//! Cache coherence: callback promises, invalidations, directory delegations and watchers.
//!
//! A promise is registered before the state is read, and a change is committed only after every
//! other holder of a promise has acknowledged its invalidation or has lapsed (I5, I6).
//!
//! Reads obtain their promises here. A mutation registers its intents, sends its invalidations and
//! waits; after the commit, its items go to the watchers through `changes`. `delegations` records
//! the delegates for crash recovery, and `holders` reports which clients cache a file.
//!
//! Lock order: the delegation file, then the state machines.

pub(crate) mod changes;
pub(crate) mod delegations;
pub(crate) mod holders;
pub(crate) mod queries;
