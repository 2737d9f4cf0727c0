//! Every importable path, by crate. Each block imports the items of one module.

#[rustfmt::skip]
fn dfs_core_a_to_k() {
    { use dfs_core::{BootTime, Code, Fence, FsError, GrantId, Ino, OpId, RequestId, Result, Seq,
        SessionId, VERSION, access, ahead, attr, birth, cache, checksum, code, collect, data_folder,
        dir_mode, errno, error, extent, file_lock, fsck, grant, hex, holder, hub, id, inode_state,
        limits, lock, mountinfo, name, negotiate, open_mode, planted, range, seq, session, source,
        standing, stores, sync, time, version, xattr}; }
    { use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Acl, Credentials, EXEC, Entry, Openers,
        Owners, Privilege, Privileges, READ, Reach, Realm, Speaker, Tag, WRITE, may_remove_entry,
        may_set_group, may_set_owner, overrides, permits}; }
    { use dfs_core::ahead::Ahead; }
    { use dfs_core::attr::{Attr, Kind, MKDIR_MODE, MODE_MASK, NewMode, S_ISGID, S_ISUID, S_ISVTX,
        S_IXGRP, SetAttr, SetTime}; }
    { use dfs_core::birth::{blank, child, named_at, plain_child}; }
    { use dfs_core::cache::{Entry, LARGE_FILE, Parts, Plan, bytes_to_free, pins, plan}; }
    { use dfs_core::cache::pins::{Pins, TooLarge}; }
    { use dfs_core::checksum::{joined, of_zeros}; }
    { use dfs_core::code::Code; }
    { use dfs_core::collect::{Candidates, Decision, Listed, Marks, View, sweep}; }
    { use dfs_core::data_folder::{BACKUP, LOCK, LOST_FOUND}; }
    { use dfs_core::dir_mode::{DirMode, DirOpen}; }
    { use dfs_core::errno::{code_of, of, text}; }
    { use dfs_core::error::{FsError, Result}; }
    { use dfs_core::extent::{Extent, ObjectName, Patch, Source, blocks, cut, merge,
        needs_compaction, overlay, part_to_compact, plan, replace, seek_data, seek_hole, share,
        split_at_stripes}; }
    { use dfs_core::file_lock::{FileLocks, Token}; }
    { use dfs_core::fsck::{Checked, Damage, Tree, Use}; }
    { use dfs_core::grant::{Effect, Event, Grant, GrantInfo, GrantTable, Mode, Reclaim, Request,
        Rescue, State}; }
    { use dfs_core::hex::{decode, encode}; }
    { use dfs_core::holder::{FILE, Holder}; }
    { use dfs_core::hub::{Config, Effect, Event, Hold, Hub, IntentKey, Item, Key, MutationId, Push,
        Totals}; }
    { use dfs_core::id::{Fence, GrantId, Ino, OpId, RequestId, SessionId}; }
    { use dfs_core::inode_state::{Effect, Event, Held, InodeState}; }
}

