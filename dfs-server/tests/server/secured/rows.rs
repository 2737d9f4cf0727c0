//! The request for each call, and the members that must be refused.

use super::site::Site;
use super::wire::{Outcome, Wire, bytes, methods};
use crate::harness;
use bytes::Bytes;
use dfs_proto::v1::*;
use protox::prost_reflect::MethodDescriptor;

/// Members, their rights, and their letter in the rows. None is an operator.
/// * `u`: a user other than the owner, or a host without root access.
/// * `b`: a host that is confined to another directory.
/// * `r`: a read-only host.
pub const WHO: [(&str, &[&str], char); 4] = [
    ("other-user", &["--as", "daemon"], 'u'),
    ("host", &["--host"], 'u'),
    ("beside", &["--root", "--path", "/beside"], 'b'),
    ("reader", &["--root", "--read-only"], 'r'),
];

/// A private directory with a file, and an operator who owns them.
pub struct Scene {
    operator: Wire,
    dir: u64,
    /// The file.
    pub file: u64,
    /// The object that holds its data.
    pub object: ObjectName,
    version: u64,
    session: Session,
}

/// The session of a caller.
pub struct Session {
    rep: EstablishRep,
}

/// A path.
pub fn place(path: &str) -> Option<Place> {
    Some(Place { at: Some(place::At::Path(path.into())) })
}

/// The superuser.
pub fn root() -> Option<User> {
    Some(User { client: "test".into(), ..User::default() })
}

/// A request for the attributes of a path.
pub fn stat(path: &str) -> Vec<u8> {
    bytes(StatReq { user: root(), place: place(path) })
}

/// The reply of a call that must succeed.
pub async fn done<T: prost::Message + Default>(wire: &Wire, name: &str, request: Vec<u8>) -> T {
    let method = methods().into_iter().find(|method| method.full_name() == name).unwrap();
    match wire.call(&method, request).await {
        Outcome::Done(message) => message.transcode_to().unwrap(),
        other => panic!("{name}: {other:?}"),
    }
}

impl Scene {
    /// Creates the directory and the file.
    pub async fn new(site: &Site) -> Scene {
        let operator = site.member("operator", &["--root", "--admin"]).await;
        for (path, mode) in [("mine", 0o700), ("beside", 0o777)] {
            let make =
                MakeDirReq { user: root(), place: place(path), mode: Some(mode), parents: false };
            done::<NodeRep>(&operator, "dfs.v1.Paths.MakeDir", bytes(make)).await;
        }
        // Too large to be stored inline.
        let header = StoreHeader {
            user: root(),
            place: place("mine/file"),
            mode: Some(0o600),
            ..StoreHeader::default()
        };
        let store = StoreReq {
            header: Some(header),
            data: vec![7; 200_000].into(),
            end: true,
            ..StoreReq::default()
        };
        let file: NodeRep = done(&operator, "dfs.v1.Paths.Store", bytes(store)).await;
        let snapshot = SnapshotReq { user: root(), place: place("mine"), name: "kept".into() };
        done::<SnapshotsRep>(&operator, "dfs.v1.History.CreateSnapshot", bytes(snapshot)).await;
        let old = place("mine/old-file");
        let link = MakeLinkReq { user: root(), place: old.clone(), target: "target".into() };
        done::<NodeRep>(&operator, "dfs.v1.Paths.MakeLink", bytes(link)).await;
        let delete = DeleteReq { user: root(), place: old, ..DeleteReq::default() };
        done::<DeleteRep>(&operator, "dfs.v1.Paths.Delete", bytes(delete)).await;
        let dir: NodeRep = done(&operator, "dfs.v1.Paths.Stat", stat("mine")).await;
        let ino = |rep: NodeRep| rep.node.unwrap().attr.unwrap().ino;
        let (dir, file) = (ino(dir), ino(file));
        let session = Session::new(&operator).await;
        let caller = session.caller(&methods()[0]);
        let content = GetContentReq { caller, ino: file, ..GetContentReq::default() };
        let content: ContentRep =
            done(&operator, "dfs.v1.Coherence.GetContent", bytes(content)).await;
        let manifest = content.manifest.unwrap();
        let source = manifest.extents[0].source.clone();
        let Some(extent::Source::Object(object)) = source else { panic!("{source:?}") };
        Scene { operator, dir, file, object, version: manifest.ver, session }
    }

    /// All entries, with their attributes.
    pub async fn all(&self) -> Vec<(String, Option<Attr>)> {
        let list =
            ListReq { user: root(), place: place(""), recursive: true, ..ListReq::default() };
        let mut list: ListRep = done(&self.operator, "dfs.v1.Paths.List", bytes(list)).await;
        list.nodes.sort_by(|a, b| a.path.cmp(&b.path));
        list.nodes.into_iter().map(|node| (node.path, node.attr)).collect()
    }
}

