//! Fault injection, to prove that the simulation detects these bugs. Inactive in release builds.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Defines the faults, each with a description.
macro_rules! faults {
    ($($what:literal $name:ident,)*) => {
        /// An injectable bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $(#[doc = $what] $name,)*
        }

        impl Fault {
            /// All of them.
            pub const ALL: &[Fault] = &[$(Fault::$name,)*];

            /// A description of the bug.
            pub fn what(self) -> &'static str {
                match self { $(Fault::$name => $what,)* }
            }
        }
    };
}

faults! {
    // Names and attributes.
    "One push in 1,000 is acknowledged but not applied." PushIgnored,
    "A push is acknowledged before the kernel has invalidated its items." AckBeforeKernel,
    "A reply is cached although a push has invalidated it." StaleAnswerKept,
    "An inode that is on its way to the kernel is not waited for." ArrivalMissed,
    "A blocked kernel notification delays the acknowledgement." AckWaitsForLocks,
    "A delegation is released before its new files are reported." DelegationLeftEarly,
    "A directory is delegated again during a recall." DelegatedWhileAskedBack,
    "A restarted server forgets which directories were delegated." DelegationsForgotten,
    "A file is renamed before its create was sent." RenamedBeforeClose,
    "An inode is delegated on request while another client still caches it." DelegatedWhileCached,
    "A file's delegation is released before its changes have arrived." FileDelegationLeftEarly,
    "A delegation is released before a new symbolic link has arrived." SymlinkOverlooked,
    // Leases.
    "A lease is granted while another client holds it." LeaseShared,
    "A lease is released before its writes are committed." LeaseLeftDirty,
    "A commit is accepted under a lost lease." NoFencing,
    "The server releases a lease taken for a client that also holds it." PassingLeaseReturned,
    "A lease that was released before its reply arrived counts as held." DisownedLeaseHeld,
    "A lease that a writer and a reader share is released for one of them." SharedLeaseKept,
    "A client that notices a restart too late keeps what it held." LateRestartUnnoticed,
    "A session ends while its client still relies on it." LapseTooEarly,
    "A file stays dirty if its commit reply arrives after the lease is lost." DirtyWithoutLease,
    // Tokens.
    "A client keeps the cached data of a token that it has returned." ReturnedDataKept,
    "A token is returned before its writes are committed." TokenLeftDirty,
    "A client uses its tokens again after its session has lapsed." TokensOutliveLapse,
    // Content.
    "The kernel keeps pages of an outdated version." ContentKept,
    "Pages of a removed file are not dropped if it reappears." PagesOfRemovedKept,
    "A commit is accepted on the wrong base version." NoBaseCheck,
    "The unsaved data of a killed client is discarded." UnsavedForgotten,
    "An object is deleted from the bucket before the metadata there has dropped it." BucketDeletesEarly,
    // Exactly once.
    "An operation that arrives late is executed again." LateOperationDone,
    "A retried operation is executed twice." AnswerForgotten,
    "A retried create fails if its first reply was lost." NewFileRefused,
    // Power loss.
    "Metadata is not flushed when it should be." FlushLies,
    "Objects are not synced before they are committed." ObjectsUnsynced,
    // Deletion.
    "A drain takes zero other replicas for enough." DrainToZero,
    "An object that no record explains is deleted instead of quarantined." UnexplainedDeleted,
    "A database that was rolled back is taken for the current one." RollbackUnnoticed,
    // History.
    "A row's later value replaces the one that was saved for a point." LastValueSaved,
    "Pruning asks where an inode is now instead of where it was." PrunedByPresentLocation,
    "A snapshot is taken before the delegates have sent their changes." SnapshotWithoutRecall,
    // Directory sync.
    "A download is recorded before its name is durable." SyncDownloadUnflushed,
    "An upload replaces a version that another machine has just stored." SyncUploadUnconditional,
    "A write through the descriptor of a replaced file is not rescued." SyncLateWriteLost,
    "An overflow of the inotify queue causes no scan." SyncOverflowIgnored,
    // The operation journal.
    "The next daemon repeats only the creates of a killed one." JournalNotReplayed,
    "A refusal cancels no later change." RefusalCancelsNothing,
    "A late change is executed on a newer version." LateVersionIgnored,
    "The data of a file whose create was refused is dropped." RefusedFileDropped,
}

/// The index of the active fault in [`Fault::ALL`] plus one; 0 for none.
static PLANTED: AtomicUsize = AtomicUsize::new(0);

/// Activates a fault in this process.
pub fn plant(fault: Fault) {
    PLANTED.store(fault as usize + 1, Ordering::Relaxed);
}

/// Whether the fault is active in this process.
#[inline]
pub fn planted(fault: Fault) -> bool {
    cfg!(debug_assertions) && PLANTED.load(Ordering::Relaxed) == fault as usize + 1
}
