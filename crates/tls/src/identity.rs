//! Stored client identities. Each belongs to the file system of its CA, and is stored under the
//! address of its login.
//!
//! ```text
//! .lock                      held while an identity is modified
//! HOST:PORT/name             the name in the server's certificate
//! HOST:PORT/authority.crt    the server's CA certificate (X.509, DER)
//! HOST:PORT/authorities.pem  the rest of a CA bundle, if any; no other CA is trusted
//! HOST:PORT/chain.pem        the intermediates of the client's certificate, if any
//! HOST:PORT/client.key       the private key (PKCS #8, DER)
//! HOST:PORT/client.crt       its certificate (X.509, DER); replaced on renewal
//! HOST:PORT/servers          the other addresses of a cluster with failover, one per line
//! HOST:PORT/aliases          further addresses at which a server has proved the CA, one per line
//! ca-FINGERPRINT/            an identity whose address a login to another file system has taken
//! HOST:PORT.new/             an incomplete identity; its key is reused if a reply was lost
//! ```

use crate::disk::{append, failed, remove, sync, write};
use crate::{Key, Pin, SERVER_NAME, pem};
use dfs_core::{Code, FsError, Result, source};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustls::pki_types::CertificateDer;
use std::cmp::Reverse;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const NAME: &str = "name";
const AUTHORITY: &str = "authority.crt";
const OTHER_AUTHORITIES: &str = "authorities.pem";
const INTERMEDIATES: &str = "chain.pem";
const KEY: &str = "client.key";
const CERTIFICATE: &str = "client.crt";
const SERVERS: &str = "servers";
const ALIASES: &str = "aliases";
const LOCK: &str = ".lock";
/// The suffix of an incomplete file or directory.
const NEW: &str = ".new";
/// The system-wide directory. It belongs to root; other users may use it if they can read it.
const SYSTEM_DIR: &str = "/etc/dfs/identities";
/// Selects a directory that replaces both the user's and the system-wide one.
const VARIABLE: &str = "DFS_IDENTITIES";

/// The aliases that this process could not write, with the directories of their identities.
static UNSAVED_ALIASES: Mutex<Vec<(String, PathBuf)>> = Mutex::new(Vec::new());

/// A client's credentials for one server.
#[derive(Debug)]
pub struct Identity {
    /// The name in the server's certificate: [`SERVER_NAME`], or its host name if an external CA
    /// signed it.
    pub name: String,
    /// The certificate of the server's CA.
    pub authority: CertificateDer<'static>,
    /// The client's certificate.
    pub certificate: CertificateDer<'static>,
    /// Its private key.
    pub key: Key,
    /// The intermediates between the client's certificate and its root.
    pub intermediates: Vec<CertificateDer<'static>>,
    /// Additional trusted CAs, from a bundle.
    pub other_authorities: Vec<CertificateDer<'static>>,
    /// With failover: the cluster's `zookeeper://` address, and `HOST:PORT` of each name server.
    pub servers: Vec<String>,
}

impl Identity {
    /// An identity with one CA and no intermediates.
    pub fn new(
        name: &str,
        authority: CertificateDer<'static>,
        certificate: CertificateDer<'static>,
        key: Key,
    ) -> Identity {
        let (intermediates, other_authorities) = (Vec::new(), Vec::new());
        Identity {
            name: name.into(),
            authority,
            certificate,
            key,
            intermediates,
            other_authorities,
            servers: Vec::new(),
        }
    }

    /// Whether the certificate has expired.
    pub fn is_expired(&self, now: SystemTime) -> Result<bool> {
        Ok(self.left(now)?.is_zero())
    }

    /// The time until the certificate expires.
    pub fn left(&self, now: SystemTime) -> Result<Duration> {
        Ok(Duration::from_secs((self.lifetime()?.1 - seconds(now)).try_into().unwrap_or(0)))
    }

    /// Whether to ask the server to renew the certificate: a third of its lifetime has passed.
    pub fn is_due(&self, now: SystemTime) -> Result<bool> {
        let (begin, helper) = self.lifetime()?;
        Ok(self.name == SERVER_NAME && seconds(now) > begin + (helper - begin) / 3)
    }

