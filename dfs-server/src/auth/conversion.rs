//! Turns the data directory of a server with authentication into that of a file store.
//!
//! A file store needs a certificate of its own, which can be revoked, and must not use the CA. The
//! `security` directory is renamed only after a name server with the same CA has issued that
//! certificate. It is kept, so that [`undo`] can bring it back.

use super::authority::{self, CertificateAuthority};
use super::channel::{self, Encrypted};
use super::standby::{AtLeader, encrypted};
use super::{Members, invite};
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use crate::storage::metadata::number_names::MOVED;
use crate::storage::metadata::{self, MetaStore, Read};
use dfs_core::{Code, FsError, Result};
use dfs_oracle::LeaderLookup;
use dfs_proto::v1::Rights;
use dfs_tls::{Invitation, Pin};
use std::fs;
use std::path::Path;
use tokio::runtime::Builder;

/// The name of the `security` directory with the CA after the conversion.
const FORMER: &str = "former-security";
/// The bytes of a store's address in its member name.
const ADDRESS_MAX: usize = 48;
/// The most members that stores with one address can be.
const NAMES_MAX: usize = 1000;

fn has_key(directory: &Path) -> bool {
    directory.join(authority::KEY).exists()
}

/// Whether a conversion has ended between its two renames.
fn is_interrupted(data: &Path) -> bool {
    !data.join(datadir::SECURITY).exists() && has_key(&data.join(FORMER))
}

/// Whether a server with a file store of its own has used the directory.
pub(crate) fn has_had_store(data: &Path) -> bool {
    data.join("copies.db").exists()
}

/// Whether the directory has a CA, and may hold file data. That of a standby has no file data.
pub(crate) fn is_candidate(data: &Path) -> bool {
    (has_key(&data.join(datadir::SECURITY)) || is_interrupted(data))
        && (data.join(datadir::META).exists() || has_had_store(data))
}

/// Fails unless a candidate can become a file store. Returns the fingerprint of its CA.
pub(super) fn prepare(data: &DataDir) -> Result<Pin> {
    let (path, former) = (data.path().display(), data.path().join(FORMER));
    if is_interrupted(data.path()) {
        undo(data)?;
    }
    require!(!former.exists(), Exists, "{} is in the way: move it elsewhere", former.display());
    require!(!datadir::uses_bucket(data.path()), Invalid, "{path} keeps its file data in a bucket");
    require!(
        !has_current_metadata(data)?,
        Invalid,
        "{path} still holds the metadata of its file system, and cannot become a file store; \
         nothing was changed\nhint: first run `dfs-server metadata --data {} --to URL`",
        dfs_core::text::quote_path(data.path())
    );
    Ok(Pin::of(CertificateAuthority::open(&data.security())?.certificate()))
}

fn has_current_metadata(data: &DataDir) -> Result<bool> {
    if !data.meta_db().exists() {
        return Ok(false);
    }
    let store = metadata::open(&data.meta_db())?;
    let is_current = store.inodes()? > 0 && store.number(MOVED)?.unwrap_or(0) == 0;
    store.finish().map(|()| is_current)
}

/// Frees the name `security` for the identity of the file store.
pub(super) fn set_aside(data: &DataDir) -> Result<()> {
    rename(data, &data.security(), &data.path().join(FORMER))
}

/// Replaces the identity of a converted file store with its former CA, if it still has that.
pub(crate) fn undo(data: &DataDir) -> Result<()> {
    let (security, former) = (data.security(), data.path().join(FORMER));
    if !has_key(&former) || has_key(&security) {
        return Ok(());
    }
    if security.exists() {
        let removed = fs::remove_dir_all(&security);
        removed.map_err(|e| disk::failed(format_args!("remove {}", security.display()), &e))?;
    }
    rename(data, &former, &security)
}

fn rename(data: &DataDir, from: &Path, to: &Path) -> Result<()> {
    let renamed = fs::rename(from, to);
    renamed.map_err(|e| disk::failed(format_args!("rename {}", from.display()), &e))?;
    disk::sync_directory(data.path())
}

