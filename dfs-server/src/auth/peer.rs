//! The authenticated peer of a connection, and the calls that it may make.

use super::queries::SessionOwners;
use dfs_core::access::{AccessScope, Credentials, TrustLevel};
use dfs_core::limits::SESSIONS_PER_MEMBER;
use dfs_core::negotiate::{ACCOUNT, DELEGATION};
use dfs_core::{Code, FsError, Ino, Result, SessionId};
use dfs_proto::v1::Rights;
use dfs_tls::{Pin, digest};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tonic::codegen::http::Extensions;
use tonic::service::Routes;

/// Exceptions to [`FOR_ADMINS`] that every member may call.
const FOR_ALL: [&str; 5] = [
    "/dfs.v1.Admin/Health",
    "/dfs.v1.Admin/Status",
    "/dfs.v1.NameServer/Stores",
    "/dfs.v1.NameServer/Find",
    "/dfs.v1.NameServer/Allow",
];
/// Path prefixes that only administrators may call.
const FOR_ADMINS: [&str; 6] = [
    "/dfs.v1.Admin/",
    "/dfs.v1.Care/",
    "/dfs.v1.Auth/Invite",
    "/dfs.v1.Auth/Members",
    "/dfs.v1.Auth/Revoke",
    "/dfs.v1.NameServer/",
];
/// Calls that only file stores and name servers may make.
const FOR_SERVERS: [&str; 14] = [
    "/dfs.v1.FileStore/Quarantine",
    "/dfs.v1.FileStore/Verify",
    "/dfs.v1.FileStore/Hash",
    "/dfs.v1.Auth/Records",
    "/dfs.v1.Auth/MergeRecords",
    "/dfs.v1.NameServer/RegisterFilesAndTombstones",
    "/dfs.v1.NameServer/RegisterPart",
    "/dfs.v1.NameServer/HeartBeat",
    "/dfs.v1.NameServer/AddFileOrTombstone",
    "/dfs.v1.FileStore/Delete",
    "/dfs.v1.FileStore/ListFilesAndTombstones",
    "/dfs.v1.FileStore/CopyFile",
    "/dfs.v1.FileStore/BumpVersion",
    "/dfs.v1.FileStore/Gossip",
];
/// The only other calls that servers may make.
const OF_SERVERS: [&str; 6] = [
    "/dfs.v1.NameServer/DoRead",
    "/dfs.v1.NameServer/Find",
    "/dfs.v1.FileStore/Create",
    "/dfs.v1.FileStore/Read",
    "/dfs.v1.Auth/Renew",
    "/dfs.v1.Auth/WhoAmI",
];
/// Calls that make changes outside file permissions; refused for read-only members.
const CHANGES: [&str; 11] = [
    "/dfs.v1.Admin/BreakLocks",
    "/dfs.v1.Admin/Collect",
    "/dfs.v1.Admin/DropSession",
    "/dfs.v1.Auth/Invite",
    "/dfs.v1.Auth/Revoke",
    "/dfs.v1.Care/Clean",
    "/dfs.v1.FileStore/Create",
    "/dfs.v1.NameServer/DoCreate",
    "/dfs.v1.NameServer/DoDelete",
    "/dfs.v1.NameServer/Drain",
    "/dfs.v1.NameServer/SetMaintenance",
];
/// Calls that need no authentication.
const FOR_UNAUTHENTICATED: [&str; 4] = [
    "/dfs.v1.Auth/Join",
    "/dfs.v1.Auth/Ticket",
    "/dfs.v1.Auth/WhoAmI",
    "/dfs.v1.Session/Establish",
];

/// The name of an unauthenticated peer, as in the audit log.
pub const UNAUTHENTICATED: &str = "an unauthenticated peer";

/// The end of the error for an unauthenticated peer. The advice applies only to clients.
pub const LOGIN_HINT: &str = ": `dfs login INVITATION`";