    /// Whether both certificates were issued by one CA to one member.
    fn is_same_member(&self, other: &Identity) -> bool {
        let subject = |identity: &Identity| {
            let (_, parsed) = x509_parser::parse_x509_certificate(&identity.certificate).ok()?;
            Some(parsed.subject().as_raw().to_vec())
        };
        self.authority == other.authority && subject(self) == subject(other)
    }

    /// The validity period, in Unix seconds.
    fn lifetime(&self) -> Result<(i64, i64)> {
        let (_, certificate) = x509_parser::parse_x509_certificate(&self.certificate)
            .map_err(|e| FsError::new(Code::Invalid, format!("invalid certificate: {e}")))?;
        let validity = certificate.validity();
        Ok((validity.not_before.timestamp(), validity.not_after.timestamp()))
    }
}

fn seconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64)
}

/// The identities of a user or a machine.
#[derive(Clone, Debug)]
pub struct Identities {
    user: Option<PathBuf>,
    system: Option<PathBuf>,
}

impl Identities {
    /// The current user's identities: `$DFS_IDENTITIES` if set, otherwise `/etc/dfs/identities` for
    /// root and `~/.config/dfs/identities` for other users, who fall back to root's if it is
    /// readable.
    pub fn of_caller() -> Identities {
        if let Some(dir) = Identities::selected() {
            return Identities::at(dir);
        }
        if rustix::process::geteuid().is_root() {
            return Identities::at(SYSTEM_DIR.into());
        }
        let config = || absolute("HOME").map(|home| home.join(".config"));
        let user = absolute("XDG_CONFIG_HOME").or_else(config);
        let user = user.map(|config| config.join("dfs/identities"));
        Identities { user, system: Some(SYSTEM_DIR.into()) }
    }

    /// The directory that `$DFS_IDENTITIES` selects, if any.
    pub fn selected() -> Option<PathBuf> {
        absolute(VARIABLE)
    }

    /// The identities in one directory.
    pub fn at(dir: PathBuf) -> Identities {
        Identities { user: Some(dir), system: None }
    }

    /// The identity for a server, given as `HOST` or `HOST:PORT`. An unreadable identity is an
    /// error, because ignoring it would leave the connection unencrypted.
    pub fn find(&self, server: &str) -> Result<Option<Identity>> {
        name_of(server)?;
        if let Some(own) = &self.user
            && let Some(identity) = read(&directory_for(own, server)?)?
        {
            return Ok(Some(identity));
        }
        let Some(common) = &self.system else { return Ok(None) };
        match read(&directory_for(common, server)?) {
            // Only root may use it.
            Err(error) if error.code == Code::AccessDenied => Ok(None),
            found => found,
        }
    }

    /// Adds name servers to the user's login for `server`. A failure only leaves them unknown.
    pub fn add_servers(&self, server: &str, hosts: &[String]) {
        let Some(Ok(dir)) = self.user.as_ref().map(|own| directory_for(own, server)) else {
            return;
        };
        let known = servers_in(&dir);
        for host in hosts.iter().filter(|host| !known.contains(host)) {
            let _ = append(&dir.join(SERVERS), &format!("\n{host}"));
        }
    }

    /// The servers with an address for which the user has an identity of their own. For a cluster
    /// with failover, that is the list of its name servers.
    pub fn servers(&self) -> Vec<String> {
        let entries = self.user.iter().filter_map(|dir| dir.read_dir().ok()).flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let is_server = |name: &String| {
            name_of(name).is_ok_and(|own| own == *name) && matches!(self.find(name), Ok(Some(_)))
        };
        let is_host = |name: &String| !name.starts_with(source::ZOOKEEPER);
        let with_others = |name: String| {
            let mut hosts = Vec::from_iter(name.split(',').map(str::to_owned));
            for other in self.user.iter().flat_map(|dir| servers_in(&dir.join(&name))) {
                hosts.extend(Some(other).filter(|other| is_host(other) && !hosts.contains(other)));
            }
            hosts.join(",")
        };
        names.filter(is_host).filter(is_server).map(with_others).collect()
    }

