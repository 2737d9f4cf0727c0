//! Protocol limits and timeouts (PROTOCOL 0.2), with the unit in the type or the name.

use std::time::Duration;

/// Session term `T`.
pub const SESSION_TERM: Duration = Duration::from_secs(15);
/// Clock rate error allowed between two machines, in thousandths (`rho`).
pub const CLOCK_RATE_ERROR_PER_MILLE: u32 = 5;
/// Safety margin added by the server to every term.
pub const CLOCK_GUARD: Duration = Duration::from_millis(250);
/// Guaranteed time of possession of a write lease (`G`).
pub const LEASE_HOLD_MIN: Duration = Duration::from_secs(5);
/// The same for appenders, so that others who open or truncate the file wait only briefly.
pub const LEASE_HOLD_MIN_APPEND: Duration = Duration::from_millis(20);
/// A recalled grant must show progress within this time (`D_recall`).
pub const RECALL_PROGRESS: Duration = Duration::from_secs(10);
/// A recalled grant is revoked after this time, regardless of progress (`M_recall`).
pub const RECALL_HARD: Duration = Duration::from_secs(45);
/// How often a library client reports that a recalled lease belongs to a file that is still open.
pub const RECALL_KEEP_EVERY: Duration = Duration::from_secs(1);
/// An invalidation unacknowledged for this long blocks renewal (`D_inval`).
pub const INVAL_DEADLINE: Duration = Duration::from_secs(3);
/// On a kernel without epochs, a client acknowledges a push this long after it found an entry
/// notification blocked (PROTOCOL 5.3 rule 8, docs/internals/design/kernel.md).
pub const SOFT_ACK_DELAY: Duration = Duration::from_millis(50);
/// Longest wait of an open or write for a lease.
pub const LEASE_WAIT_MAX: Duration = Duration::from_secs(60);
/// A timed lock expires after this much idle time, which is less than [`LEASE_WAIT_MAX`] so that
/// waiters do not time out first.
pub const FILE_LOCK_TERM: Duration = Duration::from_secs(45);
/// Timed locks across all programs.
pub const FILE_LOCKS: usize = 4096;
/// Requests waiting for the grants of one inode; more are refused with `Busy`.
pub const GRANT_WAITERS: usize = 4096;
/// Reclaim window after a name server starts. No client relies on its old lease for longer.
pub const GRACE: Duration = SESSION_TERM;
/// Longest retry delay given to a client during the grace period, which may end early.
pub const GRACE_RETRY: Duration = Duration::from_secs(1);
/// How long a lapsed session is kept. Only in that session can a laptop that was closed before a
/// holiday send its last changes exactly once.
pub const COURTESY_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// More lost objects than this expire a courtesy session.
pub const LOST_MAX: usize = 4096;
/// Sessions that have not ended. A further one evicts the session that lapsed longest ago.
pub const SESSIONS_MAX: usize = 65_536;
/// Sessions per member when authentication is enabled. A further one evicts a lapsed one, or is
/// refused.
pub const SESSIONS_PER_MEMBER: usize = 1024;
/// Timeout for the authentication handshake.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Unauthenticated connections are closed after this time.
pub const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(30);
/// Unauthenticated connections per address.
pub const UNAUTHENTICATED_PER_ADDRESS: usize = 32;
/// Largest message from an unauthenticated peer, in bytes.
pub const UNAUTHENTICATED_MESSAGE_MAX: usize = 64 * 1024;
/// Concurrent calls per connection.
pub const CALLS_PER_CONNECTION: u32 = 256;
/// Bytes in flight of one call (HTTP/2 flow control).
pub const STREAM_WINDOW: u32 = 1 << 20;
/// The same across all calls of a connection. It covers every call, because a listing that is not
/// read keeps its whole window.
pub const CONNECTION_WINDOW: u32 = CALLS_PER_CONNECTION * STREAM_WINDOW;
/// Bytes in flight of one call to a server: a stripe with its framing takes one round trip.
pub const SERVER_STREAM_WINDOW: u32 = STRIPE_UNIT as u32 + (64 << 10);
/// The same across all calls. It covers every call, because an upload that waits for a lock keeps
/// its whole window.
pub const SERVER_CONNECTION_WINDOW: u32 = CALLS_PER_CONNECTION * SERVER_STREAM_WINDOW;
/// Grants of one session.
pub const GRANTS_PER_SESSION: usize = 262_144;
/// Tokens that a client keeps of one file, and parts that it keeps of one token.
pub const TOKENS_KEPT: usize = 256;
/// The same two limits at the server, which leave room for returns that are in flight.
pub const TOKENS_MAX: usize = 4 * TOKENS_KEPT;
/// Bytes that a client caches in memory under tokens.
pub const TOKEN_CACHE_MAX: u64 = 128 * 1024 * 1024;
/// With write-back, a file is flushed before its unsaved data would exceed this many bytes.
pub const WRITE_BACK_MAX: u64 = 16 * 1024 * 1024;
/// The same for the unsaved data of all files of a client.
pub const WRITE_BACK_TOTAL_MAX: u64 = 128 * 1024 * 1024;
/// Unreported local creates plus preallocated inode numbers per session; the oldest are dropped.
pub const RESERVED_PER_SESSION: usize = 1024;
/// Inode numbers preallocated per request.
pub const RESERVED_PER_REQUEST: u32 = 128;
/// Uploads per session that no commit refers to yet.
pub const UPLOADS_PER_SESSION: usize = 4096;
/// A session with this many uploads gets no spare one. A lost reply leaves one unused.
pub const SPARE_UPLOADS_BELOW: usize = 256;
/// Objects of old versions that all sessions reclaim after a restart; more are not recorded.
pub const RECLAIMED_OBJECTS: usize = 1_000_000;
/// Components of a path that is walked in one call (PATH_MAX, every other byte a slash).
pub const PATH_COMPONENTS: usize = 2048;
/// Soft mounts: how long requests wait for a lost server (`jeopardy`).
pub const JEOPARDY: Duration = Duration::from_secs(45);
/// Promises of one session on a server that announces no budget (`Attached.promises_max`).
pub const PROMISES_PER_SESSION: usize = 262_144;
/// Promises of all sessions on such a server.
pub const PROMISES_TOTAL: usize = 8_000_000;
/// The budget for the promises of all sessions is one per this many bytes of the server's memory.
/// A promise takes less than a tenth of that.
pub const MEMORY_PER_PROMISE: u64 = 1024;
/// Unacknowledged push items of one session before they collapse to "drop all".
pub const PUSH_QUEUE: usize = 65_536;
/// The unfinished directories of one client. Exclusive creations wait in any further ones.
pub const UNFINISHED_MAX: usize = 65_536;
/// The lost locks that one commit can name.
pub const LOST_LOCKS_MAX: usize = 8;
/// Operations of one session whose answers are kept.
pub const REPLAY_SLOTS: usize = 1024;
/// Content and dirty ranges up to this many bytes travel and live in the metadata store.
pub const INLINE_MAX: u64 = 64 * 1024;
/// Dirty ranges of one commit that travel inline, in bytes together; each is up to `INLINE_MAX`.
pub const COMMIT_INLINE_MAX: u64 = 1024 * 1024;
/// The same if the server moves them into objects (`CommitReq.pack_crc`).
pub const PACKED_MAX: u64 = STRIPE_UNIT;
/// Total inline bytes of small files per transaction; further files are written as objects.
pub const TXN_INLINE_MAX: u64 = 4 * 1024 * 1024;
/// Conditions and changes of one transaction.
pub const TXN_PARTS: usize = 200_000;
/// Memory for the paths, link targets and extended attributes of one transaction, in bytes.
pub const TXN_NAMES_MAX: usize = 128 * 1024 * 1024;
/// What each component of a path counts towards that in addition to its length, in bytes.
pub const TXN_COMPONENT_COST: usize = 40;
/// A stripe is defragmented only if that saves more extents than this.
pub const COMPACT_EXTENTS: usize = 16;
/// A stripe with more inline bytes than this has them moved into an object.
pub const COMPACT_INLINE: u64 = 64 * 1024;
/// Stripe unit of new files: no object is longer and none crosses its boundary.
pub const STRIPE_UNIT: u64 = 4 * 1024 * 1024;
/// A file written sequentially for this many stripes is uploaded while writing continues.
pub const EARLY_UPLOAD_STRIPES: u64 = 2;
#[deprecated = "the window limits uploads"]
#[doc(hidden)]
pub const EARLY_UPLOADS_PER_FILE: usize = 4;
#[deprecated = "the window limits uploads"]
#[doc(hidden)]
pub const EARLY_UPLOADS_PER_CLIENT: usize = 8;
/// Pipelined calls in flight per client: calls that return before the server has replied.
pub const PIPELINED_CALLS: usize = 64;
/// Inodes in one request for delegations.
pub const DELEGATED_PER_REQUEST: usize = 4096;
/// Background commit of dirty data.
pub const COMMIT_EVERY: Duration = Duration::from_secs(5);
/// The same for a handle that appends.
pub const COMMIT_EVERY_APPEND: Duration = Duration::from_secs(1);
/// Longest pause between background commits while the server is out of space.
pub const COMMIT_PAUSE_MAX: Duration = Duration::from_secs(60);
/// An idle write lease without an open writer is released after this time.
pub const LEASE_IDLE: Duration = Duration::from_secs(10);
/// Subtracted from every lifetime given to the kernel.
pub const TTL_MARGIN: Duration = Duration::from_millis(500);
/// Longest name of a directory entry in bytes (NAME_MAX).
pub const NAME_MAX: usize = 255;
/// Longest symbolic link target in bytes (PATH_MAX - 1).
pub const SYMLINK_MAX: usize = 4095;
/// Longest glob pattern in bytes, equal to the longest path.
pub const GLOB_MAX: usize = 4095;
/// A page of a listing ends when the length of its pattern times that of its paths reaches this.
/// It admits the longest pattern with the longest path, and bounds the time for matching.
pub const PAGE_MATCH_STEPS: usize = GLOB_MAX * GLOB_MAX;
/// Most links of one inode (as ext4).
pub const LINK_MAX: u32 = 65_000;
/// Longest value of an extended attribute in bytes (XATTR_SIZE_MAX).
pub const XATTR_VALUE_MAX: usize = 65_536;
/// Longest list of extended attribute names of one inode in bytes (XATTR_LIST_MAX).
pub const XATTR_LIST_MAX: usize = 65_536;
/// Most bytes of all extended attribute values of one inode: they travel in one message.
pub const XATTR_TOTAL_MAX: usize = 1024 * 1024;
/// Largest file in bytes: the largest `off_t`.
pub const FILE_SIZE_MAX: u64 = i64::MAX as u64;
/// Largest message either side accepts, in bytes.
pub const MESSAGE_MAX: usize = 16 * 1024 * 1024;
/// A longer request is read only when the server's memory budget has room for it, in bytes. Pieces
/// of uploads and commits with inline data are shorter.
pub const SMALL_MESSAGE_MAX: usize = 1024 * 1024 + CHUNK;
/// That budget: all longer requests that a server is receiving or executing, in bytes.
pub const REQUEST_MEMORY: usize = 8 * MESSAGE_MAX;
/// The longer requests that wait for a lock instead, in bytes; more are refused with `Busy`.
pub const LOCK_WAIT_MEMORY: usize = 8 * MESSAGE_MAX;
/// Content that a reply may carry with the attributes, in bytes.
pub const REPLY_DATA_MAX: u32 = 1024 * 1024;
/// Files whose content one call asks for.
pub const CONTENTS_MAX: usize = 64;
/// Files in one batch of the `Transfers` service.
pub const BATCH_FILES: usize = 256;
/// The data of all files of a batch, in bytes.
pub const BATCH_BYTES: u64 = 1024 * 1024;
/// Entries on one page of a listing.
pub const READDIR_PAGE: usize = 1000;
/// A page of a listing ends when its paths have this many bytes.
pub const PAGE_PATH_BYTES: usize = 512 * 1024;
/// A page of sessions, grants, record locks or holders ends when it has this many bytes.
pub const ADMIN_PAGE_BYTES: usize = 1024 * 1024;
/// Longest description of a client, in characters; the rest is dropped.
pub const DESCRIPTION_MAX: usize = 256;
/// Longest request of a mount to a file store, in bytes. Requests do not cross its multiples.
pub const READ_MAX: u64 = 2 * 1024 * 1024;
/// Piece of a content stream, in bytes.
pub const CHUNK: usize = 256 * 1024;
/// Objects of at least this size bypass the server's page cache on write and on first read, in
/// steps of this many bytes.
pub const DIRECT_STEP: usize = 1024 * 1024;
/// Direct I/O buffers kept for reuse.
pub const DIRECT_BUFFERS: usize = 16;
/// Parts of objects that are remembered as read once: read again, they stay in the page cache.
pub const READ_ONCE: usize = 16_384;
/// Checksums cover this many bytes each, in objects and in cache files.
pub const CHECKSUM_BLOCK: u64 = 64 * 1024;
/// Files up to this size in bytes are stored in the kernel's page cache at open.
pub const PAGE_CACHE_PREFILL_MAX: u64 = 64 * 1024;
/// Files below this size in bytes do not use passthrough, because its cost at open would not be
/// recovered.
pub const PASSTHROUGH_MIN: u64 = 1024 * 1024;
/// How long an open waits for closing handles that prevent it from using passthrough.
pub const PASSTHROUGH_WAIT: Duration = Duration::from_millis(5);
/// Files that the kernel reads by passthrough or may have mapped cannot be evicted. Together they
/// take at most the cache size divided by this.
pub const PASSTHROUGH_PART: u64 = 2;
/// Most bytes that a client keeps of what commits of files with passthrough mappings overwrite.
pub const OVERWRITTEN_MAX: u64 = 256 * 1024 * 1024;
/// They also take at most the size of the cache divided by this.
pub const OVERWRITTEN_PART: u64 = 16;
/// Most such bytes that are fetched for one commit.
pub const OVERWRITTEN_PER_COMMIT: u64 = 16 * 1024 * 1024;
/// Key holders and changes per second above which a key gets no promises for a while.
pub const HOT_KEY_HOLDERS: usize = 64;
/// See `HOT_KEY_HOLDERS`.
pub const HOT_KEY_CHANGES_PER_SECOND: u32 = 5;
/// How long a hot key stays without promises.
pub const HOT_KEY_PAUSE: Duration = Duration::from_secs(2);
/// An inode without links is freed this long after the last link went at the earliest (PROTOCOL 3.6).
pub const ORPHAN_GRACE: Duration = Duration::from_secs(60);
/// It is freed sooner if every session has sent a message this long after the unlink. A client
/// reports a file that it opened just before in its next message.
pub const ORPHAN_SETTLED: Duration = Duration::from_secs(2);
/// How long a lapsed session counts as having open whatever it had an attribute promise on.
pub const WEAK_HOLD_MAX: Duration = Duration::from_secs(3600);
/// Open holds of one session; beyond that, the session is asked about every removal.
pub const OPEN_HOLDS_PER_SESSION: usize = 262_144;
/// Pinned versions of one session; more are not recorded.
pub const PINS_PER_SESSION: usize = 65_536;
/// A `Trim` requests the session's promise count divided by this.
pub const TRIM_ONE_IN: usize = 8;
/// Record locks, held and waited for, of one inode.
pub const LOCKS_PER_INODE: usize = 8192;
/// Record locks, held and waited for, of one session.
pub const LOCKS_PER_SESSION: usize = 65_536;
/// Lifetime of a file store capability (PROTOCOL 6.2).
pub const CAPABILITY_TERM: Duration = Duration::from_secs(60);
/// Capabilities that a client caches; beyond that it requests them again.
pub const CAPABILITIES_MAX: usize = 4096;
/// Interval at which a `multiuser` mount presents a user's ticket again, in case it has changed.
pub const TICKET_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long a thread without a ticket maps to `nobody` before the next check.
pub const TICKET_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the helper program that presents or inspects a ticket.
pub const TICKET_WAIT_MAX: Duration = Duration::from_secs(20);
/// Oldest protocol number this program speaks.
pub const PROTOCOL_MIN: u32 = 1;
/// Newest protocol number this program speaks.
pub const PROTOCOL_MAX: u32 = 1;