/// The identity and permissions of a connection's peer.
#[derive(Debug)]
pub struct Peer {
    who: PeerKind,
    speaker: TrustLevel,
    reach: AccessScope,
    /// The prefix of this peer's client IDs; `None` if authentication is disabled.
    tag: Option<[u8; 8]>,
    /// The session that was last verified to belong to this peer.
    session: AtomicU64,
    /// The TLS channel binding, if any (RFC 9266).
    binding: Option<[u8; 32]>,
    /// File stores accept this peer's certificate as well.
    is_ours: bool,
    over: AtomicBool,
    ended: Notify,
    /// A call of this peer has been refused.
    refused: AtomicBool,
    /// The services for this peer, created on its first call.
    routes: OnceLock<Routes>,
    /// Shows the progress of the connection.
    pub link: dfs_proto::link::Link,
}

/// A member with a valid certificate, and the permissions derived from it.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthenticatedMember {
    /// The member's name.
    pub name: String,
    /// The member's permissions.
    pub rights: Rights,
    /// The fingerprint of the certificate.
    pub pin: Pin,
    /// The certificate's expiry, in Unix seconds.
    pub until: u64,
    /// The users that the member may act as.
    pub speaker: TrustLevel,
    /// The member's access scope.
    pub reach: AccessScope,
}

impl AuthenticatedMember {
    /// Whether `other` is this member after a change of only its user's groups.
    pub(super) fn differs_in_groups(&self, other: &AuthenticatedMember) -> bool {
        let (TrustLevel::One(was), TrustLevel::One(is)) = (&self.speaker, &other.speaker) else {
            return false;
        };
        (&self.name, &self.rights, self.reach) == (&other.name, &other.rights, other.reach)
            && was.uid == is.uid
            && was != is
    }
}

#[derive(Debug)]
enum PeerKind {
    /// Authentication is disabled.
    Trusted,
    /// An unauthenticated peer, with the reason if its certificate was rejected.
    Unauthenticated { why: String },
    /// Root or the server's user, on a Unix socket.
    Owner { name: String },
    /// A member with a certificate, or another user on a Unix socket.
    Member(Box<AuthenticatedMember>),
    /// The name server of this cluster.
    NameServer,
    /// At a file store: another store with this certificate.
    Store { name: String, pin: Pin },
    /// At a file store: a client, which needs a capability from the name server.
    Client { name: String },
}

/// The role of a peer at a file store.
pub enum StoreRole<'a> {
    /// May do anything: the name server, a member store, or anyone if authentication is disabled.
    Trusted,
    /// A file store with this certificate.
    Store(Pin),
    /// A client of this name.
    Client(&'a str),
    /// Not served.
    Nobody,
}

impl PeerKind {
    fn name(&self) -> &str {
        match self {
            PeerKind::Trusted => "",
            PeerKind::Unauthenticated { .. } => UNAUTHENTICATED,
            PeerKind::Owner { name } => name,
            PeerKind::Member(member) => &member.name,
            PeerKind::NameServer => "the name server",
            PeerKind::Store { name, .. } | PeerKind::Client { name } => name,
        }
    }
}

