//! Who is at the other end of a connection.

use crate::nameserver::{Caller, NameServer};
use dfs_core::access::{Credentials, Reach, Speaker};
use dfs_core::limits::SESSIONS_PER_MEMBER;
use dfs_core::negotiate::DELEGATION;
use dfs_core::{Code, FsError, Ino, Result, SessionId};
use dfs_proto::v1::Rights;
use dfs_tls::{Pin, digest};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tonic::codegen::http::Extensions;
use tonic::service::Routes;

/// What anybody may ask who is let in.
const FOR_ALL: [&str; 5] = [
    "/dfs.v1.Admin/Health",
    "/dfs.v1.Admin/Status",
    "/dfs.v1.NameServer/Stores",
    "/dfs.v1.NameServer/Find",
    "/dfs.v1.NameServer/Allow",
];
/// What operators may ask.
const FOR_ADMINS: [&str; 6] = [
    "/dfs.v1.Admin/",
    "/dfs.v1.Care/",
    "/dfs.v1.Auth/Invite",
    "/dfs.v1.Auth/Members",
    "/dfs.v1.Auth/Revoke",
    "/dfs.v1.NameServer/",
];
/// What only file stores and the name server ask each other.
const FOR_SERVERS: [&str; 11] = [
    "/dfs.v1.FileStore/Quarantine",
    "/dfs.v1.FileStore/Verify",
    "/dfs.v1.Auth/Records",
    "/dfs.v1.NameServer/RegisterFilesAndTombstones",
    "/dfs.v1.NameServer/HeartBeat",
    "/dfs.v1.NameServer/AddFileOrTombstone",
    "/dfs.v1.FileStore/Delete",
    "/dfs.v1.FileStore/ListFilesAndTombstones",
    "/dfs.v1.FileStore/CopyFile",
    "/dfs.v1.FileStore/BumpVersion",
    "/dfs.v1.FileStore/Gossip",
];
/// What they ask as well, and nothing else.
const OF_SERVERS: [&str; 6] = [
    "/dfs.v1.NameServer/DoRead",
    "/dfs.v1.NameServer/Find",
    "/dfs.v1.FileStore/Create",
    "/dfs.v1.FileStore/Read",
    "/dfs.v1.Auth/Renew",
    "/dfs.v1.Auth/WhoAmI",
];
/// What changes something past the permissions of files, and is not for who may only read.
const CHANGES: [&str; 9] = [
    "/dfs.v1.Admin/BreakLocks",
    "/dfs.v1.Admin/Collect",
    "/dfs.v1.Auth/Invite",
    "/dfs.v1.Auth/Revoke",
    "/dfs.v1.Care/Clean",
    "/dfs.v1.FileStore/Create",
    "/dfs.v1.NameServer/DoCreate",
    "/dfs.v1.NameServer/DoDelete",
    "/dfs.v1.NameServer/Drain",
];
/// What somebody may ask whom the server does not know.
const FOR_STRANGERS: [&str; 4] = [
    "/dfs.v1.Auth/Join",
    "/dfs.v1.Auth/Ticket",
    "/dfs.v1.Auth/WhoAmI",
    "/dfs.v1.Session/Establish",
];

/// How somebody is called whom the server does not know.
pub const STRANGER: &str = "a stranger";

/// Who speaks over a connection, and what he may do.
#[derive(Debug)]
pub struct Peer {
    who: Who,
    speaker: Speaker,
    reach: Reach,
    /// How the identities of his clients begin; none: the server does not ask.
    tag: Option<[u8; 8]>,
    /// The session that was found to be his last.
    session: AtomicU64,
    /// What names his TLS connection, if it is one (RFC 9266).
    binding: Option<[u8; 32]>,
    /// File stores know his certificate, too.
    is_ours: bool,
    over: AtomicBool,
    ended: Notify,
    /// He was refused a call.
    refused: AtomicBool,
    /// The services as he sees them, made at his first call.
    routes: OnceLock<Routes>,
    /// Shows the progress of the connection.
    pub link: dfs_proto::link::Link,
}

