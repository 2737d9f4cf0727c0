//! Authentication and authorization (`docs/admin/security.md`).
//!
//! Authentication is enabled when the data directory contains `security`, with a CA (`authority`)
//! and one file per member (`members`). `acceptor` authenticates each connection and creates its
//! [`Peer`], which then authorizes every call. A connection is closed when its member's access ends
//! or changes. The users of the server's machine need no certificate (`local`). `requirement`
//! decides whether a server may run without all this. `command` implements the administrative
//! commands.
//!
//! File stores have no member list. They are members themselves (`store_identity`) and serve
//! clients that present a capability signed by the name server (`trust`).

mod acceptor;
mod audit;
mod authority;
mod channel;
pub mod command;
mod connections;
pub(crate) mod conversion;
pub(crate) mod credentials;
pub mod draining;
pub(crate) mod enrollment;
pub(crate) mod failover;
mod host_users;
mod issuing;
mod local;
pub(crate) mod local_store;
pub mod machine;
mod member_watch;
mod members;
mod metadata;
mod owner;
mod peer;
mod queries;
pub(crate) mod requirement;
mod resolver;
mod standby;
mod store_identity;
mod tls_files;
mod tokens;
mod trust;

pub use acceptor::{Acceptor, Authenticator, Connection, KEEPALIVE, UnauthenticatedSlot};
pub use audit::Audit;
pub(crate) use channel::route as open_route;
pub use channel::{Encrypted, open as open_channel};
pub use issuing::IssuedCertificate;
pub use local::LocalUser;
pub(crate) use local::listen_locally;
pub use members::{Member, Members};
pub(crate) use metadata::store_members_in;
pub use peer::{AuthenticatedMember, LOGIN_HINT, Peer, StoreRole, UNAUTHENTICATED};
pub(crate) use queries::MemberRows;
pub use queries::{SessionOwners, SubtreeResolver};
pub use requirement::Authentication;
pub use standby::{StandbyMembers, encrypted};
pub use store_identity::StoreIdentity;
pub use tls_files::TlsFiles;

use crate::storage::datadir::{self, DataDir};
use authority::{CertificateAuthority, Kind};
use connections::MemberCache;
use dfs_core::access::{AccessScope, Credentials, TrustLevel};
use dfs_core::name::Name;
use dfs_core::text::escape;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::backup::SECURED_MARKER;
use dfs_proto::v1::Rights;
use dfs_threads::spawn_blocking;
use dfs_tls::{Invitation, Pin, Secret, digest};
use parking_lot::Mutex;
use resolver::CurrentCertificate;
use rustls::ServerConfig;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tls_files::ClientCaVerifier;
use tokio_rustls::TlsAcceptor;

/// The file with the server's address, for administrative commands.
const ADDRESS: &str = "address";
/// The file with the address of the console.
const PAGE: &str = "page";
/// The file with the path of the audit log.
const AUDIT: &str = "audit";

/// The CA, member list and audit log of a running name server.
pub struct Security {
    subtrees: Arc<dyn SubtreeResolver>,
    directory: PathBuf,
    members: Members,
    /// The operator's HTTP token.
    token: Mutex<String>,
    /// The owner of the data directory; none if its identity could not be written.
    owner: Option<AuthenticatedMember>,
    address: String,
    authority: Arc<CertificateAuthority>,
    audit: Audit,
    tls: Arc<ServerConfig>,
    /// The server's own certificate.
    own: Arc<CurrentCertificate>,
    /// Verifies certificates of the server's own CA.
    ours: Option<ClientCaVerifier>,
    external_ca: Option<ClientCaVerifier>,
    known: Mutex<MemberCache>,
    /// Held while a member is changed or all members are checked.
    member_changes: Mutex<()>,
}

/// The authenticated user of one HTTP request.
pub struct HttpUser {
    /// The member name.
    pub name: String,
    /// The credentials that the request acts with.
    pub who: Credentials,
    /// Whether the user is an administrator.
    pub admin: bool,
}

impl Security {
    /// Opens the `security` directory of a server whose advertised address is `address`.
    pub fn open(
        subtrees: Arc<dyn SubtreeResolver>,
        directory: &Path,
        address: &str,
        tls_files: &TlsFiles,
        audit: Option<PathBuf>,
    ) -> Result<Arc<Security>> {
        let authority = Arc::new(CertificateAuthority::open(directory)?);
        let external_roots = tls_files.roots()?;
        let own = CurrentCertificate::of_authority(&authority, Kind::NameServer.names())?;
        let ours = vec![authority.certificate().clone()];
        let authorities = [&ours[..], &external_roots].concat();
        let tls = resolver::config(own.clone(), tls_files.server.clone(), &authorities)?;
        let audit = Audit::open(audit)?;
        datadir::replace(directory, ADDRESS, address.as_bytes())?;
        datadir::replace(directory, AUDIT, audit.path().as_os_str().as_bytes())?;
        let owner = owner::issue(directory, &authority);
        if let Err(error) = &owner {
            tracing::warn!(%error, "cannot write the identity of the data directory's owner");
        }
        let security = Arc::new(Security {
            subtrees,
            directory: directory.into(),
            members: Members::new(directory),
            token: tokens::of_operator(directory)?.into(),
            owner: owner.ok(),
            address: address.into(),
            authority,
            audit,
            tls: Arc::new(tls),
            own,
            ours: ClientCaVerifier::of(ours)?,
            external_ca: ClientCaVerifier::of(external_roots)?,
            known: Mutex::default(),
            member_changes: Mutex::default(),
        });
        security.reload_members();
        Ok(security)
    }