#[deprecated = "garbage collection counts references and has no sweeps"]
#[doc(hidden)]
pub const COLLECT_GAP: Duration = Duration::from_secs(120);
#[deprecated = "garbage collection counts references and has no sweeps"]
#[doc(hidden)]
pub const COLLECT_CANDIDATES: usize = 1_000_000;

// Names of earlier releases.
#[allow(deprecated)]
#[deprecated]
#[doc(hidden)]
pub use self::{
    EARLY_UPLOAD_STRIPES as AHEAD_STRIPES, EARLY_UPLOADS_PER_CLIENT as AHEAD_OF_ALL,
    EARLY_UPLOADS_PER_FILE as AHEAD_AT_ONCE, PAGE_CACHE_PREFILL_MAX as PAGES_GIVEN_MAX,
    PIPELINED_CALLS as AHEAD_CALLS, RESERVED_PER_REQUEST as RESERVED_AT_ONCE,
    TICKET_REFRESH_INTERVAL as TICKET_SHOWN_EVERY, TICKET_RETRY_INTERVAL as TICKET_MISSED_FOR,
    UNAUTHENTICATED_MESSAGE_MAX as STRANGER_MESSAGE_MAX,
    UNAUTHENTICATED_PER_ADDRESS as STRANGERS_PER_ADDRESS, UNAUTHENTICATED_TIMEOUT as STRANGER_MAX,
};