#[rustfmt::skip]
fn dfs_core_l_to_z() {
    { use dfs_core::limits::{AHEAD_AT_ONCE, AHEAD_CALLS, AHEAD_OF_ALL, AHEAD_STRIPES,
        CALLS_PER_CONNECTION, CAPABILITIES_MAX, CAPABILITY_TERM, CHECKSUM_BLOCK, CHUNK, CLOCK_GUARD,
        CLOCK_RATE_ERROR_PER_MILLE, COLLECT_CANDIDATES, COLLECT_GAP, COMMIT_EVERY,
        COMMIT_EVERY_APPEND, COMMIT_INLINE_MAX, COMMIT_PAUSE_MAX, COMPACT_EXTENTS, COMPACT_INLINE,
        CONNECTION_WINDOW, CONTENTS_MAX, COURTESY_MAX, DIRECT_BUFFERS, DIRECT_STEP, FILE_LOCKS,
        FILE_LOCK_TERM, FILE_SIZE_MAX, GLOB_MAX, GRACE, GRACE_RETRY, GRANTS_PER_SESSION,
        GRANT_WAITERS, HANDSHAKE_MAX, HOT_KEY_CHANGES_PER_SECOND, HOT_KEY_HOLDERS, HOT_KEY_PAUSE,
        INLINE_MAX, INVAL_DEADLINE, JEOPARDY, LEASE_HOLD_MIN, LEASE_HOLD_MIN_APPEND, LEASE_IDLE,
        LEASE_WAIT_MAX, LINK_MAX, LOCKS_PER_INODE, LOCKS_PER_SESSION, LOST_MAX, MESSAGE_MAX,
        NAME_MAX, OPEN_HOLDS_PER_SESSION, ORPHAN_GRACE, ORPHAN_SETTLED, PAGES_GIVEN_MAX,
        PASSTHROUGH_MIN, PASSTHROUGH_PART, PASSTHROUGH_WAIT, PATH_COMPONENTS, PINS_PER_SESSION,
        PROMISES_PER_SESSION, PROMISES_TOTAL, PROTOCOL_MAX, PROTOCOL_MIN, PUSH_QUEUE, READDIR_PAGE,
        READ_ONCE, RECALL_HARD, RECALL_PROGRESS, RECLAIMED_OBJECTS, REPLAY_SLOTS, REPLY_DATA_MAX,
        RESERVED_AT_ONCE, RESERVED_PER_SESSION, SESSIONS_MAX, SESSIONS_PER_MEMBER, SESSION_TERM,
        SOFT_ACK_DELAY, STRANGERS_PER_ADDRESS, STRANGER_MAX, STRANGER_MESSAGE_MAX, STREAM_WINDOW,
        STRIPE_UNIT, SYMLINK_MAX, TICKET_MISSED_FOR, TICKET_SHOWN_EVERY, TICKET_WAIT_MAX,
        TRIM_ONE_IN, TTL_MARGIN, TXN_INLINE_MAX, TXN_PARTS, UPLOADS_PER_SESSION, WEAK_HOLD_MAX,
        XATTR_LIST_MAX, XATTR_TOTAL_MAX, XATTR_VALUE_MAX}; }
    { use dfs_core::lock::{Config, Denial, Effect, Event, Kind, LockTable, Owner, RecordLock,
        Waiting, last_byte, range_of}; }
    { use dfs_core::mountinfo::{FSTYPE, Mounted, parse, unescape}; }
    { use dfs_core::name::Name; }
    { use dfs_core::negotiate::{DELEGATION, FEATURES, TRIM, common, demand, numbers, protocol}; }
    { use dfs_core::open_mode::{Env, Mode, OpenAs, OpenKind, OpenMode}; }
    { use dfs_core::planted::{Fault, plant, planted}; }
    { use dfs_core::range::{Range, RangeSet}; }
    { use dfs_core::seq::{Seq, Sequencer}; }
    { use dfs_core::session::{CloseReason, Config, Effect, Event, LostItem, OpenSession,
        SessionInfo, SessionTable, State, client_lease_end, lapse_after, lapse_at}; }
    { use dfs_core::source::{Source, ZOOKEEPER, parse}; }
    { use dfs_core::standing::{Holder, Holders, Owner}; }
    { use dfs_core::stores::{Capability, Clock, Digest, Draw, GONE, Held, Holders, Key, Members,
        Order, Renewal, Repair, Right, Store, Stripes, TICK, Told, Unused, WIDTH, WIDTH_MAX, key_of,
        later, merged, missing, newest, part_of, ranked, repair, surplus, to_create, to_read}; }
    { use dfs_core::sync::{Bulk, FEW, Follow, Inodes, Kept, Queue, State, Step, Stored, Thing,
        above, below, decide, follow, is_below}; }
    { use dfs_core::time::{BootTime, Timestamp}; }
    { use dfs_core::version::VERSION; }
    { use dfs_core::xattr::{CAPABILITY, Namespace, namespace}; }
}