impl Peer {
    fn new(who: PeerKind, speaker: TrustLevel, reach: AccessScope) -> Peer {
        let (session, over, ended) = (AtomicU64::new(0), AtomicBool::new(false), Notify::new());
        let (refused, routes) = (AtomicBool::new(false), OnceLock::new());
        let named = !matches!(who, PeerKind::Trusted);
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

    /// The peer of a request. A request that bypassed the acceptor is unauthenticated.
    pub fn of(request: &Extensions) -> Arc<Peer> {
        request.get::<Arc<Peer>>().cloned().unwrap_or_else(|| Peer::unauthenticated(None).into())
    }

    /// The services for this peer.
    pub fn routes(&self, make: impl FnOnce() -> Routes) -> Routes {
        self.routes.get_or_init(make).clone()
    }

    /// A fully trusted peer, for a server without authentication.
    pub fn trusted() -> Peer {
        Peer::new(PeerKind::Trusted, TrustLevel::Everybody, AccessScope::default())
    }

    /// An unauthenticated peer.
    pub fn unauthenticated(binding: Option<[u8; 32]>) -> Peer {
        Peer { binding, ..Peer::refused(String::new()) }
    }

    /// A peer whose certificate is no longer accepted.
    pub fn refused(why: String) -> Peer {
        Peer::nobody(PeerKind::Unauthenticated { why })
    }

    fn nobody(who: PeerKind) -> Peer {
        Peer::new(who, TrustLevel::One(Credentials::nobody()), AccessScope::default())
    }

    /// A local process of root or the server's user, which may act as any user.
    pub(super) fn owner(name: String) -> Peer {
        Peer::new(PeerKind::Owner { name }, TrustLevel::Everybody, AccessScope::default())
    }

    /// A member with a certificate from the server's CA or an external one.
    pub fn member(admitted: AuthenticatedMember, is_ours: bool, binding: Option<[u8; 32]>) -> Peer {
        let (speaker, reach) = (admitted.speaker.clone(), admitted.reach);
        Peer { is_ours, binding, ..Peer::new(PeerKind::Member(admitted.into()), speaker, reach) }
    }

    /// The name server of this cluster.
    pub fn name_server() -> Peer {
        Peer::nobody(PeerKind::NameServer)
    }

    /// Another file store, as seen by a file store.
    pub fn store(name: String, pin: Pin) -> Peer {
        Peer::nobody(PeerKind::Store { name, pin })
    }

    /// A client, as seen by a file store.
    pub fn client(name: String) -> Peer {
        Peer::nobody(PeerKind::Client { name })
    }

    /// The peer's role at a file store.
    pub fn at_store(&self) -> StoreRole<'_> {
        match &self.who {
            PeerKind::Trusted | PeerKind::NameServer | PeerKind::Owner { .. } => StoreRole::Trusted,
            PeerKind::Member(member) if member.rights.store => StoreRole::Trusted,
            PeerKind::Member(_) | PeerKind::Client { .. } => StoreRole::Client(self.name()),
            PeerKind::Store { pin, .. } => StoreRole::Store(*pin),
            PeerKind::Unauthenticated { .. } => StoreRole::Nobody,
        }
    }

    /// Whether the peer is a name server of this cluster.
    pub fn is_name_server(&self) -> bool {
        matches!(self.who, PeerKind::NameServer)
    }

    /// Whether the peer is a server of this cluster.
    fn is_server(&self) -> bool {
        match &self.who {
            PeerKind::NameServer | PeerKind::Store { .. } => true,
            PeerKind::Member(member) => member.rights.store,
            _ => false,
        }
    }

    /// The peer's name; empty if authentication is disabled.
    pub fn name(&self) -> &str {
        self.who.name()
    }

    /// The member, if the peer has a valid certificate or is an ordinary local user.
    pub fn admitted(&self) -> Option<&AuthenticatedMember> {
        match &self.who {
            PeerKind::Member(admitted) => Some(admitted),
            _ => None,
        }
    }

    /// The channel binding that the peer's tickets must carry. Fails with `NotPermitted` without
    /// TLS.
    pub fn binding(&self) -> Result<[u8; 32]> {
        self.binding.ok_or_else(|| FsError::new(Code::NotPermitted, "a ticket requires TLS"))
    }

    /// The peer's permissions.
    pub fn rights(&self) -> Rights {
        match &self.who {
            PeerKind::Member(member) => member.rights.clone(),
            PeerKind::Store { .. } => Rights { store: true, ..Rights::default() },
            PeerKind::Trusted
            | PeerKind::Unauthenticated { .. }
            | PeerKind::NameServer
            | PeerKind::Client { .. } => Rights::default(),
            PeerKind::Owner { .. } => Rights { admin: true, root: true, ..Rights::default() },
        }
    }

    /// Whether the peer is an administrator or a server.
    pub fn is_admin(&self) -> bool {
        match &self.who {
            PeerKind::Trusted | PeerKind::NameServer | PeerKind::Store { .. } => true,
            PeerKind::Owner { .. } => true,
            PeerKind::Unauthenticated { .. } | PeerKind::Client { .. } => false,
            PeerKind::Member(member) => member.rights.admin || member.rights.store,
        }
    }

    /// Fails if the peer is unauthenticated.
    pub fn is_known(&self) -> Result<()> {
        let PeerKind::Unauthenticated { why } = &self.who else { return Ok(()) };
        let why = if why.is_empty() { "the server requires authentication" } else { why };
        Err(FsError::new(Code::NotPermitted, format!("{why}{LOGIN_HINT}")))
    }

    /// Whether to audit a refused call. Only the first of an unauthenticated peer is, so that it
    /// cannot fill the disk.
    pub fn should_audit(&self) -> bool {
        !self.refused.swap(true, Ordering::Relaxed) || self.is_known().is_ok()
    }

