//! Whom the server lets in, and what each may do (`docs/SECURITY.md`).
//!
//! A data folder is secured when it has the folder `security`: an authority of its own (`authority`) and a
//! file for everybody whom it knows (`members`). `door` finds out who is at the other end of a connection,
//! which is its [`Peer`] from then on: every call passes it. `command` is what an administrator types.
//!
//! File stores know nobody. They are members who have `joined`, and serve those for whom the name server has signed
//! that they may (`trust`).

mod audit;
mod authority;
mod channel;
pub mod command;
mod connected;
mod door;
mod following;
mod given;
mod introduced;
mod joined;
pub mod lasting;
pub mod machine;
mod members;
mod news;
mod owner;
mod peer;
mod resolver;
mod tokens;
mod trust;

pub use audit::Audit;
pub use channel::{Encrypted, open as open_channel};
pub use door::{Door, Guest, KEEPALIVE, Porter};
pub use following::{Following, encrypted};
pub use given::Given;
pub use joined::Joined;
pub use members::{Member, Members};
pub use peer::{Admitted, AtStore, Peer, STRANGER};

use crate::nameserver::NameServer;
use crate::storage::datadir::{self, DataDir};
use authority::{Authority, Kind};
use connected::Known;
use dfs_core::access::{Credentials, Reach, Speaker};
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::backup::SECURED_MARKER;
use dfs_proto::v1::Rights;
use dfs_tls::{Invitation, Pin, Secret, Shown, digest};
use given::Vouchers;
use resolver::Present;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::spawn_blocking;
use tokio_rustls::TlsAcceptor;

/// Certificates of clients end after so many days; they get a new one before.
const CERTIFIED: Duration = Duration::from_secs(90 * 24 * 3600);
/// The file that says where the server listens, for the commands of an administrator.
const ADDRESS: &str = "address";
/// The same of the page.
const PAGE: &str = "page";
/// The same of the lines about who came.
const AUDIT: &str = "audit";

/// The authority of a data folder, and whom it knows.
pub struct Security {
    server: Arc<NameServer>,
    folder: PathBuf,
    members: Members,
    /// What opens the page.
    token: String,
    /// The owner of the data directory; none if its identity could not be written.
    owner: Option<Admitted>,
    address: String,
    authority: Arc<Authority>,
    audit: Audit,
    tls: Arc<ServerConfig>,
    /// The server's own certificate.
    own: Arc<Present>,
    /// Says whom the own authority has certified.
    ours: Option<Vouchers>,
    vouchers: Option<Vouchers>,
    known: Mutex<Known>,
    /// Held while a member is changed, or all are looked at.
    joining: Mutex<()>,
}

/// Somebody who has shown who he is for one request.
pub struct Asking {
    /// How he is called.
    pub name: String,
    /// As whom he acts.
    pub who: Credentials,
    /// Whether he sees and does what operators do.
    pub admin: bool,
}

/// A certificate for a client.
pub struct Certified {
    /// Its name.
    pub name: String,
    /// The certificate.
    pub certificate: CertificateDer<'static>,
    /// That of the authority.
    pub authority: CertificateDer<'static>,
}