    /// The connectors to file stores and other name servers.
    pub fn encrypted(&self) -> Result<Encrypted> {
        self.own.encrypted(self.authority.certificate())
    }

    /// The TLS acceptor for HTTPS on `address`.
    pub fn for_browsers(&self, address: SocketAddr, tls_files: &TlsFiles) -> Result<TlsAcceptor> {
        let mut names = vec![machine::host(), "localhost".into(), "127.0.0.1".into(), "::1".into()];
        if !address.ip().is_unspecified() {
            names.push(address.ip().to_string());
        }
        let config = resolver::for_browsers(&self.authority, tls_files.server.clone(), names)?;
        Ok(Arc::new(config).into())
    }

    /// Records the address of the console.
    pub fn note_page(&self, address: &str) -> Result<()> {
        datadir::replace(&self.directory, PAGE, address.as_bytes())
    }

    /// The member list.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The `HOST:PORT,HOST:PORT[/PATH]` of ZooKeeper, if the cluster has failover.
    pub(crate) fn oracle(&self) -> Option<String> {
        failover::recorded_oracle(self.directory.parent()?)
    }

    /// The audit log.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// Creates an invitation that is valid for `days`, on behalf of the administrator `by`. Fails
    /// with `Invalid` if neither `rights` nor `is_host` give it a kind.
    pub fn invite(
        &self,
        by: &str,
        name: &str,
        rights: Rights,
        is_host: bool,
        days: u32,
    ) -> Result<Invitation> {
        let invited = match self.address.as_str() {
            _ if !has_kind(&rights, is_host) || is_host && !rights.user.is_empty() => {
                let text = "an invitation needs one kind: 'user' for one person's machine, 'host' \
                            or 'root' for a machine that may act as any user, or 'store'";
                Err(FsError::new(Code::Invalid, text))
            }
            "" => Err(FsError::new(
                Code::Invalid,
                "the server has no address that clients can reach: use --listen HOST:PORT",
            )),
            address => {
                let pin = Pin::of(self.authority.certificate());
                invite(&self.members, pin, address, name, rights, days)
            }
        };
        self.audit.outcome("invite", by, invited, |_| name.into())
    }

    /// A warning if the root directory of an invitation does not exist. May take long.
    pub fn path_warning(&self, rights: &Rights) -> Option<String> {
        let names = path_of(rights).ok().filter(|names| !names.is_empty())?;
        let missing = self.subtrees.resolve(&names).is_err_and(|error| error.code != Code::Io);
        missing.then(|| missing_path(&rights.path))
    }

    /// Revokes a member's access and closes its connections.
    pub fn revoke(&self, by: &str, name: &str) -> Result<()> {
        self.audit.outcome("revoke", by, self.members.revoke(name), |()| name.into())?;
        self.reload_members();
        Ok(())
    }

    /// Revokes all members of a user, and closes their connections.
    pub(crate) fn revoke_user(&self, by: &str, user: &str) -> Result<members::UserRevocation> {
        let done = self.members.revoke_user(user)?;
        self.reload_members();
        done.audited(&self.audit, by)
    }

    /// The permissions of a member's connection with this certificate. Fails with `NotPermitted`.
    fn admit(&self, member: Member, pin: &Pin) -> Result<AuthenticatedMember> {
        let text = || format!("the certificate of {} has expired", member.name);
        let until = member.until_when(pin, now());
        let until = until.ok_or_else(|| FsError::new(Code::NotPermitted, text()))?;
        let (speaker, reach) = self.trust_and_scope(&member.rights)?;
        let Member { name, rights, .. } = member;
        Ok(AuthenticatedMember { name, rights, pin: *pin, until, speaker, reach })
    }

    /// The users that a member with these rights may act as, and its access scope.
    fn trust_and_scope(&self, rights: &Rights) -> Result<(TrustLevel, AccessScope)> {
        let Rights { user, root, read_only, .. } = rights;
        let speaker = match user.as_str() {
            "" if *root => TrustLevel::Everybody,
            "" => TrustLevel::Users,
            user => TrustLevel::One(machine::user(user)?),
        };
        if speaker != TrustLevel::Everybody {
            // Here rather than in the first request that needs it: this thread may block.
            self.subtrees.prepare_checks();
        }
        let names = path_of(rights)?;
        let root = if names.is_empty() { Ino::ROOT } else { self.subtrees.resolve(&names)? };
        Ok((speaker, AccessScope { root, read_only: *read_only }))
    }
}

