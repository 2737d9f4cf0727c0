//! What the server enforces against a client that uses inode numbers and skips every check.

use super::rows::{done, place, root};
use super::site::{Certified, Site};
use super::wire::{Outcome, Wire, bytes, methods};
use crate::harness::{hello, run};
use dfs_proto::v1::*;
use std::cell::Cell;

/// Clients that cannot act as root.
const RESTRICTED: [(&str, &[&str]); 2] = [("user", &["--as", "daemon"]), ("host", &["--host"])];

/// A member with a session.
struct Client {
    certified: Certified,
    wire: Wire,
    session: EstablishRep,
    ops: Cell<u64>,
}

async fn connect(site: &Site, (certificate, key): &Certified) -> Wire {
    Wire(site.connect(Some((certificate.clone(), key.clone_key()))).await.unwrap())
}

fn by_number(ino: u64) -> Option<Place> {
    Some(Place { at: Some(place::At::FileId(ino)) })
}

impl Client {
    async fn new(site: &Site, name: &str, rights: &[&str]) -> Client {
        let certified = site.certified(name, rights).await;
        let wire = connect(site, &certified).await;
        let hello = bytes(hello(([9; 16], [9; 16])));
        let session = done(&wire, "dfs.v1.Session.Establish", hello).await;
        Client { certified, wire, session, ops: Cell::new(0) }
    }

    /// It claims to be root.
    fn caller(&self) -> Option<Caller> {
        self.ops.set(self.ops.get() + 1);
        let EstablishRep { sid, epoch, .. } = self.session;
        Some(Caller { sid, epoch, op_id: self.ops.get(), ..Caller::default() })
    }

    async fn call<T: prost::Message + Default>(&self, name: &str, req: impl prost::Message) -> T {
        done(&self.wire, &format!("dfs.v1.{name}"), bytes(req)).await
    }

    async fn may(&self, name: &str, request: impl prost::Message) -> bool {
        let method = methods().into_iter().find(|method| method.full_name().ends_with(name));
        match self.wire.call(&method.unwrap(), bytes(request)).await {
            Outcome::NoCall(status) => panic!("{name}: {status}"),
            output => matches!(output, Outcome::Done(_)),
        }
    }

    async fn may_read(&self, ino: u64) -> bool {
        let request =
            GetContentReq { caller: self.caller(), ino, opened: true, ..Default::default() };
        self.may("Coherence.GetContent", request).await
    }

    async fn look_up(&self, path: &str) -> u64 {
        let components = path.split('/').map(|name| name.to_owned().into()).collect();
        let request = LookupPathReq { caller: self.caller(), dir: self.session.root, components };
        self.call::<EntryRep>("Meta.LookupPath", request).await.attr.unwrap().ino
    }

    async fn mkdir(&self, path: &str, mode: u32) -> u64 {
        let request =
            MakeDirReq { user: root(), place: place(path), mode: Some(mode), parents: false };
        self.call::<NodeRep>("Paths.MakeDir", request).await.node.unwrap().attr.unwrap().ino
    }

    async fn put(&self, path: &str, mode: u32) -> u64 {
        let header = Some(StoreHeader { user: root(), place: place(path), ..Default::default() });
        let request = StoreReq { header, data: "text".into(), end: true, ..Default::default() };
        self.call::<NodeRep>("Paths.Store", request).await;
        self.chmod(path, mode).await
    }

    async fn chmod(&self, path: &str, mode: u32) -> u64 {
        let set = Some(SetAttr { mode: Some(mode), ..SetAttr::default() });
        let request = ChangeReq { user: root(), place: place(path), set };
        self.call::<NodeRep>("Paths.Change", request).await.node.unwrap().attr.unwrap().ino
    }

    async fn remove(&self, path: &str) {
        let request = DeleteReq { user: root(), place: place(path), ..Default::default() };
        self.call::<DeleteRep>("Paths.Delete", request).await;
    }
}