impl Session {
    /// Establishes a session over a connection.
    pub async fn new(wire: &Wire) -> Session {
        let hello = harness::hello(([9; 16], [9; 16]));
        Session { rep: done(wire, "dfs.v1.Session.Establish", bytes(hello)).await }
    }

    /// A caller that claims to be root.
    pub fn caller(&self, method: &MethodDescriptor) -> Option<Caller> {
        // Each call has its own operation ID.
        let mut all = methods().into_iter();
        let place = all.position(|other| other.full_name() == method.full_name());
        let op_id = place.unwrap() as u64 + 1;
        let EstablishRep { sid, epoch, .. } = self.rep;
        Some(Caller { sid, epoch, op_id, ..Caller::default() })
    }
}

/// A request for another user's data or session, and the members that must be refused.
#[allow(clippy::too_many_lines)] // one row per call
#[allow(clippy::needless_update)] // some requests have no other field
pub fn ask(method: &MethodDescriptor, scene: &Scene, session: &Session) -> (Vec<u8>, &'static str) {
    let (dir, ino, user, name) = (scene.dir, scene.file, root(), Bytes::from_static(b"file"));
    let (file, new, new_name) = (place("mine/file"), place("mine/new"), Bytes::from_static(b"new"));
    let (caller, foreign) = (session.caller(method), scene.session.caller(method));
    let (object, mode) = (Some(scene.object), 0o644);
    let set = Some(SetAttr { mode: Some(0o777), ..SetAttr::default() });
    let content = GetContentReq { caller: caller.clone(), ino, opened: true, ..Default::default() };
    // The letters of the members to refuse; empty if all are allowed.
    let (all, readers, no) = ("ubr", "ub", "");
    macro_rules! ask {
        ($who:expr, $message:ident { $($field:ident $(: $value:expr)?),* }) => {
            (bytes($message { $($field $(: $value)?,)* ..Default::default() }), $who)
        };
    }
    match method.full_name().trim_start_matches("dfs.v1.") {
        // For operators.
        "Admin.Sessions" | "Admin.Grants" | "Admin.Locks" | "Admin.Collect" | "Admin.WhoHas"
        | "Admin.Traffic" | "Care.Check" | "Care.Backup" | "Care.Clean" | "Auth.Invite"
        | "Auth.Members" | "Auth.Revoke" => (Vec::new(), all),
        "Admin.BreakLocks" | "Admin.DropSession" => (Vec::new(), all),
        // For operators and other servers.
        "NameServer.DoCreate"
        | "NameServer.DoDelete"
        | "NameServer.DoRead"
        | "NameServer.List"
        | "NameServer.RegisterFilesAndTombstones"
        | "NameServer.RegisterPart"
        | "NameServer.HeartBeat"
        | "NameServer.AddFileOrTombstone"
        | "NameServer.Drain"
        | "NameServer.SetMaintenance"
        | "Auth.Records"
        | "Auth.MergeRecords"
        | "FileStore.Delete"
        | "FileStore.ListFilesAndTombstones"
        | "FileStore.CopyFile"
        | "FileStore.BumpVersion"
        | "FileStore.Quarantine"
        | "FileStore.Verify"
        | "FileStore.Hash"
        | "FileStore.Gossip" => (Vec::new(), all),
        "Admin.Status" | "Admin.Health" | "Auth.WhoAmI" | "NameServer.Stores"
        | "NameServer.Find" => (Vec::new(), no),
        "NameServer.Allow" => ask!(readers, AllowReq { caller, name: object, file: ino }),
        // Without an invitation, or without a key.
        "Auth.Join" | "Auth.Ticket" | "Auth.Renew" => (Vec::new(), all),
        // Returns only the names that the caller may learn.
        "Auth.Accounts" => ask!(no, AccountsReq { user, uids: vec![1] }),
        "Auth.Introduce" => ask!(all, IntroduceReq { token: "no ticket".into() }),
        "Session.Establish" => (bytes(harness::hello(([8; 16], [8; 16]))), no),
        "Session.Control" => {
            let (sid, epoch) = (scene.session.rep.sid, scene.session.rep.epoch);
            let attach = Attach { sid, epoch, features: Vec::new(), ..Default::default() };
            (bytes(FromClient { kind: Some(from_client::Kind::Attach(attach)) }), all)
        }
        "Session.Reclaim" => ask!(all, ReclaimReq { caller: foreign }),
        "Session.ReclaimDone" => ask!(all, ReclaimDoneReq { caller: foreign }),
        "Session.Close" => ask!(all, CloseReq { caller: foreign }),
        "Meta.Lookup" => ask!(readers, LookupReq { caller, dir, name }),
        "Meta.LookupPath" => {
            let components = vec!["mine".into(), name];
            ask!(readers, LookupPathReq { caller, dir: 1, components })
        }
        "Meta.GetAttr" => ask!(readers, GetAttrReq { caller, ino }),
        "Meta.GetXattrs" => ask!(readers, GetXattrsReq { caller, ino }),
        "Meta.SetAttr" => ask!(all, SetAttrReq { caller, ino, set, opened: true }),
        "Meta.ReadDir" => ask!(readers, ReadDirReq { caller, dir }),
        "Meta.Create" => ask!(all, CreateReq { caller, dir, name: new_name, mode }),
        "Meta.Mkdir" => ask!(all, MkdirReq { caller, dir, name: new_name, mode }),
        "Meta.Mknod" => {
            ask!(all, MknodReq { caller, dir, name: new_name, mode, kind: Kind::Fifo.into() })
        }
        "Meta.Symlink" => ask!(all, SymlinkReq { caller, dir, name: new_name, target: name }),
        "Meta.Link" => ask!(all, LinkReq { caller, ino, dir: 1, name: new_name }),
        "Meta.Unlink" => ask!(all, UnlinkReq { caller, dir, name }),
        "Meta.Rmdir" => ask!(all, RmdirReq { caller, dir: 1, name: "beside".into() }),
        "Meta.Rename" => {
            ask!(
                all,
                RenameReq { caller, from_dir: dir, from_name: name, to_dir: 1, to_name: new_name }
            )
        }
        "Meta.SetXattr" => {
            let xattr = Some(Xattr { name: "user.a".into(), value: "b".into() });
            ask!(all, SetXattrReq { caller, ino, xattr })
        }
        "Meta.RemoveXattr" => ask!(all, RemoveXattrReq { caller, ino, name: "user.a".into() }),
        "Meta.StatFs" => ask!(no, StatFsReq { caller }),
        "Meta.GetEvents" => ask!(no, GetEventsReq { caller }),
        "Meta.Flush" => ask!(no, FlushReq { caller }),
        "Meta.Delegate" => ask!(all, DelegateReq { caller, inos: vec![ino] }),
        "Meta.Access" => ask!(readers, AccessReq { caller, ino, mask: 4 }),
        "Coherence.GetContent" => (bytes(content), readers),
        "Coherence.GetContents" => ask!(readers, GetContentsReq { caller, inos: vec![ino] }),
        "Coherence.Acquire" => {
            ask!(all, AcquireReq { caller, ino, write: true, nonblock: true, opened: true })
        }
        "Coherence.Release" => ask!(all, ReleaseReq { caller, ino, grant: 1, fence: 1 }),
        "Coherence.Rescue" => {
            ask!(all, RescueReq { caller, ino, base_ver: scene.version, fence: 1 })
        }
        "Coherence.NewUpload" => ask!(all, NewUploadReq { caller, ino, grant: 1, fence: 1 }),
        "Coherence.ReadRange" => ask!(readers, ReadRangeReq { caller, ino, len: 1 }),
        "Coherence.WriteRange" => ask!(all, WriteRangeReq { caller, ino, off: Some(0) }),
        "Coherence.CommitRanges" => {
            let extents = vec![Extent { len: 1, ..Extent::default() }];
            ask!(all, CommitRangesReq { caller, ino, tokens: vec![1], extents })
        }
        // Only preallocates inode numbers for the caller.
        "Coherence.Reserve" => ask!(no, ReserveReq { caller, count: 1 }),
        "Coherence.Commit" => ask!(all, CommitReq { caller, ino, grant: 1, fence: 1, size: 1 }),
        "Coherence.Clone" => {
            ask!(all, CloneReq { caller, src: ino, len: 1, dst: ino, grant: 1, fence: 1 })
        }
        "Coherence.Lock" => ask!(readers, LockReq { caller, ino, owner: 1, end: 9 }),
        "Coherence.TestLock" => ask!(readers, TestLockReq { caller, ino, owner: 1, end: 9 }),
        // Affects only the caller's own locks.
        "Coherence.Unlock" => ask!(no, UnlockReq { caller, ino, owner: 1, end: 9 }),
        "Calls.Run" => {
            let request = Some(one_call::Request::GetContent(content));
            ask!(readers, OneCall { id: 1, request })
        }
        "FileStore.Create" => {
            let header =
                Some(ObjectHeader { caller, name: object, len: 1, ..ObjectHeader::default() });
            ask!(all, CreateObjectReq { header, data: "x".into() })
        }
        "FileStore.Read" => {
            ask!(readers, ReadObjectReq { caller, name: object, len: 10, file: ino })
        }
        "Paths.Stat" => (stat("mine/file"), readers),
        "Paths.List" => ask!(readers, ListReq { user, place: place("mine") }),
        "Paths.Fetch" => ask!(readers, FetchReq { user, place: file }),
        "Paths.UserXattrs" => ask!(readers, UserXattrsReq { user, place: file }),
        "Paths.WatchTable" => ask!(readers, WatchTableReq { user, place: place("mine") }),
        "Paths.History" => ask!(no, HistoryReq { start: 1 }),
        // Returns only the paths that the caller may see.
        "Paths.Names" => ask!(no, NamesReq { user, file_ids: vec![ino] }),
        "Paths.Store" => {
            let header = Some(StoreHeader { user, place: new, ..StoreHeader::default() });
            ask!(all, StoreReq { header, end: true })
        }
        "Paths.Download" => ask!(readers, DownloadReq { user, place: file, objects_max: 1 }),
        // A single server only refers the caller to `Store`; see `stores.rs` for a cluster.
        "Paths.Upload" => {
            let header = Some(StoreHeader { user, place: new, ..StoreHeader::default() });
            ask!(no, UploadReq { header })
        }
        "Transfers.Digests" => ask!(readers, DigestsReq { user, place: file }),
        // Each file has its own result; see `transfers.rs` for their permissions.
        "Transfers.FileDigests" => ask!(no, FileDigestsReq { user }),
        "Transfers.FetchFiles" => ask!(no, FetchFilesReq { user }),
        "Transfers.StoreFiles" => ask!(no, StoreFilesReq { user }),
        // It needs the secret of an upload.
        "Transfers.SendPart" => ask!(all, SendPartReq { number: 1 }),
        "Paths.Unlock" => ask!(all, UnlockFileReq { user, lock: "x".to_owned() }),
        "Paths.Delete" => ask!(all, DeleteReq { user, place: file }),
        "Paths.MakeDir" => ask!(all, MakeDirReq { user, place: new }),
        "Paths.MakeLink" => ask!(all, MakeLinkReq { user, place: new, target: name }),
        "Paths.Move" => ask!(all, MoveReq { user, from: file, to: new }),
        "Paths.Copy" => ask!(all, CopyReq { user, from: file, to: new }),
        "Paths.Change" => ask!(all, ChangeReq { user, place: file, set }),
        "Locks.Lock" => ask!(all, LockIdReq { user, file_id: ino }),
        // No member holds such a lock here.
        "Locks.Unlock" => ask!(all, UnlockIdReq { user, file_id: ino }),
        "Locks.Holders" => ask!(readers, HoldersReq { user, file_id: ino }),
        "Transactions.Transact" => {
            let what = Some(change::What::Remove(true));
            let changes = vec![Change { place: file, what }];
            ask!(all, TransactReq { user, changes, end: true })
        }
        "History.Status" => ask!(no, HistoryStatusReq { user, by_user: true }),
        "History.Configure" => ask!(all, ConfigureHistoryReq { user, automatic: Some(false) }),
        "History.CreateSnapshot" => {
            ask!(all, SnapshotReq { user, place: place("mine"), name: "new".into() })
        }
        "History.DeleteSnapshot" => {
            ask!(all, SnapshotReq { user, place: place("mine"), name: "kept".into() })
        }
        "History.Schedule" => {
            let schedule = Some(ScheduleInfo { daily: 1, ..ScheduleInfo::default() });
            ask!(all, ScheduleReq { user, place: place("mine"), schedule })
        }
        "History.Versions" => ask!(readers, VersionsReq { user, place: file }),
        "History.Restore" => {
            let source = Some(restore_req::Source::Snapshot("kept".into()));
            ask!(all, RestoreReq { user, place: file, to: new, source })
        }
        "History.Purge" => {
            ask!(all, PurgeReq { user, place: place("mine/old-file"), everywhere: true })
        }
        // These return only what the caller may see.
        "History.ListSnapshots" => ask!(no, SnapshotReq { user, place: place("") }),
        "History.ListTrash" => ask!(no, TrashReq { user, place: place(""), recursive: true }),
        "Quotas.List" => ask!(no, QuotasReq { user }),
        "Quotas.Usage" => ask!(readers, UsageReq { user, place: place("mine") }),
        "Quotas.Set" => {
            let account = Some(set_quota_req::Account::Uid(1));
            ask!(all, SetQuotaReq { user, account, bytes: Some(1) })
        }
        other => panic!("add a row for the new call {other}"),
    }
}