#[rustfmt::skip]
fn dfs_proto() {
    { use dfs_proto::{bulk, call, convert, fail, json, mount, objects, status, v1}; }
    { use dfs_proto::bulk::{Bulk, Handed, Keeping, Passing, Receiving, Sending, WithBody}; }
    { use dfs_proto::call::{AFTER_ALL, Reply, Request, answer}; }
    { use dfs_proto::convert::{attr_from, attr_to, credentials_from, credentials_to, extent_from,
        extent_to, extents_from, held_from, ino_from, kind_from, kind_to, lock_kind_from,
        lock_kind_to, need_attr, object_from, object_to, range_from, range_to, set_attr_from,
        set_attr_to, store_from, time_from, time_to}; }
    { use dfs_proto::fail::{from_wire, to_wire}; }
    { use dfs_proto::json::{access, durability, lease, lock, rights, rights_from, session, status,
        store_state, stores}; }
    { use dfs_proto::mount::{ANSWER_MAX, SOCKETS, Socket, from_bytes, listening, to_bytes}; }
    { use dfs_proto::objects::{Reading, chunks, create, create_along, header, read, send}; }
    { use dfs_proto::status::{ended, from_unread, internal, malformed, of_trailers, refused,
        stopping, to_error, to_unread, too_long, unknown_call}; }
}

#[rustfmt::skip]
fn dfs_proto_generated() {
    { use dfs_proto::v1::{AccessRep, AccessReq, Ack, AcquireRep, AcquireReq, AddCopyRep, AddCopyReq,
        AllowRep, AllowReq, Attach, Attached, Attr, AttrRep, BackupFile, BackupRep, BackupReq,
        BumpVersionRep, BumpVersionReq, CacheCheckRep, CacheCheckReq, CacheDropRep, CacheDropReq,
        CacheFetchRep, CacheFetchReq, CacheListRep, CacheListReq, CachePinRep, CachePinReq,
        CachedFile, Caller, CertificateRep, Change, ChangeReq, CheckRep, CheckReq, CleanRep,
        CleanReq, ClientTraffic, CloneReq, CloseRep, CloseReq, ClusterInfo, CollectRep, CollectReq,
        CommitRep, CommitReq, Condition, ContentRep, ContentsRep, Copy, CopyFileRep, CopyFileReq,
        CopyHeader, CopyReq, CreateObjectRep, CreateObjectReq, CreateRep, CreateReq, DESCRIPTORS,
        Data, DeleteCopyRep, DeleteCopyReq, DeleteRep, DeleteReq, DirEntry, DirNames, DoCreateRep,
        DoCreateReq, DoDeleteRep, DoDeleteReq, DoReadRep, DoReadReq, DrainRep, DrainReq, DropAll,
        Ended, EntryRep, ErrorCode, EstablishRep, EstablishReq, Extent, Fail, FetchMode, FetchRep,
        FetchReq, FileLock, FindRep, FindReq, Finding, FlushRep, FlushReq, Forget, FromClient,
        FromServer, GetAttrReq, GetContentReq, GetContentsReq, GetXattrsReq, GlobRep, GlobReq,
        GossipRep, GossipReq, Grant, GrantInfo, GrantsRep, GrantsReq, HeartBeatRep, HeartBeatReq,
        HeldLock, Holder, Holders, HoldersRep, HoldersReq, IdRange, IntroduceRep, IntroduceReq,
        Inval, InvalItem, InviteRep, InviteReq, JoinReq, Kind, Limits, LinkReq, ListCopiesRep,
        ListCopiesReq, ListRep, ListReq, LockHolder, LockIdRep, LockIdReq, LockInfo, LockKind,
        LockRep, LockReq, LocksRep, LocksReq, LookupPathReq, LookupReq, Lost, MakeDirReq,
        MakeLinkReq, Manifest, Mark, Member, MembersRep, MembersReq, MkdirReq, MknodReq, MountRep,
        MountReq, MountStatusRep, MountStatusReq, MoveReq, NamesRep, NamesReq, NewContent, NewFile,
        NewUploadRep, NewUploadReq, Node, NodeRep, ObjectHeader, ObjectName, OneAnswer, OneCall,
        OpenHold, OrphanDone, PinnedFile, Place, Progress, Range, ReadDirRep, ReadDirReq,
        ReadObjectRep, ReadObjectReq, ReadRangeRep, ReadRangeReq, Realm, Recall, ReclaimDoneRep,
        ReclaimDoneReq, ReclaimGrant, ReclaimLock, ReclaimPin, ReclaimRep, ReclaimReq,
        ReclaimUpload, Record, RecordsRep, RecordsReq, RegisterRep, RegisterReq, ReleaseRep,
        ReleaseReq, RemoveRep, RemoveXattrReq, RenameRep, RenameReq, Renew, RenewAck, RenewReq,
        RescueReq, ReserveRep, ReserveReq, RevokeRep, RevokeReq, Revoked, Rights, RmdirReq,
        SessionInfo, SessionsRep, SessionsReq, SetAttr, SetAttrReq, SetTime, SetXattrReq, Shutdown,
        StatFsRep, StatFsReq, StatReq, StatusRep, StatusReq, Step, StoreBeat, StoreHeader,
        StoreInfo, StoreReq, StoresRep, StoresReq, SymlinkReq, TableRep, TestLockRep, TestLockReq,
        TicketRep, TicketReq, Timestamp, TrafficRep, TrafficReq, TransactRep, TransactReq, Trim,
        Trust, UnlinkReq, UnlockFileRep, UnlockFileReq, UnlockIdRep, UnlockIdReq, UnlockRep,
        UnlockReq, Unpin, Unread, UnsavedFile, User, UserXattrsRep, UserXattrsReq, Version,
        WaitingCall, WaitingRep, WaitingReq, WatchTableReq, WhoAmIRep, WhoAmIReq, WhoHasRep,
        WhoHasReq, WriteRangeReq, Xattr, XattrMode, XattrsRep}; }
}

