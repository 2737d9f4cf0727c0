//! Faults that a simulation plants on purpose, to show that it would find them. A release build has none.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Defines the faults, each with what is wrong then.
macro_rules! faults {
    ($($what:literal $name:ident,)*) => {
        /// A rule that is broken.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $(#[doc = $what] $name,)*
        }

        impl Fault {
            /// All of them.
            pub const ALL: &[Fault] = &[$(Fault::$name,)*];

            /// What is wrong then.
            pub fn what(self) -> &'static str {
                match self { $(Fault::$name => $what,)* }
            }
        }
    };
}

faults! {
    // Names and attributes.
    "One push in 1,000 is acknowledged and not carried out." PushIgnored,
    "A push is acknowledged before the kernel has forgotten what it names." AckBeforeKernel,
    "An answer is kept though a push has made it void." StaleAnswerKept,
    "An inode that is on its way to the kernel is not waited for." ArrivalMissed,
    "A notification that a request holds up holds up the acknowledgement." AckWaitsForLocks,
    "A directory is given back before its new files are told." DelegationLeftEarly,
    "A directory is delegated anew while it is asked back." DelegatedWhileAskedBack,
    "A server that starts does not know which directories were delegated." DelegationsForgotten,
    "A file is renamed before its close has asked what it must." RenamedBeforeClose,
    // Leases.
    "A lease is given though another client has it." LeaseShared,
    "A lease goes back before what was written under it." LeaseLeftDirty,
    "A commit is taken under a lease that is gone." NoFencing,
    "What the server asked for in a client's place goes back though the client has it, too." PassingLeaseReturned,
    "A lease that went back before its answer came counts as held." DisownedLeaseHeld,
    "A lease that a writer and a reader share goes back for one of them." SharedLeaseKept,
    "A client that hears of a restart too late keeps what it held." LateRestartUnnoticed,
    "A session ends while its client still counts on it." LapseTooEarly,
    "Files are unsaved for ever whose commit was answered when the lease was gone." DirtyWithoutLease,
    // Content.
    "The kernel keeps pages of a version that is not the file's any more." ContentKept,
    "Pages of a removed file are not thrown away if it comes back." PagesOfRemovedKept,
    "A commit is taken on another version than it was made on." NoBaseCheck,
    "What a client had not saved when it was killed is thrown away." UnsavedForgotten,
    // Exactly once.
    "An operation that arrives late is done again." LateOperationDone,
    "An operation that is asked for again is done again." AnswerForgotten,
    "A new file whose first answer was lost is refused to its maker." NewFileRefused,
    // Power.
    "Metadata is not flushed when it should be." FlushLies,
    "Objects are not synced before they count." ObjectsUnsynced,
    // Deletion.
    "A drain takes zero other replicas for enough." DrainToZero,
    "An object that no record explains is deleted instead of quarantined." UnexplainedDeleted,
    "A database that was rolled back is taken for the current one." RollbackUnnoticed,
    // Directory sync.
    "A download is recorded before its name is durable." SyncDownloadUnflushed,
    "An upload replaces a version that another machine has just stored." SyncUploadUnconditional,
    "A write through the descriptor of a replaced file is not rescued." SyncLateWriteLost,
    "An overflow of the inotify queue causes no scan." SyncOverflowIgnored,
}

/// One more than the number of the fault in [`Fault::ALL`].
static PLANTED: AtomicUsize = AtomicUsize::new(0);

/// From now on this process has the fault.
pub fn plant(fault: Fault) {
    PLANTED.store(fault as usize + 1, Ordering::Relaxed);
}

/// Whether this process has the fault.
#[inline]
pub fn planted(fault: Fault) -> bool {
    cfg!(debug_assertions) && PLANTED.load(Ordering::Relaxed) == fault as usize + 1
}
