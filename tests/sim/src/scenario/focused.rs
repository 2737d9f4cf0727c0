//! The scenarios that each concentrate on one part of the protocol.

use super::{ClusterEvent, EditingMode, Faults, GENERAL, Homes, Interruption, LARGE, Scenario};
use crate::fault::{CallTrigger, Outage};
use crate::mix::Verb::*;
use crate::network::FaultRates;
use std::time::Duration;

const CONTENDED: Scenario = Scenario {
    clients: Some(3),
    homes: Homes::Shared,
    size: Some(16),
    rwlock: Some(false),
    lingers: 0.0,
    faults: Faults::None,
    ..GENERAL
};

const CLUSTER: Scenario = Scenario {
    mix: &[
        (Replace, 6),
        (Read, 4),
        (Unlink, 1),
        (Rename, 1),
        (Truncate, 1),
        (Transact, 2),
        (ReadPair, 2),
    ],
    clients: Some(2),
    homes: Homes::Own(Some(0.5)),
    size: Some(LARGE),
    lingers: 0.0,
    calls: 15,
    pause: Duration::from_secs(2),
    ..CONTENDED
};

const TOKENS: Scenario =
    Scenario { mix: &[(ReadRange, 6), (WriteRange, 1), (BufferRange, 2)], ..CONTENDED };

const SNAPSHOTS: Scenario = Scenario {
    mix: &[(Replace, 8), (Unlink, 8), (Rename, 6), (Move, 1), (Transact, 1), (Snapshot, 2)],
    homes: Homes::Own(Some(0.05)),
    pause: Duration::from_millis(100),
    ..CONTENDED
};

const JOURNAL: Scenario = Scenario { clients: Some(2), calls: 12, ..CONTENDED };

const DELAYS: FaultRates = FaultRates { delays: 0.1, ..FaultRates::NONE };
const SYNC: Scenario =
    Scenario { calls: 30, flaws: FaultRates { delays: 0.02, ..FaultRates::NONE }, ..GENERAL };
/// Outages in milliseconds: within a session term, and beyond it.
const BRIEF: std::ops::Range<u64> = 20..300;
const LONG: std::ops::Range<u64> = 16_000..32_000;

const NO_AMBUSH: CallTrigger = CallTrigger {
    calls: &[],
    caller: None,
    server: None,
    server_after_ms: 0,
    lasts_ms: BRIEF,
    times: 0,
};
const UNSAVED: Duration = Duration::from_millis(30);

/// The pauses let the server forget contention, so that it grants rights again.
const LOCK_RIGHTS: Scenario = Scenario {
    mix: &[(Recount, 3), (Count, 1)],
    clients: Some(2),
    calls: 3,
    pause: Duration::from_secs(24),
    ..CONTENDED
};
const UNDER_A_RIGHT: CallTrigger = CallTrigger { calls: &["count-cached"], times: 3, ..NO_AMBUSH };