#[rustfmt::skip]
fn dfs_proto_generated_modules() {
    { use dfs_proto::v1::admin_client::AdminClient; }
    { use dfs_proto::v1::admin_server::{Admin, AdminServer, SERVICE_NAME}; }
    { use dfs_proto::v1::auth_client::AuthClient; }
    { use dfs_proto::v1::auth_server::{Auth, AuthServer, SERVICE_NAME}; }
    { use dfs_proto::v1::calls_client::CallsClient; }
    { use dfs_proto::v1::calls_server::{Calls, CallsServer, SERVICE_NAME}; }
    { use dfs_proto::v1::care_client::CareClient; }
    { use dfs_proto::v1::care_server::{Care, CareServer, SERVICE_NAME}; }
    { use dfs_proto::v1::change::What; }
    { use dfs_proto::v1::coherence_client::CoherenceClient; }
    { use dfs_proto::v1::coherence_server::{Coherence, CoherenceServer, SERVICE_NAME}; }
    { use dfs_proto::v1::condition::Expected; }
    { use dfs_proto::v1::extent::Source; }
    { use dfs_proto::v1::file_store_client::FileStoreClient; }
    { use dfs_proto::v1::file_store_server::{FileStore, FileStoreServer, SERVICE_NAME}; }
    { use dfs_proto::v1::from_client::Kind; }
    { use dfs_proto::v1::from_server::Kind; }
    { use dfs_proto::v1::inval_item::What; }
    { use dfs_proto::v1::locks_client::LocksClient; }
    { use dfs_proto::v1::locks_server::{Locks, LocksServer, SERVICE_NAME}; }
    { use dfs_proto::v1::lost::What; }
    { use dfs_proto::v1::meta_client::MetaClient; }
    { use dfs_proto::v1::meta_server::{Meta, MetaServer, SERVICE_NAME}; }
    { use dfs_proto::v1::mount_rep::Answer; }
    { use dfs_proto::v1::mount_req::Ask; }
    { use dfs_proto::v1::name_server_client::NameServerClient; }
    { use dfs_proto::v1::name_server_server::{NameServer, NameServerServer, SERVICE_NAME}; }
    { use dfs_proto::v1::one_answer::Reply; }
    { use dfs_proto::v1::one_call::Request; }
    { use dfs_proto::v1::paths_client::PathsClient; }
    { use dfs_proto::v1::paths_server::{Paths, PathsServer, SERVICE_NAME}; }
    { use dfs_proto::v1::place::At; }
    { use dfs_proto::v1::session_client::SessionClient; }
    { use dfs_proto::v1::session_server::{SERVICE_NAME, Session, SessionServer}; }
    { use dfs_proto::v1::transactions_client::TransactionsClient; }
    { use dfs_proto::v1::transactions_server::{SERVICE_NAME, Transactions, TransactionsServer}; }
}