impl Security {
    /// That of the data folder of `server`, which others reach at `address`.
    pub fn open(
        server: Arc<NameServer>,
        folder: &Path,
        address: &str,
        given: &Given,
        audit: Option<PathBuf>,
    ) -> Result<Arc<Security>> {
        let authority = Arc::new(Authority::open(folder)?);
        let vouching = given.roots()?;
        let own = Present::of_authority(&authority, Kind::NameServer.names())?;
        let ours = vec![authority.certificate().clone()];
        let authorities = [&ours[..], &vouching].concat();
        let tls = resolver::config(own.clone(), given.server.clone(), &authorities)?;
        let audit = Audit::open(audit)?;
        datadir::replace(folder, ADDRESS, address.as_bytes())?;
        datadir::replace(folder, AUDIT, audit.path().as_os_str().as_bytes())?;
        let owner = owner::issue(folder, &authority);
        if let Err(error) = &owner {
            tracing::warn!(%error, "cannot write the identity of the data directory's owner");
        }
        let security = Arc::new(Security {
            server,
            folder: folder.into(),
            members: Members::new(folder),
            token: tokens::of_operator(folder)?,
            owner: owner.ok(),
            address: address.into(),
            authority,
            audit,
            tls: Arc::new(tls),
            own,
            ours: Vouchers::of(ours)?,
            vouchers: Vouchers::of(vouching)?,
            known: Mutex::default(),
            joining: Mutex::default(),
        });
        security.look_again();
        Ok(security)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What reaches the file stores, and other name servers.
    pub fn encrypted(&self) -> Result<Encrypted> {
        self.own.encrypted(self.authority.certificate())
    }

    /// How it speaks to browsers and scripts that reach it at `address`.
    pub fn for_browsers(&self, address: SocketAddr, given: &Given) -> Result<TlsAcceptor> {
        let mut names = vec![machine::host(), "localhost".into(), "127.0.0.1".into(), "::1".into()];
        if !address.ip().is_unspecified() {
            names.push(address.ip().to_string());
        }
        let config = resolver::for_browsers(&self.authority, given.server.clone(), names)?;
        Ok(Arc::new(config).into())
    }

    /// Notes where the page is.
    pub fn note_page(&self, address: &str) -> Result<()> {
        datadir::replace(&self.folder, PAGE, address.as_bytes())
    }

    /// Whom it knows.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Where logins, refusals and acts of operators are noted.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// Makes an invitation for so many days, as an operator asks.
    pub fn invite(&self, by: &str, name: &str, rights: Rights, days: u32) -> Result<Invitation> {
        let invited = match self.address.as_str() {
            "" => Err(FsError::new(
                Code::Invalid,
                "the server listens on no address that others reach: --listen HOST:PORT",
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
        let missing = self.server.confine(&names).is_err_and(|error| error.code != Code::Io);
        missing.then(|| missing_path(&rights.path))
    }

    /// Turns an invitation into a certificate for the key of a request. Whoever did not get the answer may
    /// ask again with the same key. `store`: it is a file store.
    pub fn join(&self, secret: &[u8], request: &[u8], store: bool) -> Result<Certified> {
        let joined = self.certify(request, |key| {
            let member = self.members.redeem(&digest(secret), &digest(key.spki()), now())?;
            if member.rights.store != store {
                let text = match store {
                    true => "this invitation is for a client: `dfs login LINE`",
                    false => "this invitation is for a file store: `dfs-server join LINE`",
                };
                return Err(FsError::new(Code::NotPermitted, text));
            }
            Ok((member, SystemTime::now() + CERTIFIED))
        });
        if store {
            // Others ask who it is as soon as it comes.
            self.look_again();
        }
        self.audit.outcome("join", STRANGER, joined, |certified| certified.name.clone())
    }

    /// Turns a Kerberos ticket, shown over a connection with this binding, into a certificate. Waits for other
    /// programs. The second part proves the server to the client.
    pub fn ticket(
        &self,
        token: &[u8],
        binding: &[u8],
        request: &[u8],
    ) -> Result<(Certified, Vec<u8>)> {
        let certified = Shown::by(token, binding).map_err(no_program).and_then(|shown| {
            let certified = self.certify(request, |_| {
                let until = UNIX_EPOCH + Duration::from_secs(shown.until);
                let member = self.member_of(&shown)?;
                Ok((member, until.min(SystemTime::now() + CERTIFIED)))
            });
            Ok((certified?, shown.token))
        });
        self.audit.outcome("ticket", STRANGER, certified, |(certified, _)| certified.name.clone())
    }

    /// Who asks over HTTP with a Kerberos ticket, and what proves the server to him. Waits for other programs.
    pub fn over_http(&self, token: &[u8]) -> Result<(Asking, Vec<u8>)> {
        let shown = Shown::over_http(token).map_err(no_program)?;
        let Member { name, rights, .. } = self.member_of(&shown)?;
        let (speaker, reach) = self.reach(&rights)?;
        let who = speaker.admit(machine::user(&shown.user)?, reach);
        Ok((Asking { name, who, admin: rights.admin }, shown.token))
    }

    /// A new certificate for somebody who has one.
    pub fn renew(&self, name: &str, request: &[u8]) -> Result<Certified> {
        let renewed = self.certify(request, |_| {
            let member = self.members.get(name)?;
            if member.is_vouched_for() {
                let text = "your certificate ends with your Kerberos ticket: \
                            `kinit`, then `dfs login --krb5`";
                return Err(FsError::new(Code::NotPermitted, text));
            }
            Ok((member, SystemTime::now() + CERTIFIED))
        });
        self.audit.outcome("renew", name, renewed, |certified| certified.name.clone())
    }

    /// Certifies the key of a request to whom `find` finds, until then.
    fn certify(
        &self,
        request: &[u8],
        find: impl FnOnce(&authority::Key) -> Result<(Member, SystemTime)>,
    ) -> Result<Certified> {
        let _alone = self.joining.lock().unwrap_or_else(PoisonError::into_inner);
        let key = authority::key_of(request)?;
        let (mut member, until) = find(&key)?;
        let kind = if member.rights.store { Kind::Store } else { Kind::Client };
        let certificate = self.authority.certify((&member.name, kind), &key, until)?;
        member.add_certificate(&Pin::of(&certificate), seconds(until), now());
        self.members.put(&member)?;
        let authority = self.authority.certificate().clone();
        Ok(Certified { name: member.name, certificate, authority })
    }

    /// Lets somebody in no more, and ends what he has under way.
    pub fn revoke(&self, by: &str, name: &str) -> Result<()> {
        self.audit.outcome("revoke", by, self.members.revoke(name), |()| name.into())?;
        self.look_again();
        Ok(())
    }

    /// What a member may do over a connection with this certificate. Fails with `NotPermitted`.
    fn admit(&self, member: Member, pin: &Pin) -> Result<Admitted> {
        let text = || format!("the certificate of {} has ended", member.name);
        let until = member.until_when(pin, now());
        let until = until.ok_or_else(|| FsError::new(Code::NotPermitted, text()))?;
        let (speaker, reach) = self.reach(&member.rights)?;
        let Member { name, rights, .. } = member;
        Ok(Admitted { name, rights, pin: *pin, until, speaker, reach })
    }

    /// As whom somebody with these rights may act, and how far he gets.
    fn reach(&self, rights: &Rights) -> Result<(Speaker, Reach)> {
        let Rights { user, root, read_only, .. } = rights;
        let speaker = match user.as_str() {
            "" if *root => Speaker::Everybody,
            "" => Speaker::Users,
            user => Speaker::One(machine::user(user)?),
        };
        if speaker != Speaker::Everybody {
            // Here rather than in the first request that needs it: this thread may block.
            self.server.index_names();
        }
        let names = path_of(rights)?;
        let root = if names.is_empty() { Ino::ROOT } else { self.server.confine(&names)? };
        Ok((speaker, Reach { root, read_only: *read_only }))
    }
}

/// The folder that says whom the server of a secured data folder lets in. Fails with `NotFound`.
pub fn check_folder(data: &DataDir) -> Result<PathBuf> {
    let (folder, path) = (data.security(), data.path().display());
    let text = if !folder.is_dir() || has_only_backup_marker(data) {
        format!(
            "{path} is secured, but its folder 'security' is missing: bring it back, or make a new one with \
             `dfs-server secure`"
        )
    } else if !folder.join(authority::KEY).exists() {
        format!("{path} is the folder of a file store: --role store")
    } else {
        return Ok(folder);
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

/// Says what is missing for tickets.
fn no_program(error: FsError) -> FsError {
    match error.code {
        Code::NotSupported => {
            FsError::new(error.code, "this server takes no Kerberos tickets: install dfs-krb5")
        }
        _ => error,
    }
}

/// Asks about those who are let in, beside the runtime: it waits for the disk, and for other programs. Fails
/// with `NotSupported` if that is everybody.
pub async fn ask<T: Send + 'static>(
    security: Option<&Arc<Security>>,
    question: impl FnOnce(&Security) -> Result<T> + Send + 'static,
) -> Result<T> {
    let text = "this server lets everybody in: `dfs-server secure` changes that";
    let security = security.ok_or_else(|| FsError::new(Code::NotSupported, text))?.clone();
    let answered = spawn_blocking(move || question(&security)).await;
    answered.map_err(|error| FsError::new(Code::Io, error.to_string()))?
}

/// The components of the member's root directory. Fails with `Invalid` or `NameTooLong`.
fn path_of(rights: &Rights) -> Result<Vec<Name>> {
    rights.path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(Name::new).collect()
}

fn missing_path(path: &[u8]) -> String {
    let path = String::from_utf8_lossy(path);
    format!("the directory '{path}' does not exist; access is refused until it is created")
}

/// Refuses rights that lead nowhere.
fn check(rights: &Rights) -> Result<()> {
    let invalid = |text: String| Err(FsError::new(Code::Invalid, text));
    if let Err(error) = path_of(rights) {
        let path = String::from_utf8_lossy(&rights.path);
        return invalid(format!("--path '{path}' is not a plain path: {}", error.message));
    }
    if rights.admin && !rights.path.is_empty() {
        return invalid(
            "who has --admin sees everything, also without a name: leave out --path".into(),
        );
    }
    if rights.store && *rights != (Rights { store: true, ..Rights::default() }) {
        return invalid("a file store has no other rights: leave out all but --store".into());
    }
    match rights.user.as_str() {
        "" => Ok(()),
        user => machine::user(user).map(drop).or_else(|error| invalid(error.message)),
    }
}

/// Notes an invitation to an authority's server.
fn invite(
    members: &Members,
    pin: Pin,
    server: &str,
    name: &str,
    rights: Rights,
    days: u32,
) -> Result<Invitation> {
    check(&rights)?;
    let secret = Secret(random()?);
    let days = if days == 0 { members::INVITED_DAYS } else { days };
    let until = now().saturating_add(u64::from(days) * 24 * 3600);
    members.invite(&digest(&secret.0), name, rights, until)?;
    Ok(Invitation { server: server.into(), pin, secret })
}

/// Seconds since 1970.
fn now() -> u64 {
    seconds(SystemTime::now())
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// As a time of the wire.
pub fn moment(seconds: u64) -> Timestamp {
    Timestamp { seconds: seconds as i64, nanos: 0 }
}

fn random<const N: usize>() -> Result<[u8; N]> {
    use rand::TryRng;
    let mut bytes = [0; N];
    let filled = rand::rngs::SysRng.try_fill_bytes(&mut bytes);
    filled.map_err(|e| FsError::new(Code::Io, format!("no randomness: {e}")))?;
    Ok(bytes)
}