    /// Fails unless the peer may call the method with this gRPC path.
    pub fn may_call(&self, path: &str) -> Result<()> {
        if !FOR_UNAUTHENTICATED.contains(&path) {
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
            fail!(ReadOnly, "this client is read-only");
        }
        match is_admins && !FOR_ALL.contains(&path) && !self.is_admin() {
            true => {
                let text = "for operators only: `dfs-server invite NAME --as USER --admin`";
                Err(FsError::new(Code::NotPermitted, text))
            }
            false => Ok(()),
        }
    }

    /// Fails if the peer is unauthenticated or has too many sessions besides that of the client
    /// `uuid`. A lapsed one gives way.
    pub fn may_establish(&self, sessions: &impl SessionOwners, uuid: &[u8]) -> Result<()> {
        self.is_known()?;
        let has_room = |tag: [u8; 8]| {
            let is_back = || sessions.count_of(&self.identity(uuid)) > 0;
            sessions.count_of(&tag) < SESSIONS_PER_MEMBER
                || uuid.len() == 16 && is_back()
                || sessions.evict_lapsed(&tag)
        };
        if !self.tag.is_none_or(has_room) {
            fail!(Busy, "{} has {SESSIONS_PER_MEMBER} sessions already", self.name());
        }
        Ok(())
    }

    /// Scopes a client UUID to this peer, so that another member cannot impersonate the client.
    pub fn identity(&self, uuid: &[u8]) -> Vec<u8> {
        match self.tag {
            Some(tag) if uuid.len() == 16 => [&tag[..], &digest(uuid)[..8]].concat(),
            _ => uuid.to_owned(),
        }
    }

    /// The peer's name at the file stores; `None` if its data must go through this server.
    pub fn at_stores(&self) -> Option<&str> {
        match &self.who {
            PeerKind::Member(member) if self.is_ours => Some(&member.name),
            _ => None,
        }
    }

    /// Whether the peer may read any object.
    pub fn reads_all(&self) -> bool {
        self.admit(Credentials::root()).reads_all()
    }

    /// The effective credentials for a request that states `stated`.
    pub fn admit(&self, stated: Credentials) -> Credentials {
        self.speaker.admit(stated, self.reach)
    }

    /// The peer's root directory.
    pub fn root(&self) -> Ino {
        self.reach.root
    }

    /// The user that all calls of this peer act as; `None` if it may state the user.
    pub fn acts_as(&self) -> Option<&Credentials> {
        match &self.speaker {
            TrustLevel::One(who) => Some(who),
            _ => None,
        }
    }

    /// Whether the peer cannot act as root: root is mapped to nobody, or it is a single user.
    pub fn is_squashed(&self) -> bool {
        self.speaker != TrustLevel::Everybody
    }

    /// Removes features that the peer must not use. A single-user peer gets delegations only if
    /// its client follows changes of the user's groups. Otherwise it could not predict refusals.
    pub fn limit(&self, features: &mut Vec<String>) {
        if self.acts_as().is_some() && !features.iter().any(|feature| feature == ACCOUNT) {
            features.retain(|feature| feature != DELEGATION);
        }
    }

    /// The prefix of this peer's client IDs, if authentication is enabled.
    pub(super) fn tag(&self) -> Option<[u8; 8]> {
        self.tag
    }

    /// Whether a session belongs to this peer.
    pub fn has_session(&self, sessions: &impl SessionOwners, sid: SessionId) -> bool {
        let Some(tag) = self.tag else { return true };
        if self.is_over() {
            return false;
        }
        if self.session.load(Ordering::Relaxed) == sid.0 {
            return true;
        }
        let is_own = sessions.belongs_to(sid, &tag);
        if is_own {
            self.session.store(sid.0, Ordering::Relaxed);
        }
        is_own
    }

    /// Whether the peer's access has ended.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Ends the peer's access.
    pub fn end(&self) {
        self.over.store(true, Ordering::Release);
        self.ended.notify_waiters();
        self.ended.notify_one();
    }

    /// Waits until the peer's access ends.
    pub async fn ended(&self) {
        while !self.is_over() {
            let ended = self.ended.notified();
            if !self.is_over() {
                ended.await;
            }
        }
    }
}