pub(super) const FOCUSED: &[Scenario] = &[
    Scenario { name: "failover", faults: Faults::Cluster(ClusterEvent::Failures), ..CLUSTER },
    Scenario { name: "drain", faults: Faults::Cluster(ClusterEvent::Drain), ..CLUSTER },
    Scenario { name: "rollback", faults: Faults::Cluster(ClusterEvent::Rollback), ..CLUSTER },
    Scenario {
        name: "transactions",
        mix: &[(Transact, 2), (ReadPair, 3), (Shrink, 1)],
        calls: 12,
        ..GENERAL
    },
    // Changes of one directory hold kernel locks that the invalidations of the others need.
    Scenario {
        name: "directory-locks",
        mix: &[(Mkdir, 3), (Rmdir, 3), (Rename, 3), (Unlink, 2), (Stat, 4), (List, 1)],
        slowest: Some(Duration::from_secs(8)),
        ..CONTENDED
    },
    // Invalidations meet inodes on their way into the kernel.
    Scenario {
        name: "attributes",
        mix: &[(Replace, 1), (Chmod, 4), (Stat, 12), (Shrink, 5)],
        calls: 150,
        pause: Duration::from_millis(4),
        ..CONTENDED
    },
    // Several clients recall one delegation while its holder changes names.
    Scenario {
        name: "delegations",
        mix: &[(Replace, 3), (Unlink, 3), (Mkdir, 1), (Rmdir, 1), (Race, 1)],
        clients: Some(4),
        homes: Homes::Watched,
        calls: 40,
        flaws: DELAYS,
        ..CONTENDED
    },
    // Early answers in a delegated directory depend on each other.
    Scenario {
        name: "early-answers",
        mix: &[(Replace, 2), (Rename, 12), (Unlink, 5), (Link, 1)],
        calls: 120,
        pause: Duration::from_millis(3),
        clients: Some(2),
        homes: Homes::Own(Some(0.0)),
        size: Some(LARGE),
        slowest: Some(Duration::from_secs(8)),
        ..CONTENDED
    },
    // A recall overtakes the reply that brings the lease of a new file.
    Scenario { name: "new-files", mix: &[(Replace, 3), (Unlink, 2)], flaws: DELAYS, ..CONTENDED },
    // Readers, writers and the server on their behalf share the leases of one client.
    Scenario {
        name: "appends",
        mix: &[(Append, 1), (ReadLog, 1)],
        rwlock: None,
        flaws: DELAYS,
        ..CONTENDED
    },
    Scenario {
        name: "read-leases",
        mix: &[(Replace, 2), (Read, 3), (Append, 1), (ReadLog, 1)],
        rwlock: Some(true),
        lingers: 0.05,
        ..CONTENDED
    },
    // Requests arrive after their retransmission was answered.
    Scenario {
        name: "stragglers",
        mix: &[(Replace, 3), (Unlink, 2), (Rename, 3), (Chmod, 4), (Stat, 4)],
        calls: 60,
        flaws: FaultRates { resets: 0.03, ..FaultRates::NONE },
        ..CONTENDED
    },
    // The server executes a call, and restarts before the caller has the reply.
    Scenario {
        name: "lost-replies",
        mix: &[(Replace, 3), (Unlink, 2), (Rename, 2), (Stat, 1)],
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["open", "rename"],
            caller: Some(Outage::CutInbound),
            server: Some(Outage::Kill),
            server_after_ms: 60,
            times: 4,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    Scenario {
        name: "lost-delegations",
        mix: &[(Replace, 3), (Unlink, 2), (Race, 2), (Stat, 3), (List, 2)],
        homes: Homes::Own(Some(0.3)),
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["write", "make"],
            server: Some(Outage::Kill),
            times: 6,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    // A removal is announced, and neither the server nor the caller lives to finish it.
    Scenario {
        name: "abandoned-removals",
        mix: &[(Replace, 5), (Read, 8), (Unlink, 2)],
        clients: Some(4),
        flaws: DELAYS,
        calls: 50,
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["unlink"],
            caller: Some(Outage::Kill),
            server: Some(Outage::Kill),
            server_after_ms: 10,
            times: 8,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    Scenario {
        name: "killed-writers",
        mix: &[(Replace, 2), (Read, 5), (Append, 1), (ReadLog, 1)],
        homes: Homes::Own(Some(0.1)),
        unsaved: UNSAVED,
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["write", "close"],
            caller: Some(Outage::Kill),
            times: 6,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    // A lease is revoked while its holder has unsaved data, or waits for the reply to a commit.
    Scenario {
        name: "revoked-leases",
        mix: &[(Append, 4), (ReadLog, 1)],
        clients: Some(2),
        calls: 30,
        pause: Duration::from_millis(150),
        flaws: FaultRates { delays: 0.25, ..FaultRates::NONE },
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["close"],
            caller: Some(Outage::Hold),
            lasts_ms: 10_500..17_000,
            times: 4,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    // The holder of a lock misses the grace period of a restarted server.
    Scenario {
        name: "missed-grace",
        mix: &[(Count, 1)],
        calls: 12,
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["count"],
            caller: Some(Outage::Cut),
            server: Some(Outage::Kill),
            lasts_ms: LONG,
            times: 2,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    Scenario {
        name: "power-loss",
        mix: &[(Replace, 3), (Read, 3), (Sync, 1)],
        homes: Homes::Own(Some(0.5)),
        size: Some(LARGE),
        calls: 12,
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["write"],
            server: Some(Outage::PowerLoss),
            server_after_ms: 200,
            times: 1,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    // A commit arrives while the next holder of the lease has not saved anything yet.
    Scenario {
        name: "late-commits",
        mix: &[(Replace, 1)],
        clients: Some(2),
        lingers: 0.6,
        unsaved: UNSAVED,
        calls: 10,
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["write"],
            caller: Some(Outage::Hold),
            lasts_ms: 10_000..20_000,
            times: 2,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    // A killed client returns with unsaved data for a file that others have changed and released.
    Scenario {
        name: "stale-rescues",
        mix: &[(Append, 4), (ReadLog, 1)],
        clients: Some(2),
        unsaved: UNSAVED,
        calls: 10,
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["close"],
            caller: Some(Outage::Kill),
            lasts_ms: 28_000..32_000,
            times: 1,
            ..NO_AMBUSH
        }),
        ..CONTENDED
    },
    Scenario { name: "sync-alone", faults: Faults::Sync(EditingMode::Alone), ..SYNC },
    Scenario { name: "sync-races", faults: Faults::Sync(EditingMode::Together), ..SYNC },
    Scenario { name: "sync-outages", faults: Faults::Sync(EditingMode::WithOutages), ..SYNC },
    // A seed in `regressions.txt` has this position.
    GENERAL,
    // Recalls overtake replies, and requests are retransmitted.
    Scenario { name: "tokens", flaws: FaultRates { resets: 0.01, ..DELAYS }, ..TOKENS },
    Scenario {
        name: "token-crashes",
        size: None,
        pause: Duration::from_millis(400),
        faults: Faults::Random,
        ..TOKENS
    },
    // A client returns after its tokens were revoked, with cached and with unsaved data.
    Scenario {
        name: "token-lapses",
        calls: 40,
        pause: Duration::from_millis(150),
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["read", "write"],
            caller: Some(Outage::Hold),
            lasts_ms: 16_000..19_000,
            times: 2,
            ..NO_AMBUSH
        }),
        ..TOKENS
    },
    // Tokens with unsaved data are reclaimed, and a commit loses its upload.
    Scenario {
        name: "token-restarts",
        size: Some(LARGE),
        calls: 15,
        faults: Faults::CallTrigger(CallTrigger {
            calls: &["write"],
            server: Some(Outage::Kill),
            server_after_ms: 60,
            times: 4,
            ..NO_AMBUSH
        }),
        ..TOKENS
    },
    // A seed in `regressions.txt` has this position.
    GENERAL,
    Scenario {
        name: "failover-delegations",
        mix: &[(Replace, 3), (Unlink, 2), (Race, 2), (Stat, 3), (List, 2)],
        homes: Homes::Own(Some(0.3)),
        faults: Faults::Cluster(ClusterEvent::Ambushes),
        ..CONTENDED
    },
    // A writer evicts readers that keep returning, and changes the attributes of files early.
    Scenario {
        name: "evictions",
        mix: &[(Chmod, 12), (Replace, 2), (Rename, 1), (Unlink, 1)],
        homes: Homes::Glanced,
        calls: 250,
        pause: Duration::from_millis(4),
        flaws: DELAYS,
        ..CONTENDED
    },
    Scenario {
        name: "eviction-crashes",
        mix: &[(Chmod, 12), (Replace, 2), (Rename, 1), (Unlink, 1), (Mkdir, 1), (Rmdir, 1)],
        homes: Homes::Glanced,
        calls: 150,
        faults: Faults::Random,
        ..CONTENDED
    },
    // A new file replaces another one while earlier changes are in flight.
    Scenario {
        name: "replacements",
        mix: &[(Replace, 4), (Rename, 6), (Unlink, 1), (Stat, 2)],
        clients: Some(2),
        homes: Homes::Own(Some(0.02)),
        calls: 150,
        pause: Duration::from_millis(1),
        ..CONTENDED
    },
    // A seed in `regressions.txt` has this position.
    GENERAL,
    // The data that follows the create of a file is delayed, and another client reads the file.
    Scenario {
        name: "redirections",
        mix: &[(Replace, 4), (Unlink, 5), (Read, 1)],
        homes: Homes::Glanced,
        unsaved: Duration::from_millis(4),
        calls: 300,
        pause: Duration::from_millis(1),
        flaws: FaultRates { resets: 0.01, delays: 0.3 },
        ..CONTENDED
    },
    Scenario {
        name: "symlinks",
        mix: &[(Symlink, 8), (Replace, 1), (Unlink, 1)],
        clients: Some(4),
        homes: Homes::Glanced,
        calls: 200,
        pause: Duration::from_millis(4),
        flaws: DELAYS,
        ..CONTENDED
    },
    // A snapshot meets early answers and transactions, and pruning meets moved files.
    Scenario {
        name: "snapshots",
        homes: Homes::Own(Some(0.0)),
        clients: Some(2),
        calls: 200,
        pause: Duration::from_millis(4),
        flaws: FaultRates { delays: 0.3, ..FaultRates::NONE },
        ..SNAPSHOTS
    },
    Scenario { name: "snapshot-crashes", size: None, faults: Faults::Random, ..SNAPSHOTS },
    Scenario {
        name: "snapshot-failover",
        mix: &[(Replace, 6), (Unlink, 2), (Rename, 1), (Transact, 1), (Snapshot, 4)],
        faults: Faults::Cluster(ClusterEvent::Failures),
        ..CLUSTER
    },
    GENERAL,
    GENERAL,
    Scenario { name: "journal-kills", faults: Faults::Journal(Interruption::Kills), ..JOURNAL },
    Scenario {
        name: "journal-partitions",
        faults: Faults::Journal(Interruption::Partitions),
        ..JOURNAL
    },
    Scenario {
        name: "journal-conflicts",
        faults: Faults::Journal(Interruption::Conflicts),
        ..JOURNAL
    },
    Scenario { name: "partial", faults: Faults::Cluster(ClusterEvent::Partial), ..CLUSTER },
    Scenario { name: "bucket", has_bucket: true, calls: 40, faults: Faults::Random, ..CLUSTER },
    Scenario { name: "lock-rights", faults: Faults::Random, ..LOCK_RIGHTS },
    Scenario {
        name: "lock-rights-lapse",
        faults: Faults::CallTrigger(CallTrigger {
            caller: Some(Outage::Cut),
            lasts_ms: LONG,
            ..UNDER_A_RIGHT
        }),
        ..LOCK_RIGHTS
    },
    GENERAL,
    Scenario { name: "lost-locks", faults: Faults::Journal(Interruption::LostLocks), ..JOURNAL },
    Scenario {
        name: "lock-rights-restart",
        faults: Faults::CallTrigger(CallTrigger { server: Some(Outage::Kill), ..UNDER_A_RIGHT }),
        ..LOCK_RIGHTS
    },
];