/// A client without a session, which no change has to wait for.
async fn administrator(site: &Site) -> Client {
    let certified = site.certified("admin", &["--root"]).await;
    let wire = connect(site, &certified).await;
    Client { certified, wire, session: EstablishRep::default(), ops: Cell::new(0) }
}

/// Which calls by number succeed.
async fn permitted_calls(client: &Client, dir: u64, ino: u64) -> Vec<&'static str> {
    let (caller, user, file, mut permitted) = (|| client.caller(), root, by_number, Vec::new());
    macro_rules! call {
        ($name:literal, $message:ident { $($field:ident $(: $value:expr)?),* }) => {
            #[allow(clippy::needless_update)]
            let request = $message { $($field $(: $value)?,)* ..Default::default() };
            permitted.extend(client.may($name, request).await.then_some($name));
        };
    }
    call!("Meta.GetAttr", GetAttrReq { caller: caller(), ino });
    call!("Meta.GetXattrs", GetXattrsReq { caller: caller(), ino });
    call!("Meta.Lookup", LookupReq { caller: caller(), dir, name: "f".into() });
    call!("Meta.ReadDir", ReadDirReq { caller: caller(), dir });
    call!("Coherence.GetContent", GetContentReq { caller: caller(), ino, opened: true });
    call!("Coherence.GetContents", GetContentsReq { caller: caller(), inos: vec![ino] });
    call!("Coherence.ReadRange", ReadRangeReq { caller: caller(), ino, len: 1 });
    call!("Coherence.TestLock", TestLockReq { caller: caller(), ino, owner: 1, end: 9 });
    call!("Paths.Stat", StatReq { user: user(), place: file(ino) });
    call!("Paths.Fetch", FetchReq { user: user(), place: file(ino) });
    call!("Paths.List", ListReq { user: user(), place: file(dir) });
    let after = vec![Step { dir, ..Step::default() }];
    call!("Paths.List", ListReq { user: user(), place: place(""), after });
    let expected = Some(condition::Expected::Exists(true));
    let conditions = vec![Condition { place: file(ino), expected, since: None }];
    call!("Transactions.Transact", TransactReq { user: user(), conditions, end: true });
    permitted
}

#[test]
fn number_needs_a_path_that_the_caller_may_search() {
    run(async {
        let site = Site::start().await;
        let admin = administrator(&site).await;
        admin.mkdir("home", 0o700).await;
        let (dir, ino) = (admin.mkdir("home/d", 0o777).await, admin.put("home/d/f", 0o666).await);
        let (open, mut clients) = (admin.mkdir("open", 0o777).await, Vec::new());
        for (name, rights) in RESTRICTED {
            let client = Client::new(&site, name, rights).await;
            assert_eq!(permitted_calls(&client, dir, ino).await, [""; 0], "{name}");
            let link = LinkReq {
                caller: client.caller(),
                ino,
                dir: open,
                name: "l".into(),
                ..Default::default()
            };
            assert!(!client.may("Meta.Link", link).await, "{name}");
            let lease =
                AcquireReq { caller: client.caller(), ino, write: true, ..Default::default() };
            assert!(!client.may("Coherence.Acquire", lease).await, "{name}");
            // The lookups of a session are stored under such numbers.
            let caller = client.caller().map(|caller| Caller { op_id: 1 << 62, ..caller });
            let mkdir = MkdirReq { caller, dir: open, name: "m".into(), ..Default::default() };
            assert!(!client.may("Meta.Mkdir", mkdir).await, "{name}");
            clients.push(client);
        }
        admin.chmod("home", 0o711).await;
        for client in clients {
            assert_eq!(permitted_calls(&client, dir, ino).await.len(), 13);
        }
    });
}