/// Somebody with a certificate, and what follows from that.
#[derive(Clone, Debug, PartialEq)]
pub struct Admitted {
    /// How he is called.
    pub name: String,
    /// What he may do.
    pub rights: Rights,
    /// His certificate.
    pub pin: Pin,
    /// When it ends, in seconds since 1970.
    pub until: u64,
    /// As whom he acts.
    pub speaker: Speaker,
    /// What of the tree is there for him.
    pub reach: Reach,
}

#[derive(Debug)]
enum Who {
    /// The server does not ask.
    Anybody,
    /// Nobody whom it lets in, and why not if he has a certificate.
    Stranger { why: String },
    /// A user of this machine, by a Unix socket.
    Local { name: String, admin: bool },
    /// Somebody with a certificate.
    Member(Box<Admitted>),
    /// The name server of this cluster.
    NameServer,
    /// At a file store: another one with this certificate.
    Store { name: String, pin: Pin },
    /// At a file store: somebody for whom the name server speaks.
    Client { name: String },
}

/// Who somebody is to a file store.
pub enum AtStore<'a> {
    /// He may do everything: the name server, a store that it lets in, or anybody where nobody is asked.
    Trusted,
    /// A file store with this certificate.
    Store(Pin),
    /// A client of this name.
    Client(&'a str),
    /// Nobody whom it serves.
    Nobody,
}

impl Who {
    fn name(&self) -> &str {
        match self {
            Who::Anybody => "",
            Who::Stranger { .. } => STRANGER,
            Who::Local { name, .. } => name,
            Who::Member(member) => &member.name,
            Who::NameServer => "the name server",
            Who::Store { name, .. } | Who::Client { name } => name,
        }
    }
}

impl Peer {
    fn new(who: Who, speaker: Speaker, reach: Reach) -> Peer {
        let (session, over, ended) = (AtomicU64::new(0), AtomicBool::new(false), Notify::new());
        let (refused, routes) = (AtomicBool::new(false), OnceLock::new());
        let named = !matches!(who, Who::Anybody);
        let tag =
            named.then(|| digest(who.name().as_bytes())).and_then(|tag| tag.first_chunk().copied());
        let (binding, is_ours, link) = Default::default();
        Peer {
            who,
            speaker,
            reach,
            tag,
            session,
            binding,
            is_ours,
            over,
            ended,
            refused,
            routes,
            link,
        }
    }

    /// Who has sent a request. Whoever came in another way than by the door is nobody.
    pub fn of(request: &Extensions) -> Arc<Peer> {
        request.get::<Arc<Peer>>().cloned().unwrap_or_else(|| Peer::stranger(None).into())
    }

    /// The services as he sees them.
    pub fn routes(&self, make: impl FnOnce() -> Routes) -> Routes {
        self.routes.get_or_init(make).clone()
    }

    /// Anybody, who is believed.
    pub fn anybody() -> Peer {
        Peer::new(Who::Anybody, Speaker::Everybody, Reach::default())
    }

    /// Somebody whom the server does not know.
    pub fn stranger(binding: Option<[u8; 32]>) -> Peer {
        Peer { binding, ..Peer::refused(String::new()) }
    }

    /// Somebody whose certificate does not count any more.
    pub fn refused(why: String) -> Peer {
        Peer::nobody(Who::Stranger { why })
    }

    fn nobody(who: Who) -> Peer {
        Peer::new(who, Speaker::One(Credentials::nobody()), Reach::default())
    }

    /// A process of this machine. The superuser and the user that the server runs as speak for everybody.
    pub fn local(who: Credentials) -> Peer {
        let name = format!("uid:{}", who.uid);
        let admin = who.uid == 0 || who.uid == crate::disk::own_user();
        let speaker = if admin { Speaker::Everybody } else { Speaker::One(who) };
        Peer::new(Who::Local { name, admin }, speaker, Reach::default())
    }