    /// All readable identities with their directories, in order of preference: unexpired ones, the
    /// user's own, the latest login.
    pub fn all(&self) -> Vec<(PathBuf, Identity)> {
        let dirs = self.user.iter().chain(&self.system).flat_map(|dir| complete_in(dir));
        let mut all = Vec::from_iter(dirs.filter_map(|dir| Some((dir.clone(), read(&dir).ok()??))));
        all.sort_by_cached_key(|(dir, identity)| {
            let is_expired = identity.is_expired(SystemTime::now()).unwrap_or(true);
            let logged_in = dir.join(KEY).metadata().and_then(|key| key.modified()).ok();
            (is_expired, dir.parent() != self.user.as_deref(), Reverse(logged_in))
        });
        all
    }

    /// Locks the user's directory for modification, creating it if needed. Blocks until the lock is
    /// free.
    pub fn change(&self) -> Result<IdentitiesLock> {
        let text = "cannot locate the identity directory: set HOME or DFS_IDENTITIES";
        let dir = self.user.clone().ok_or_else(|| FsError::new(Code::NotFound, text))?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        made.map_err(|e| failed("create", &dir, &e))?;
        let path = dir.join(LOCK);
        let mut options = OpenOptions::new();
        let options = options.write(true).create(true).truncate(false).mode(0o600);
        let lock = options.open(&path).and_then(|lock| lock.lock().map(|()| lock));
        let lock = lock.map_err(|e| failed("lock", &path, &e))?;
        Ok(IdentitiesLock { dir, _lock: lock })
    }
}