#[rustfmt::skip]
fn dfs_threads() {
    { use dfs_threads::{Pace, Rest, Service, Threads}; }
}

#[rustfmt::skip]
fn dfs_logs() {
    { use dfs_logs::{filter, reopen, start}; }
}

#[rustfmt::skip]
fn dfs_tls() {
    { use dfs_tls::{BINDING, Bearer, Changing, Connector, Files, Identities, Identity, Invitation,
        Key, PROTOCOL, Pin, Place, SERVER_NAME, STORE_NAME, Seal, Secret, Shown, Stream, Ticket,
        binding, digest, opened, provider}; }
}

#[rustfmt::skip]
fn dfs_krb5() {
    { use dfs_krb5::{Acceptor, Answer, Binding, Client, Error, Initiator, Refusal, Result, SERVICE,
        Step, default_realm, local_user}; }
}

#[rustfmt::skip]
fn dfs_oracle() {
    { use dfs_oracle::{SESSION, ZooKeeper, leader_of}; }
}

#[rustfmt::skip]
fn dfs_library() {
    { use dfs_library::{Access, Attr, Code, File, FsError, Kind, Result, Session, Stores, Timestamp,
        Transaction, Watch}; }
}

#[rustfmt::skip]
fn dfs_client() {
    { use dfs_client::{cache, client, clock, config, content, interrupt, kernel, left_by_earlier,
        locks, metadata, metrics, recovered, rpc, sending, session, transport, types, vfs}; }
    { use dfs_client::cache::{Cache, Cached, Header, Owner, ReadOutcome, RoomOutcome, Sent,
        Snapshot, Stats, Swept, Unsaved, WorkingFile, home}; }
    { use dfs_client::cache::home::{Unused, absolute_env, caches, holder, unused}; }
    { use dfs_client::client::{Client, ContentHooks, Later, Restated}; }
    { use dfs_client::clock::{Clock, ManualClock, SystemClock}; }
    { use dfs_client::config::{Address, Config, Dialer, Dialing, Patience, RdwrLease, Reads, Wire};
        }
    { use dfs_client::content::Content; }
    { use dfs_client::interrupt::{Interrupt, scope, wait}; }
    { use dfs_client::kernel::{KernelCache, NoKernel, StaleEntry}; }
    { use dfs_client::locks::HeldLocks; }
    { use dfs_client::metadata::{Asked, Edit, FIRST_COOKIE, GivenUp, Item, Key, LISTING_MAX,
        Listing, Metadata, NAMES_MAX, NODES_MAX, Naming, Renamed, Stale, Target, Xattrs}; }
    { use dfs_client::metrics::{Counter, Metrics}; }
    { use dfs_client::recovered::{Entry, Meta, RECOVERED_AGE_MIN, RECOVERED_LIMIT, RecoveryArea}; }
    { use dfs_client::rpc::{Asker, Pages, Rpc, transaction}; }
    { use dfs_client::rpc::transaction::{Content, Transaction}; }
    { use dfs_client::sending::allowed; }
    { use dfs_client::session::{Events, Identity, MountId, ObjectsAt, Session, outbox}; }
    { use dfs_client::session::outbox::Outbox; }
    { use dfs_client::transport::{Call, Channels, Introducer, Verb, join, keep, present, reach,
        reason, renew, secured, tcp, ticket}; }
    { use dfs_client::types::{Entry, Fallocate, Found, Listed, OpenFlags, Opened, Positions,
        RecordLock, RenameFlags, Seek, StatFs, XattrMode}; }
    { use dfs_client::vfs::{Asker, Entry, Fallocate, Found, Listed, OpenFlags, Opened, Positions,
        RecordLock, RenameFlags, Seek, StatFs, Vfs, XattrMode}; }
}