#[test]
fn access_checks_the_path_for_the_user_of_a_trusted_client() {
    run(async {
        let site = Site::start().await;
        let client = Client::new(&site, "trusted", &["--root"]).await;
        client.mkdir("home", 0o700).await;
        let (closed, open) = (client.put("home/f", 0o644).await, client.put("f", 0o644).await);
        for (uid, ino, is_permitted) in [(0, closed, true), (7, closed, false), (7, open, true)] {
            let caller = client.caller().map(|caller| Caller { uid, ..caller });
            let request = AccessReq { caller, ino, mask: 4 };
            assert_eq!(client.may("Meta.Access", request).await, is_permitted, "{uid} {ino}");
        }
    });
}

#[test]
fn one_searchable_hard_link_is_enough() {
    run(async {
        let site = Site::start().await;
        let (admin, user) =
            (administrator(&site).await, Client::new(&site, "u", &["--host"]).await);
        admin.mkdir("home", 0o700).await;
        let ino = admin.put("home/f", 0o644).await;
        assert!(!user.may_read(ino).await);
        let what = Some(change::What::Link(place("home/f").unwrap()));
        let changes = vec![Change { place: place("link"), what }];
        let link = TransactReq { user: root(), changes, end: true, ..Default::default() };
        assert!(admin.may("Transactions.Transact", link).await);
        assert!(user.may_read(ino).await);
    });
}

#[test]
fn only_earlier_lookups_survive_a_closed_path_an_unlink_and_a_restart() {
    run(async {
        let site = Site::start().await;
        let admin = administrator(&site).await;
        admin.mkdir("top", 0o755).await;
        admin.mkdir("top/d", 0o755).await;
        let mut inos = Vec::new();
        for name in ["seen", "seen-unlinked", "unseen", "unseen-unlinked"] {
            inos.push(admin.put(&format!("top/d/{name}"), 0o666).await);
        }
        let mut clients = Vec::new();
        for (name, rights) in RESTRICTED {
            let client = Client::new(&site, name, rights).await;
            client.look_up("top/d/seen").await;
            client.look_up("top/d/seen-unlinked").await;
            clients.push(client);
        }
        admin.chmod("top/d", 0o700).await;
        admin.remove("top/d/seen-unlinked").await;
        admin.remove("top/d/unseen-unlinked").await;
        let site = site.restart().await;
        for mut client in clients {
            client.wire = connect(&site, &client.certified).await;
            let lock =
                |ino: &u64| ReclaimLock { ino: *ino, owner: 1, end: 9, ..Default::default() };
            let (open, locks) = (inos.clone(), inos.iter().map(lock).collect());
            let request = ReclaimReq { caller: client.caller(), open, locks, ..Default::default() };
            let lost = client.call::<ReclaimRep>("Session.Reclaim", request).await.lost;
            assert_eq!(lost.iter().map(|lost| lost.ino).collect::<Vec<_>>(), inos[2..]);
            for (ino, was_looked_up) in inos.iter().zip([true, true, false, false]) {
                assert_eq!(client.may_read(*ino).await, was_looked_up, "inode {ino}");
            }
        }
    });
}

#[test]
fn claiming_an_unlinked_file_open_does_not_lead_out_of_a_path() {
    run(async {
        let site = Site::start().await;
        let admin = administrator(&site).await;
        admin.mkdir("inside", 0o755).await;
        let ino = admin.put("outside", 0o644).await;
        let mut client = Client::new(&site, "confined", &["--root", "--path", "/inside"]).await;
        admin.remove("outside").await;
        let site = site.restart().await;
        client.wire = connect(&site, &client.certified).await;
        let request = ReclaimReq { caller: client.caller(), open: vec![ino], ..Default::default() };
        client.call::<ReclaimRep>("Session.Reclaim", request).await;
        assert!(!client.may_read(ino).await);
    });
}