/// The error for a name server that does not have the CA of this directory.
pub(super) fn other_authority(data: &Path, server: &str) -> String {
    format!(
        "the name server {server} has another CA than {0}\nhint: if both are of one file system, \
         stop that name server and replace its directory 'security' with a copy of {0}",
        data.join(datadir::SECURITY).display()
    )
}

/// Uses the CA of a candidate to invite it as the file store `address`. The leader is that of
/// `oracle`, or else one of `names`. Must not be called inside a runtime.
pub(crate) fn invite_itself(
    data: &Path,
    oracle: Option<&str>,
    names: &[String],
    address: &str,
) -> Result<Invitation> {
    let data = DataDir::open(data)?;
    let pin = prepare(&data)?;
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|e| disk::failed("start a runtime", &e))?;
    let own = encrypted(&data.security())?;
    let (leader, home) = runtime.block_on(Box::pin(connect(data.path(), oracle, names, &own)))?;
    let members = Members::new(&data.security());
    members.attach(Box::new(home))?;
    let rights = Rights { store: true, ..Rights::default() };
    invite(&members, pin, &leader, &unused_name(&members, address), rights, 0)
}

async fn connect(
    data: &Path,
    oracle: Option<&str>,
    names: &[String],
    own: &Encrypted,
) -> Result<(String, AtLeader)> {
    let leaders = match oracle {
        Some(cluster) => Vec::from_iter(Box::pin(LeaderLookup::new(cluster).leader()).await?),
        None => names.to_vec(),
    };
    let mut causes = Vec::new();
    for leader in leaders {
        match Box::pin(AtLeader::connect(&leader, own)).await {
            Ok((home, reply)) if reply.merged => return Ok((leader, home)),
            Ok(_) => {
                fail!(
                    TooOld,
                    "{leader} runs an earlier release: invite this store, and use --join"
                );
            }
            Err(_) if Box::pin(channel::is_untrusted(&leader, &own.names)).await => {
                causes.push(other_authority(data, &leader));
            }
            Err(error) => causes.push(error.message),
        }
    }
    let cause = match oracle.filter(|_| causes.is_empty()) {
        Some(cluster) => format!("no name server leads at zookeeper://{cluster}"),
        None => causes.join("; "),
    };
    Err(FsError::new(Code::Unavailable, cause))
}

/// A member name for a store. An interrupted conversion may have taken the first choice.
fn unused_name(members: &Members, address: &str) -> String {
    let is_taken =
        |name: &String| members.get(name).is_ok_and(|it| !(it.is_invited() && it.rights.store));
    store_names(address).find(|name| !is_taken(name)).unwrap_or_default()
}

/// The member names for the store with this address, the best first.
pub(super) fn store_names(address: &str) -> impl Iterator<Item = String> {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let first =
        format!("store-{}", String::from_iter(address.chars().map(plain).take(ADDRESS_MAX)));
    (1..=NAMES_MAX)
        .map(move |count| if count == 1 { first.clone() } else { format!("{first}.{count}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_conversion_gets_its_authority_back() {
        let temp = tempfile::tempdir().unwrap();
        let data = DataDir::open(temp.path()).unwrap();
        fs::create_dir(data.security()).unwrap();
        CertificateAuthority::make(&data.security()).unwrap();
        assert!(!is_candidate(data.path()), "a standby has no file data");
        fs::write(data.copies(), "").unwrap();
        let pin = prepare(&data).unwrap();
        set_aside(&data).unwrap();
        assert!(is_candidate(data.path()));
        assert_eq!(prepare(&data).unwrap(), pin);
        assert!(has_key(&data.security()) && !data.path().join(FORMER).exists());
    }

    #[test]
    fn store_takes_no_name_of_another_member() {
        let temp = tempfile::tempdir().unwrap();
        let members = Members::new(temp.path());
        members.make().unwrap();
        assert_eq!(unused_name(&members, "[::1]:7441"), "store----1--7441");
        members.expect("store-a-1", Rights::default()).unwrap();
        assert_eq!(unused_name(&members, "a:1"), "store-a-1.2");
    }
}