#[rustfmt::skip]
fn dfs_fuse() {
    { use dfs_fuse::{asked, attr, busy_poll, caches, callers, cli, daemon, daemonize, driver,
        ending, exit, fstab, help, helpers, holder, logs, mountinfo, mounting, note, notifier,
        options, place, reach, registry, remount, signals, source, task_status, unmount, waitlist};
        }
    { use dfs_fuse::asked::{Asked, Listening}; }
    { use dfs_fuse::attr::{NO_ATTR, NO_REUSE, Numbers, errno, file_type, kind_of_mode, new_mode,
        set_time, system_time, timestamp}; }
    { use dfs_fuse::busy_poll::{BusyPoll, Turn}; }
    { use dfs_fuse::caches::run; }
    { use dfs_fuse::callers::{credentials, exactly, own}; }
    { use dfs_fuse::cli::{Invocation, MountArgs, UnmountArgs, parse}; }
    { use dfs_fuse::daemon::mount; }
    { use dfs_fuse::daemonize::{Reporter, Side, split}; }
    { use dfs_fuse::driver::{Driver, Entering, Insight}; }
    { use dfs_fuse::ending::Ending; }
    { use dfs_fuse::exit::{Failure, INTERNAL, MOUNT, Result, SYSTEM, USAGE}; }
    { use dfs_fuse::fstab::{ignores, refuses}; }
    { use dfs_fuse::help::text; }
    { use dfs_fuse::helpers::install; }
    { use dfs_fuse::holder::{Holder, is_serving, read}; }
    { use dfs_fuse::logs::{filter, start}; }
    { use dfs_fuse::mountinfo::{FSTYPE, Mounted, find, find_of, unescape}; }
    { use dfs_fuse::mounting::{Own, config, detach, explain, prepare, raise_read_ahead,
        refuse_twice, unmount}; }
    { use dfs_fuse::note::{leave, remove}; }
    { use dfs_fuse::notifier::{Arriving, BLOCKED, Device, Epoch, Notifier, Sink}; }
    { use dfs_fuse::options::{CACHE_MIN, KernelFlags, Options}; }
    { use dfs_fuse::place::{Place, choose, make_private, record}; }
    { use dfs_fuse::reach::{server, wait_for}; }
    { use dfs_fuse::registry::{CacheLock, End, Found, TAKE_OVER, find}; }
    { use dfs_fuse::remount::{read_only, run}; }
    { use dfs_fuse::signals::{block, may_end, watch}; }
    { use dfs_fuse::source::{Source, parse, parse_oracle}; }
    { use dfs_fuse::task_status::{Identity, Signals, is_32_bit, known_ids, read, user_namespace,
        variable, was_killed}; }
    { use dfs_fuse::unmount::run; }
    { use dfs_fuse::waitlist::{PATIENCE, Place, WaitList, Waiting, changes_nothing}; }
}