    /// Somebody with a certificate, which the authority of the server has signed or another one.
    pub fn member(admitted: Admitted, is_ours: bool, binding: Option<[u8; 32]>) -> Peer {
        let (speaker, reach) = (admitted.speaker.clone(), admitted.reach);
        Peer { is_ours, binding, ..Peer::new(Who::Member(admitted.into()), speaker, reach) }
    }

    /// The name server of this cluster.
    pub fn name_server() -> Peer {
        Peer::nobody(Who::NameServer)
    }

    /// Another file store, to a file store.
    pub fn store(name: String, pin: Pin) -> Peer {
        Peer::nobody(Who::Store { name, pin })
    }

    /// Somebody for whom the name server speaks, to a file store.
    pub fn client(name: String) -> Peer {
        Peer::nobody(Who::Client { name })
    }

    /// Who he is to a file store.
    pub fn at_store(&self) -> AtStore<'_> {
        match &self.who {
            Who::Anybody | Who::NameServer | Who::Local { admin: true, .. } => AtStore::Trusted,
            Who::Member(member) if member.rights.store => AtStore::Trusted,
            Who::Member(_) | Who::Client { .. } => AtStore::Client(self.name()),
            Who::Store { pin, .. } => AtStore::Store(*pin),
            Who::Stranger { .. } | Who::Local { .. } => AtStore::Nobody,
        }
    }

    /// Whether he is a name server of this cluster.
    pub fn is_name_server(&self) -> bool {
        matches!(self.who, Who::NameServer)
    }

    /// Whether he is a server of this cluster.
    fn is_server(&self) -> bool {
        match &self.who {
            Who::NameServer | Who::Store { .. } => true,
            Who::Member(member) => member.rights.store,
            _ => false,
        }
    }

    /// How he is called; empty: the server did not ask.
    pub fn name(&self) -> &str {
        self.who.name()
    }

    /// What follows from his certificate, if he has one that counts.
    pub fn admitted(&self) -> Option<&Admitted> {
        match &self.who {
            Who::Member(admitted) => Some(admitted),
            _ => None,
        }
    }

    /// What a ticket must be bound to that he shows. Fails with `NotPermitted` without TLS.
    pub fn binding(&self) -> Result<[u8; 32]> {
        self.binding.ok_or_else(|| FsError::new(Code::NotPermitted, "a ticket is shown over TLS"))
    }

    /// What he may do.
    pub fn rights(&self) -> Rights {
        match &self.who {
            Who::Member(member) => member.rights.clone(),
            Who::Store { .. } => Rights { store: true, ..Rights::default() },
            Who::Anybody | Who::Stranger { .. } | Who::NameServer | Who::Client { .. } => {
                Rights::default()
            }
            Who::Local { admin, .. } => Rights { admin: *admin, root: *admin, ..Rights::default() },
        }
    }

    /// Whether he sees and does what operators do, or is one of the servers, which do that for them.
    pub fn is_admin(&self) -> bool {
        match &self.who {
            Who::Anybody | Who::NameServer | Who::Store { .. } => true,
            Who::Stranger { .. } | Who::Client { .. } => false,
            Who::Local { admin, .. } => *admin,
            Who::Member(member) => member.rights.admin || member.rights.store,
        }
    }

    /// Refuses a stranger.
    pub fn is_known(&self) -> Result<()> {
        let Who::Stranger { why } = &self.who else { return Ok(()) };
        let why = if why.is_empty() { "the server lets in only whom it knows" } else { why };
        Err(FsError::new(Code::NotPermitted, format!("{why}: `dfs login INVITATION`")))
    }

    /// Whether to note that he was refused a call: a stranger could fill the disk with that.
    pub fn is_to_be_noted(&self) -> bool {
        !self.refused.swap(true, Ordering::Relaxed) || self.is_known().is_ok()
    }

    /// Refuses a call that is not for him, by its path.
    pub fn may_call(&self, path: &str) -> Result<()> {
        if !FOR_STRANGERS.contains(&path) {
            self.is_known()?;
        }
        let refused = |why| Err(FsError::new(Code::NotPermitted, why));
        match (self.is_server(), FOR_SERVERS.contains(&path)) {
            (true, true) => return Ok(()),
            (false, true) => return refused("for other servers only"),
            (true, false) if OF_SERVERS.contains(&path) => return Ok(()),
            (true, false) => return refused("not for other servers"),
            (false, false) => {}
        }
        let is_admins = FOR_ADMINS.iter().any(|service| path.starts_with(service));
        if self.reach.read_only && CHANGES.contains(&path) {
            return Err(FsError::new(Code::ReadOnly, "this client may only read"));
        }
        match is_admins && !FOR_ALL.contains(&path) && !self.is_admin() {
            true => {
                let text = "for operators only: `dfs-server invite NAME --admin`";
                Err(FsError::new(Code::NotPermitted, text))
            }
            false => Ok(()),
        }
    }

    /// Refuses him a session if the server does not know him, or if he has too many.
    pub fn may_establish(&self, server: &NameServer) -> Result<()> {
        self.is_known()?;
        if self.tag.is_some_and(|tag| server.clients(&tag) >= SESSIONS_PER_MEMBER) {
            let text = format!("{} has {SESSIONS_PER_MEMBER} sessions already", self.name());
            return Err(FsError::new(Code::Busy, text));
        }
        Ok(())
    }

    /// The identity of a client of his: another one who says the same is another client.
    pub fn identity(&self, uuid: &[u8]) -> Vec<u8> {
        match self.tag {
            Some(tag) if uuid.len() == 16 => [&tag[..], &digest(uuid)[..8]].concat(),
            _ => uuid.to_owned(),
        }
    }

    /// Whose name the stores know if the server speaks for him there; else his objects go through the server.
    pub fn at_stores(&self) -> Option<&str> {
        match &self.who {
            Who::Member(member) if self.is_ours => Some(&member.name),
            _ => None,
        }
    }

    /// Whether he may read whatever object he names.
    pub fn reads_all(&self) -> bool {
        self.admit(Credentials::root()).reads_all()
    }

    /// As whom he acts when he says that `stated` does.
    pub fn admit(&self, stated: Credentials) -> Credentials {
        self.speaker.admit(stated, self.reach)
    }

    /// The directory that is his root.
    pub fn root(&self) -> Ino {
        self.reach.root
    }

    /// Who acts in all calls of his client, whatever it says; none: whom it says.
    pub fn acts_as(&self) -> Option<&Credentials> {
        match &self.speaker {
            Speaker::One(who) => Some(who),
            _ => None,
        }
    }

    /// Whether the superuser of his client is nobody, or he acts as himself only.
    pub fn is_squashed(&self) -> bool {
        self.speaker != Speaker::Everybody
    }

    /// Takes away the abilities that his client must not use: what one makes in a directory of its own is made
    /// by whom it says.
    pub fn limit(&self, features: &mut Vec<String>) {
        if matches!(self.speaker, Speaker::One(_)) {
            features.retain(|feature| feature != DELEGATION);
        }
    }

    /// Makes a caller of what he says: as whom he may act, and without session if it is somebody else's.
    pub fn call(&self, server: &NameServer, mut caller: Caller) -> Caller {
        caller.who = self.admit(caller.who);
        if !self.has_session(server, caller.sid) {
            caller.sid = SessionId(0);
        }
        caller
    }

    /// Whether a session is his.
    pub fn has_session(&self, server: &NameServer, sid: SessionId) -> bool {
        let Some(tag) = self.tag else { return true };
        if self.is_over() {
            return false;
        }
        if self.session.load(Ordering::Relaxed) == sid.0 {
            return true;
        }
        let is_his = server.has_client(sid, &tag);
        if is_his {
            self.session.store(sid.0, Ordering::Relaxed);
        }
        is_his
    }

    /// Whether he is not let in any more.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Lets him do nothing from now on.
    pub fn end(&self) {
        self.over.store(true, Ordering::Release);
        self.ended.notify_waiters();
        self.ended.notify_one();
    }

    /// Returns when he is not let in any more.
    pub async fn ended(&self) {
        while !self.is_over() {
            let ended = self.ended.notified();
            if !self.is_over() {
                ended.await;
            }
        }
    }
}