/// The `security` directory of a name server's data directory. Fails with `NotFound`.
pub fn check_directory(data: &DataDir) -> Result<PathBuf> {
    let (directory, path) = (data.security(), data.path().display());
    let text = if !directory.is_dir() || has_only_backup_marker(data) {
        format!(
            "{path} requires authentication, but its directory 'security' is missing: restore it, \
             or create a new one with `dfs-server secure`"
        )
    } else if !directory.join(authority::KEY).exists() {
        format!(
            "{path} has no 'security/{}': restore it, or use --role store for a file store",
            authority::KEY
        )
    } else {
        return Ok(directory);
    };
    Err(FsError::new(Code::NotFound, text))
}

/// Whether `security` is only the placeholder of a backup, which has no keys.
fn has_only_backup_marker(data: &DataDir) -> bool {
    let marker = data.path().join(SECURED_MARKER);
    let entries = std::fs::read_dir(data.security());
    entries.is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(|e| e.path() == marker)))
}

/// Removes that placeholder. The format of the data directory must already require authentication.
pub fn remove_backup_marker(data: &DataDir) -> Result<()> {
    if !has_only_backup_marker(data) {
        return Ok(());
    }
    let removed = std::fs::remove_dir_all(data.security());
    removed.map_err(|e| {
        crate::storage::disk::failed(format!("remove {}", data.security().display()), &e)
    })
}

/// Explains a missing `dfs-krb5` to the client.
fn no_program(error: FsError) -> FsError {
    match error.code {
        Code::NotSupported => {
            FsError::new(error.code, "this server cannot verify Kerberos tickets: install dfs-krb5")
        }
        _ => error,
    }
}

/// Runs `question` on a blocking thread, because it may wait for the disk or a helper process.
/// Fails with `NotSupported` if authentication is disabled.
pub async fn ask<T: Send + 'static>(
    security: Option<&Arc<Security>>,
    question: impl FnOnce(&Security) -> Result<T> + Send + 'static,
) -> Result<T> {
    let text = "authentication is disabled: enable it with `dfs-server secure`";
    let security = security.ok_or_else(|| FsError::new(Code::NotSupported, text))?.clone();
    let answered = spawn_blocking(move || question(&security)).await;
    answered.map_err(|error| FsError::new(Code::Io, error.to_string()))?
}

/// The components of the member's root directory. Fails with `Invalid` or `NameTooLong`.
fn path_of(rights: &Rights) -> Result<Vec<Name>> {
    rights.path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(Name::new).collect()
}

fn missing_path(path: &[u8]) -> String {
    let path = escape(path);
    format!("the directory '{path}' does not exist; access is refused until it is created")
}

/// Whether an invitation says what its member is. Empty rights are those of a host, which may act
/// as any user, so the administrator must have asked for one with `is_host`.
pub(crate) fn has_kind(rights: &Rights, is_host: bool) -> bool {
    is_host || rights.root || rights.store || !rights.user.is_empty()
}

/// Rejects invalid or contradictory permissions.
fn check(rights: &Rights) -> Result<()> {
    let invalid = |text: String| Err(FsError::new(Code::Invalid, text));
    if let Err(error) = path_of(rights) {
        let path = escape(&rights.path);
        return invalid(format!("--path '{path}' is not a plain path: {}", error.message));
    }
    if rights.admin && !rights.path.is_empty() {
        return invalid(
            "--admin gives access to everything and cannot be combined with --path".into(),
        );
    }
    if rights.store && *rights != (Rights { store: true, ..Rights::default() }) {
        return invalid("--store cannot be combined with other permissions".into());
    }
    match rights.user.as_str() {
        "" => Ok(()),
        user => machine::user(user).map(drop).or_else(|error| invalid(error.message)),
    }
}

/// Records an invitation to `server`, whose CA has the fingerprint `pin`.
fn invite(
    members: &Members,
    pin: Pin,
    server: &str,
    name: &str,
    rights: Rights,
    days: u32,
) -> Result<Invitation> {
    check(&rights)?;
    invitation(pin, server, days, |secret, until| members.invite(secret, name, rights, until))
}

/// A new invitation. `record` stores the digest of its secret, and its expiry.
fn invitation(
    pin: Pin,
    server: &str,
    days: u32,
    record: impl FnOnce(&[u8; 32], u64) -> Result<()>,
) -> Result<Invitation> {
    let secret = Secret(random()?);
    let days = if days == 0 { members::INVITED_DAYS } else { days };
    record(&digest(&secret.0), now().saturating_add(u64::from(days) * 24 * 3600))?;
    Ok(Invitation { server: server.into(), pin, secret })
}

/// Seconds since 1970.
fn now() -> u64 {
    seconds(SystemTime::now())
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Converts Unix seconds to a timestamp.
pub fn timestamp(seconds: u64) -> Timestamp {
    Timestamp { seconds: seconds as i64, nanos: 0 }
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    use rand::TryRng;
    let mut bytes = [0; N];
    let filled = rand::rngs::SysRng.try_fill_bytes(&mut bytes);
    filled.map_err(|e| FsError::new(Code::Io, format!("cannot get random bytes: {e}")))?;
    Ok(bytes)
}