#[rustfmt::skip]
fn dfs_server() {
    { use dfs_server::{care, cli, clock, cluster, collect, datadir, disk, filestore, http, import,
        lasting, metastore, metrics, nameserver, oracle, paths, rpc, security, server, stores}; }
    { use dfs_server::care::{backup, check, moving, repair, restore}; }
    { use dfs_server::care::backup::{Backup, Listed}; }
    { use dfs_server::care::check::{Check, Contents, Found, Wish, named, read_rows}; }
    { use dfs_server::care::moving::{from_database, to_database}; }
    { use dfs_server::care::repair::repair; }
    { use dfs_server::care::restore::{Restored, restore, run}; }
    { use dfs_server::cli::{Cluster, Command, DEFAULT_LISTEN, HELP, Listen, Options, Role, parse}; }
    { use dfs_server::clock::{Clock, SystemClock}; }
    { use dfs_server::cluster::{Cluster, Plan, Stores, rebuild}; }
    { use dfs_server::cluster::rebuild::run; }
    { use dfs_server::collect::{Collector, Report, mark}; }
    { use dfs_server::datadir::{DataDir, FORMAT, FORMAT_FILE, FREE_MIN, META, OBJECTS, SECURITY,
        each_file, format, hold, is_secured}; }
    { use dfs_server::disk::Space; }
    { use dfs_server::filestore::{Checked, Depth, Elsewhere, Entry, Health, Listing, OBJECT_MAX,
        ObjectStore, Options, RESERVE, Repair, Temp, UNSYNCED_MAX, Writer}; }
    { use dfs_server::http::{Encrypted, Http, routes, serve}; }
    { use dfs_server::import::run; }
    { use dfs_server::lasting::Lasting; }
    { use dfs_server::metastore::{Batch, COOKIES_PER_HASH, Dentry, Durability, Inode, Logged,
        LostRow, MemoryStore, MetaStore, Overlay, PostgresStore, Read, Recent, Recovered, Row,
        SessionRow, SqliteStore, Stripe, cookie_base, key_of, note_key, open, pack, unpack}; }
    { use dfs_server::metrics::{Metrics, Seen}; }
    { use dfs_server::nameserver::{Caller, Message, NameServer, RootDir, Settings, StoresFor,
        changes, collect, committer, content, guests, holders, leases, locks, moment, mutate,
        mutation, numbers, op, reads, recovery, resolve, sessions, traffic}; }
    { use dfs_server::nameserver::changes::{Changes, Listener, Told}; }
    { use dfs_server::nameserver::collect::Needed; }
    { use dfs_server::nameserver::committer::{AnswerKey, Committer, Done, Setup, Turn, Work}; }
    { use dfs_server::nameserver::content::{Found, HeldObjects, Wanted}; }
    { use dfs_server::nameserver::guests::Guest; }
    { use dfs_server::nameserver::holders::{Watchers, Watching}; }
    { use dfs_server::nameserver::leases::{Wish, grant_to, guard}; }
    { use dfs_server::nameserver::locks::{Wish, held_to}; }
    { use dfs_server::nameserver::moment::Moment; }
    { use dfs_server::nameserver::mutation::{Applied, Guard, Kept, Mutation, Signal}; }
    { use dfs_server::nameserver::numbers::Numbers; }
    { use dfs_server::nameserver::op::{Allocate, Change, CloneRange, Commit, Compact, Condition,
        Content, CopyFile, CopyTo, Create, EVER_STOOD, Exactly, Expected, Flush, FreeOrphan, Link,
        MakeFile, Mkdir, Mknod, Op, Outcome, RemoveXattr, Rename, Repair, Rmdir, SetAttributes,
        SetXattr, Stand, Symlink, Transaction, Truncate, Txn, Unlink, Verdict, Write, XattrMode,
        close_session, holders, in_the_way, keep_answer, open_session, record_loss, root}; }
    { use dfs_server::nameserver::reads::Promised; }
    { use dfs_server::nameserver::resolve::{Content, Context, Page, Place, STANDING, Xattrs, access,
        acl, attr, content, could_open, default_acl, demand, demand_content, demand_open,
        demand_writable, entry, free_cookie, given, inode, list, lookup, lookup_path, no_directory,
        permits, search, xattrs}; }
    { use dfs_server::nameserver::sessions::StoresFor; }
    { use dfs_server::nameserver::traffic::{Counts, Traffic}; }
    { use dfs_server::oracle::{Key, Lead, Oracle}; }
    { use dfs_server::paths::{Callback, DIR_MODE, FILE_MODE, Fetched, Filter, Found, Kept, Known,
        Page, Part, Parts, Paths, Piece, Place, Seen, Source, Step, Storing, Told, User, Xattrs,
        paths_to}; }
    { use dfs_server::rpc::{Services, Sharing, StoreService, log_refusal}; }
    { use dfs_server::security::{Admitted, Asking, AtStore, Audit, Certified, Door, Encrypted,
        Following, Given, Guest, Joined, Member, Members, Peer, Porter, STRANGER, Security, ask,
        check_folder, command, encrypted, machine, moment, open_channel}; }
    { use dfs_server::security::command::{Command, HELP}; }
    { use dfs_server::security::machine::{find, host, user}; }
    { use dfs_server::server::{grpc, run}; }
    { use dfs_server::stores::{Copies, Guard, Keeper, Leaders, Peers, Reporter, carry_out, names,
        part_of}; }
    { use dfs_server::stores::names::{Name, cluster_of, object_of, objects_of}; }
}