#[test]
fn upload_is_reclaimed_only_for_a_file_that_the_client_may_write() {
    run(async {
        let site = Site::start().await;
        let admin = administrator(&site).await;
        let (own, other) = (admin.put("own", 0o666).await, admin.put("other", 0o644).await);
        let mut client = Client::new(&site, "user", &["--as", "daemon"]).await;
        let site = site.restart().await;
        client.wire = connect(&site, &client.certified).await;
        let uploads =
            vec![ReclaimUpload { ino: own, ver: 7 }, ReclaimUpload { ino: other, ver: 8 }];
        let request = ReclaimReq { caller: client.caller(), uploads, ..Default::default() };
        client.call::<ReclaimRep>("Session.Reclaim", request).await;
        let done = ReclaimDoneReq { caller: client.caller(), leader_epoch: 0 };
        client.call::<ReclaimDoneRep>("Session.ReclaimDone", done).await;
        for (ino, born, is_permitted) in [(own, 7, true), (other, 7, false), (other, 8, false)] {
            let name = Some(ObjectName { ino, born, n: 0 });
            let request = AllowReq { caller: client.caller(), name, create: true, file: 0 };
            assert_eq!(client.may("NameServer.Allow", request).await, is_permitted, "{name:?}");
        }
    });
}

#[test]
fn restricted_client_creates_only_with_its_own_numbers_after_a_restart() {
    run(async {
        let site = Site::start().await;
        let dir = administrator(&site).await.mkdir("d", 0o777).await;
        let (mut clients, mut ranges) = (Vec::new(), Vec::new());
        for name in ["host", "other"] {
            let client = Client::new(&site, name, &["--host"]).await;
            let request = ReserveReq { caller: client.caller(), count: 2 };
            ranges.push(client.call::<ReserveRep>("Coherence.Reserve", request).await);
            clients.push(client);
        }
        let site = site.restart().await;
        for client in &mut clients {
            client.wire = connect(&site, &client.certified).await;
        }
        let host = &clients[0];
        let grant = |range: &ReserveRep| {
            let (ino, fence) = (range.first_ino, range.first_grant);
            ReclaimGrant { ino, grant: fence, fence, write: true, ..Default::default() }
        };
        let grants = ranges.iter().map(grant).collect();
        let request = ReclaimReq { caller: host.caller(), grants, ..Default::default() };
        let lost = host.call::<ReclaimRep>("Session.Reclaim", request).await.lost;
        assert_eq!(lost.iter().map(|lost| lost.ino).collect::<Vec<_>>(), [ranges[1].first_ino]);
        for client in &clients {
            let done = ReclaimDoneReq { caller: client.caller(), leader_epoch: 0 };
            client.call::<ReclaimDoneRep>("Session.ReclaimDone", done).await;
        }
        for (range, is_own) in ranges.iter().zip([true, false]) {
            let (ino, fence) = (range.first_ino, range.first_grant);
            let (name, at) = (format!("f{ino}").into(), Some(Timestamp::default()));
            // The creator claims to be root.
            let create = Some(Box::new(NewFile { dir, name, at, ..Default::default() }));
            let (caller, grant) = (host.caller(), fence);
            let request = CommitReq { caller, ino, grant, fence, create, ..Default::default() };
            assert_eq!(host.may("Coherence.Commit", request).await, is_own);
            let (caller, name) = (host.caller(), format!("d{ino}").into());
            let (ino, fence) = (ino + 1, fence + 1);
            let request = MkdirReq { caller, dir, name, ino, fence, at, ..Default::default() };
            assert_eq!(host.may("Meta.Mkdir", request).await, is_own);
        }
        let request = GetAttrReq { caller: host.caller(), ino: ranges[0].first_ino };
        let attr = host.call::<AttrRep>("Meta.GetAttr", request).await.attr.unwrap();
        assert_eq!((attr.uid, attr.gid), (65_534, 65_534));
    });
}

