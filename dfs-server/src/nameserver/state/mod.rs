//! The state that all parts of the name server share: the state machines, the journal and the stores.
//!
//! The state machines of `dfs-core` and the tables that their effects update (`uploads`,
//! `preallocated`, `replay`, `outbox`) are behind one mutex, which is never held across a wait.
//!
//! A component locks the machines, steps them and unlocks them. Before the mutex is released, the
//! resulting records are queued for the `journal`, so they become durable in decision order. A
//! record takes effect only when it and all earlier ones are durable (I3).

pub(crate) mod journal;
pub(crate) mod machines;
pub(crate) mod outbox;
pub(crate) mod preallocated;
pub(crate) mod queue;
pub(crate) mod replay;
pub(crate) mod timers;
pub(crate) mod uploads;