/// The value of an environment variable, if it is an absolute path.
pub(crate) fn absolute(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// The directory name for a server. It always includes the port, as mounts do.
fn name_of(server: &str) -> Result<String> {
    let wrong = |why: &dyn Display| FsError::new(Code::Invalid, format!("server '{server}' {why}"));
    let server = source::parse(server).map_err(|why| wrong(&why))?.server;
    match server.contains('/') {
        true if server.starts_with(source::ZOOKEEPER) => Ok(server.replace('/', "_")),
        true => Err(wrong(&"is not HOST:PORT")),
        false => Ok(server),
    }
}

/// The directory in `dir` with the identity for a server: the one of that name, or else that of a
/// login to another address of the same cluster.
fn directory_for(dir: &Path, server: &str) -> Result<PathBuf> {
    let exact = dir.join(name_of(server)?);
    if exact.exists() {
        return Ok(exact);
    }
    // A list of name servers may include the address of a login.
    let own_name = |dir: &Path| Vec::from_iter(dir.file_name().map(|it| it.display().to_string()));
    let sources: [fn(&Path) -> Vec<String>; 3] = [servers_in, own_name, aliases_in];
    Ok(sources.into_iter().find_map(|it| directory_listing(dir, server, it)).unwrap_or(exact))
}

/// The directory in `dir` whose `addresses` include a server, or one of its hosts.
fn directory_listing(
    dir: &Path,
    server: &str,
    addresses: fn(&Path) -> Vec<String>,
) -> Option<PathBuf> {
    let server = canonical(server);
    let is_wanted = |known: &String| *known == server || server.split(',').any(|one| one == known);
    complete_in(dir).filter(|other| addresses(other).iter().any(is_wanted)).min()
}

fn canonical(server: &str) -> String {
    source::parse(server).map(|source| source.server).unwrap_or_default()
}

/// The entries of `dir`, except incomplete identities.
fn complete_in(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    entries.filter(|path| !path.to_string_lossy().ends_with(NEW))
}

/// The addresses of the cluster that the identity in a directory is for.
fn servers_in(dir: &Path) -> Vec<String> {
    words_in(&dir.join(SERVERS))
}

fn aliases_in(dir: &Path) -> Vec<String> {
    let unsaved = UNSAVED_ALIASES.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let unsaved = unsaved.into_iter().filter(|(_, of)| of == dir).map(|(alias, _)| alias);
    words_in(&dir.join(ALIASES)).into_iter().chain(unsaved).collect()
}

fn words_in(file: &Path) -> Vec<String> {
    fs::read_to_string(file).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

/// Binds an address to the identity in `dir`; only for this process if `dir` is not writable. An
/// append needs no lock, whose holder may be waiting for a server.
pub(crate) fn add_alias(dir: &Path, server: &str) {
    let alias = canonical(server);
    if aliases_in(dir).contains(&alias) {
        return;
    }
    if append(&dir.join(ALIASES), &format!("{alias}\n")).is_err() {
        UNSAVED_ALIASES.lock().unwrap_or_else(PoisonError::into_inner).push((alias, dir.into()));
    }
}

/// An exclusive lock on an identity directory.
#[derive(Debug)]
pub struct IdentitiesLock {
    dir: PathBuf,
    _lock: File,
}

impl IdentitiesLock {
    /// The location of the identity for a server.
    pub fn place(&self, server: &str) -> Result<IdentityDir> {
        Ok(IdentityDir {
            found: directory_for(&self.dir, server)?,
            named: self.dir.join(name_of(server)?),
            is_listed: directory_listing(&self.dir, server, servers_in).is_some(),
            keeps_other_file_system: true,
        })
    }

    /// The other logins of the member of `identity`, with their addresses.
    pub fn other_logins(&self, identity: &Identity) -> Vec<(String, Identity)> {
        let others = Identities::at(self.dir.clone()).all().into_iter().filter(|(_, other)| {
            other.is_same_member(identity) && other.certificate != identity.certificate
        });
        others.filter_map(|(dir, other)| Some((dir.file_name()?.to_str()?.into(), other))).collect()
    }

    /// Removes the login at the address `old`, and binds its addresses to the login for `server`.
    pub fn supersede(&self, old: &str, server: &str) -> Result<()> {
        let (from, to) = (self.dir.join(old), directory_for(&self.dir, server)?);
        for address in [vec![old.to_owned()], servers_in(&from), aliases_in(&from)].concat() {
            add_alias(&to, &address);
        }
        // The rename removes all files atomically.
        let removed = self.dir.join(format!("removed{NEW}"));
        remove(&removed)?;
        fs::rename(&from, &removed).map_err(|e| failed("remove", &from, &e))?;
        remove(&removed)
    }
}

/// The directory of one identity. Modify it only with exclusive access.
#[derive(Debug)]
pub struct IdentityDir {
    /// The identity that is in use for the requested address.
    found: PathBuf,
    /// The directory that is named after that address.
    named: PathBuf,
    /// Whether a cluster has listed the address. An alias may be that of a restored copy, where a
    /// login must not replace the original one.
    is_listed: bool,
    /// Whether a replaced identity of another CA is kept, for when its file system has moved.
    keeps_other_file_system: bool,
}

impl IdentityDir {
    /// An identity at an arbitrary path.
    pub fn new(dir: PathBuf) -> IdentityDir {
        IdentityDir {
            found: dir.clone(),
            named: dir,
            is_listed: false,
            keeps_other_file_system: false,
        }
    }

    fn staging_dir(&self) -> PathBuf {
        let mut path = self.found.clone().into_os_string();
        path.push(NEW);
        path.into()
    }

    /// Reads the identity, if there is one.
    pub fn find(&self) -> Result<Option<Identity>> {
        read(&self.found)
    }

    /// A key for a login. The key of an unfinished login is reused.
    pub fn key(&self) -> Result<Key> {
        let new = self.staging_dir();
        if let Ok(key) = fs::read(new.join(KEY)).map_err(drop).and_then(|der| {
            // The file may be truncated.
            Key::from_der(der).map_err(drop)
        }) {
            return Ok(key);
        }
        remove(&new)?;
        DirBuilder::new().mode(0o700).create(&new).map_err(|e| failed("create", &new, &e))?;
        let key = Key::generate()?;
        write(&new.join(KEY), key.der().secret_pkcs8_der())?;
        Ok(key)
    }

    /// Replaces the identity atomically.
    pub fn put(&self, identity: &Identity) -> Result<()> {
        // An address that one cluster has listed may belong to another one.
        let authority_in =
            |dir: &Path| fs::read(dir.join(AUTHORITY)).ok().map(CertificateDer::from);
        let is_same_cluster = self.is_listed
            && !identity.servers.is_empty()
            && authority_in(&self.found).is_some_and(|known| known == identity.authority);
        let dir = if is_same_cluster { &self.found } else { &self.named };
        let other_authority = authority_in(dir).filter(|known| *known != identity.authority);
        let new = self.staging_dir();
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&new);
        made.map_err(|e| failed("create", &new, &e))?;
        write(&new.join(NAME), identity.name.as_bytes())?;
        write(&new.join(KEY), identity.key.der().secret_pkcs8_der())?;
        write(&new.join(AUTHORITY), &identity.authority)?;
        write(&new.join(CERTIFICATE), &identity.certificate)?;
        let lists = [
            (INTERMEDIATES, &identity.intermediates),
            (OTHER_AUTHORITIES, &identity.other_authorities),
        ];
        for (name, certificates) in lists {
            // An interrupted login may have left the file behind.
            if !certificates.is_empty() || new.join(name).exists() {
                write(&new.join(name), &pem::encode(certificates))?;
            }
        }
        if !identity.servers.is_empty() || new.join(SERVERS).exists() {
            write(&new.join(SERVERS), identity.servers.join("\n").as_bytes())?;
        }
        let aliases = if other_authority.is_none() { aliases_in(dir) } else { Vec::new() };
        if !aliases.is_empty() || new.join(ALIASES).exists() {
            write(&new.join(ALIASES), (aliases.join("\n") + "\n").as_bytes())?;
        }
        let there = dir.exists();
        let flags = if there { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        let placed = renameat_with(CWD, &new, CWD, dir, flags);
        placed.map_err(|e| failed("create", dir, &e.into()))?;
        match other_authority.filter(|_| self.keeps_other_file_system) {
            Some(other) => keep_without_addresses(&new, Pin::of(&other))?,
            None => remove(&new)?,
        }
        sync(dir.parent().unwrap_or(dir))
    }

    /// Stores a newer certificate for the same key.
    pub fn renew(&self, certificate: &CertificateDer<'_>) -> Result<()> {
        let dir = &self.found;
        let (path, new) = (dir.join(CERTIFICATE), dir.join(format!("{CERTIFICATE}{NEW}")));
        write(&new, certificate)?;
        fs::rename(&new, &path).map_err(|e| failed("write", &path, &e))?;
        sync(dir)
    }
}

/// Stores a replaced identity under the fingerprint of its CA.
fn keep_without_addresses(dir: &Path, authority: Pin) -> Result<()> {
    for list in [SERVERS, ALIASES] {
        write(&dir.join(list), b"")?;
    }
    let kept = dir.with_file_name(format!("ca-{authority}"));
    remove(&kept)?;
    fs::rename(dir, &kept).map_err(|e| failed("create", &kept, &e))
}

/// Reads the identity in a directory.
fn read(dir: &Path) -> Result<Option<Identity>> {
    let file = |name: &str| {
        let path = dir.join(name);
        fs::read(&path).map_err(|e| failed("read", &path, &e))
    };
    let certificate = match file(CERTIFICATE) {
        Err(error) if error.code == Code::NotFound => return Ok(None),
        certificate => certificate?.into(),
    };
    let key = Key::from_der(file(KEY)?)?;
    let name = String::from_utf8_lossy(&file(NAME)?).into_owned();
    let list = |name: &str| match file(name) {
        Err(error) if error.code == Code::NotFound => Ok(Vec::new()),
        text => pem::decode(&text?).map_err(|error| pem::invalid(&dir.join(name), error)),
    };
    let (intermediates, other_authorities) = (list(INTERMEDIATES)?, list(OTHER_AUTHORITIES)?);
    let authority = file(AUTHORITY)?.into();
    let identity = Identity::new(&name, authority, certificate, key);
    Ok(Some(Identity { intermediates, other_authorities, servers: servers_in(dir), ..identity }))
}