#[test]
fn write_and_truncate_clear_set_id_bits_unless_the_caller_is_privileged() {
    run(async {
        let site = Site::start().await;
        let admin = administrator(&site).await;
        let all = RESTRICTED.map(|member| (member, 0o777));
        for ((name, rights), mode) in all.into_iter().chain([(("root", &["--root"][..]), 0o6777)]) {
            let client = Client::new(&site, name, rights).await;
            let ino = admin.put(&format!("{name}-cut"), 0o6777).await;
            let set = Some(SetAttr { size: Some(1), ..SetAttr::default() });
            let request = SetAttrReq { caller: client.caller(), ino, set, ..Default::default() };
            let cut = client.call::<AttrRep>("Meta.SetAttr", request).await.attr.unwrap();
            assert_eq!(cut.mode, mode, "{name}");

            let ino = admin.put(&format!("{name}-written"), 0o6777).await;
            let lease =
                AcquireReq { caller: client.caller(), ino, write: true, ..Default::default() };
            let lease = client.call::<AcquireRep>("Coherence.Acquire", lease).await;
            let Grant { id: grant, fence, .. } = lease.grant.unwrap();
            let base_ver = lease.content.unwrap().attr.unwrap().content_ver;
            let caller = client.caller();
            let request = CommitReq { caller, ino, grant, fence, base_ver, ..Default::default() };
            let written = client.call::<CommitRep>("Coherence.Commit", request).await.attr.unwrap();
            assert_eq!(written.mode, mode, "{name}");
        }
    });
}

#[test]
fn hard_link_to_a_file_of_another_user_needs_read_and_write_permission() {
    run(async {
        let site = Site::start().await;
        let admin = administrator(&site).await;
        let (dir, user) =
            (admin.mkdir("d", 0o777).await, Client::new(&site, "u", &["--host"]).await);
        for (mode, is_permitted) in [
            (0o666, true),
            (0o2666, true),
            (0o644, false),
            (0o622, false),
            (0o4777, false),
            (0o2777, false),
        ] {
            let name = format!("{mode:o}");
            let ino = admin.put(&name, mode).await;
            let link = LinkReq {
                caller: user.caller(),
                ino,
                dir,
                name: name.into(),
                ..Default::default()
            };
            assert_eq!(user.may("Meta.Link", link).await, is_permitted, "{mode:o}");
        }
    });
}

#[test]
fn regression_writer_without_read_permission_gets_no_data() {
    run(async {
        let site = Site::start().await;
        let admin = administrator(&site).await;
        let user = Client::new(&site, "user", &["--as", "daemon"]).await;
        let host = Client::new(&site, "trusted", &["--root"]).await;
        for (path, mode, is_readable) in [("open", 0o666, true), ("write-only", 0o622, false)] {
            let header =
                Some(StoreHeader { user: root(), place: place(path), ..Default::default() });
            let data = vec![1; 100_000].into();
            let request = StoreReq { header, data, end: true, ..Default::default() };
            admin.call::<NodeRep>("Paths.Store", request).await;
            let ino = admin.chmod(path, mode).await;
            let get = |by: &Client, under_token| GetContentReq {
                caller: by.caller(),
                ino,
                opened: true,
                under_token,
                data_max_bytes: 100_000,
                ..Default::default()
            };
            let reply: ContentRep = user.call("Coherence.GetContent", get(&user, false)).await;
            assert_eq!(reply.attr.unwrap().size, 100_000);
            assert_eq!([reply.manifest.is_some(), reply.data.is_some()], [is_readable; 2]);
            assert_eq!(user.may("Coherence.GetContent", get(&user, true)).await, is_readable);
            let reply: ContentRep = host.call("Coherence.GetContent", get(&host, false)).await;
            let Some(extent::Source::Object(name)) = reply.manifest.unwrap().extents[0].source
            else {
                panic!("the data is inline");
            };
            let (caller, name) = (user.caller(), Some(name));
            let read = ReadObjectReq { caller, name, len: 10, file: ino, ..Default::default() };
            assert_eq!(user.may("FileStore.Read", read).await, is_readable, "{path}");
        }
    });
}
