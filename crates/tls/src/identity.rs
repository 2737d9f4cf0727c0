//! Stored client identities, one per server.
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
//! HOST:PORT.new/             an incomplete identity; its key is reused if a reply was lost
//! ```

use crate::{Key, SERVER_NAME, pem};
use dfs_core::{Code, FsError, Result, source};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustls::pki_types::CertificateDer;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const NAME: &str = "name";
const AUTHORITY: &str = "authority.crt";
const OTHER_AUTHORITIES: &str = "authorities.pem";
const INTERMEDIATES: &str = "chain.pem";
const KEY: &str = "client.key";
const CERTIFICATE: &str = "client.crt";
const SERVERS: &str = "servers";
const LOCK: &str = ".lock";
/// The suffix of an incomplete file or directory.
const NEW: &str = ".new";
/// The system-wide directory. It belongs to root; other users may use it if they can read it.
const SYSTEM_DIR: &str = "/etc/dfs/identities";
/// Selects a directory that replaces both the user's and the system-wide one.
const VARIABLE: &str = "DFS_IDENTITIES";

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
fn absolute(variable: &str) -> Option<PathBuf> {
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
    let server = source::parse(server).map(|source| source.server).unwrap_or_default();
    let is_wanted = |known: &String| *known == server || server.split(',').any(|one| one == known);
    let others = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let complete = others.filter(|other| !other.to_string_lossy().ends_with(NEW));
    Ok(complete.filter(|other| servers_in(other).iter().any(is_wanted)).min().unwrap_or(exact))
}

/// The addresses of the cluster that the identity in a directory is for.
fn servers_in(dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(dir.join(SERVERS)).unwrap_or_default();
    text.split_whitespace().map(str::to_owned).collect()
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
        Ok(IdentityDir(directory_for(&self.dir, server)?, self.dir.join(name_of(server)?)))
    }
}

/// The directory of one identity, and the one that is named after the requested address. Modify it
/// only with exclusive access.
#[derive(Debug)]
pub struct IdentityDir(PathBuf, PathBuf);

impl IdentityDir {
    /// An identity at an arbitrary path.
    pub fn new(dir: PathBuf) -> IdentityDir {
        IdentityDir(dir.clone(), dir)
    }

    fn staging_dir(&self) -> PathBuf {
        let mut path = self.0.clone().into_os_string();
        path.push(NEW);
        path.into()
    }

    /// Reads the identity, if there is one.
    pub fn find(&self) -> Result<Option<Identity>> {
        read(&self.0)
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
        if new.exists() {
            fs::remove_dir_all(&new).map_err(|e| failed("remove", &new, &e))?;
        }
        DirBuilder::new().mode(0o700).create(&new).map_err(|e| failed("create", &new, &e))?;
        let key = Key::generate()?;
        write(&new.join(KEY), key.der().secret_pkcs8_der())?;
        Ok(key)
    }

    /// Replaces the identity atomically.
    pub fn put(&self, identity: &Identity) -> Result<()> {
        // An address that one cluster has listed may belong to another one.
        let is_same_cluster = !identity.servers.is_empty()
            && fs::read(self.0.join(AUTHORITY)).is_ok_and(|known| known == *identity.authority);
        let (dir, new) = (if is_same_cluster { &self.0 } else { &self.1 }, self.staging_dir());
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
        let there = dir.exists();
        let flags = if there { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        let placed = renameat_with(CWD, &new, CWD, dir, flags);
        placed.map_err(|e| failed("create", dir, &e.into()))?;
        if there {
            fs::remove_dir_all(&new).map_err(|e| failed("remove", &new, &e))?;
        }
        sync(dir.parent().unwrap_or(dir))
    }

    /// Stores a newer certificate for the same key.
    pub fn renew(&self, certificate: &CertificateDer<'_>) -> Result<()> {
        let dir = &self.0;
        let (path, new) = (dir.join(CERTIFICATE), dir.join(format!("{CERTIFICATE}{NEW}")));
        write(&new, certificate)?;
        fs::rename(&new, &path).map_err(|e| failed("write", &path, &e))?;
        sync(dir)
    }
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

/// Writes and syncs a file with mode 0600.
fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()
    });
    written.map_err(|e| failed("write", path, &e))
}

fn sync(dir: &Path) -> Result<()> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|e| failed("write", dir, &e))
}

fn failed(what: &str, path: &Path, error: &io::Error) -> FsError {
    let code = match error.kind() {
        io::ErrorKind::NotFound => Code::NotFound,
        io::ErrorKind::PermissionDenied => Code::AccessDenied,
        io::ErrorKind::StorageFull => Code::NoSpace,
        _ => Code::Io,
    };
    FsError::new(code, format!("{what} {}: {error}", path.display()))
}
