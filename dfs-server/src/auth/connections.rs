//! Admits connections by certificate, and closes them when access is revoked or expires.

use super::authority::{self, Kind};
use super::host_users::HostUsers;
use super::trust::RevocationList;
use super::{
    Audit, AuthenticatedMember, Authenticator, LocalUser, Member, Peer, Security, local, machine,
    now, owner,
};
use crate::storage::disk;
use crate::timers::timers;
use dfs_core::{Code, FsError, Result};
use dfs_tls::Pin;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The pause after a merge of the member list that has failed.
const MERGE_RETRY: Duration = Duration::from_secs(1);
/// How long connections keep a user's old groups while its mounts send acknowledged changes.
const RECALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a new connection of that user waits for them; less than a client's connect timeout.
const RECALL_WAIT: Duration = Duration::from_secs(2);

/// State derived from the member list and the open connections.
#[derive(Default)]
pub struct MemberCache {
    /// The connected members.
    pub peers: Vec<Weak<Peer>>,
    /// The SHA-256 fingerprints of the file stores' certificates.
    pub stores: Vec<Vec<u8>>,
    /// The users that each host may act for, by their Kerberos tickets.
    pub introduced: HostUsers,
    /// The members whose capabilities are revoked.
    pub revoked: RevocationList,
    /// The runtime that serves the connections.
    runtime: Option<Handle>,
}

impl Security {
    /// Authenticates the first certificate of a chain. Fails with `NotPermitted`.
    fn authenticate(&self, chain: &[CertificateDer<'_>]) -> Result<AuthenticatedMember> {
        let text = "the connection has no client certificate";
        let certificate = chain.first().ok_or_else(|| FsError::new(Code::NotPermitted, text))?;
        let (name, until) = authority::subject_of(certificate)?;
        let pin = Pin::of(certificate);
        if name == owner::NAME {
            let text = "the server has restarted and replaced the owner's certificate";
            let current = self.owner.clone().filter(|owner| owner.pin == pin);
            return current.ok_or_else(|| revoked(text.into()));
        }
        let is_external =
            || self.external_ca.as_ref().is_some_and(|external_ca| external_ca.verifies(chain));
        match self.members.get(&name) {
            Ok(member) if member.until_when(&pin, now()).is_some() => {
                return self.admit(member, &pin);
            }
            Ok(member) if self.is_renewal(&member, chain) => {
                let _exclusive = self.member_changes.lock();
                // It may have been revoked meanwhile.
                let mut member = self.members.get(&name)?;
                if self.is_renewal(&member, chain) {
                    member.add_certificate(&pin, until, now());
                    self.members.put(&member)?;
                    self.audit.note("renew", &name, "by another copy of this server");
                }
                return self.admit(member, &pin);
            }
            _ if is_external() => {}
            Err(error) if error.code != Code::NotPermitted => return Err(error),
            Err(_) if self.members.is_suspended(&name) => {
                let text =
                    format!("'{name}' is suspended until `dfs-server readmit`, or a new login");
                return Err(revoked(text));
            }
            // The handshake has verified the certificate, and only members get one.
            Err(_) => return Err(revoked(format!("the access of '{name}' was revoked"))),
            Ok(_) => {
                let text = format!("this certificate of '{name}' was revoked or replaced");
                return Err(revoked(text));
            }
        }
        let _exclusive = self.member_changes.lock();
        let mut member = self.members.enter(&name, &name)?;
        if member.rights.user == name && machine::user(&name)?.uid == 0 {
            let text = "root needs an invitation: `dfs-server invite NAME --certified --root`";
            return Err(FsError::new(Code::NotPermitted, text));
        }
        member.add_certificate(&pin, until, now());
        self.members.put(&member)?;
        self.admit(member, &pin)
    }

    /// Whether another holder of the CA key, such as a restored copy of this server, has renewed
    /// the member's certificate. The client then has only that certificate.
    fn is_renewal(&self, member: &Member, chain: &[CertificateDer<'_>]) -> bool {
        let Some(certificate) = chain.first() else { return false };
        let key = authority::key_digest_of(certificate);
        key.is_some_and(|key| member.is_renewed_by(&Pin::of(certificate), &key, now()))
            && self.ours.as_ref().is_some_and(|ours| ours.verifies(chain))
    }

    /// Starts a thread that closes the connections of revoked and expired members.
    pub fn watch(self: &Arc<Self>) -> Result<()> {
        let failed = |e| disk::failed("watch the member list", &e);
        let security = Arc::downgrade(self);
        let watch = move || {
            while let Some(security) = security.upgrade() {
                // A new watch each time, because the directory may have been replaced.
                let news = security.members.news();
                // First, because a revocation must not wait for the database.
                security.reload_members();
                if let Err(error) = security.members.merge() {
                    tracing::error!(%error, "cannot merge the member list with the metadata");
                }
                security.reload_members();
                let has_failed = security.members.has_failed_merge();
                drop(security);
                // The temporary files of a failed merge would end the wait at once.
                match has_failed {
                    true => std::thread::sleep(MERGE_RETRY),
                    // Half of the minute within which a mount follows changed groups.
                    false => news.wait(timers().certificates() / 2),
                }
            }
        };
        std::thread::Builder::new().name("members".into()).spawn(watch).map(drop).map_err(failed)
    }

    /// Reloads the members, and closes connections whose access has ended or changed.
    pub fn reload_members(&self) {
        // Serialized, so that an older check cannot overwrite a newer one.
        let _exclusive = self.member_changes.lock();
        match self.members.all() {
            Ok(all) => {
                let stores = all.iter().filter(|member| member.rights.store);
                let stores = stores.flat_map(|store| store.certified(now())).collect();
                let introduced = HostUsers::of(&all, now());
                let mut known = self.known.lock();
                (known.stores, known.introduced) = (stores, introduced);
            }
            Err(error) => {
                tracing::error!(%error, "cannot read the member list");
                // Fail closed: otherwise users would outlast their tickets and `revoke`.
                self.known.lock().introduced = HostUsers::default();
            }
        }
        let (peers, mut regrouped) = (self.known.lock().peers.clone(), BTreeMap::new());
        for peer in peers.iter().filter_map(Weak::upgrade) {
            let Some(was) = peer.admitted().filter(|was| was.name != owner::NAME) else { continue };
            let is = match LocalUser::of(was) {
                Some(user) => local::admit(self, user),
                None => self.members.get(&was.name).and_then(|is| self.admit(is, &was.pin)),
            };
            if is.as_ref().is_ok_and(|is| is == was) || peer.is_over() {
                continue;
            }
            if let Some(is) = is.ok().filter(|is| was.differs_in_groups(is)) {
                regrouped.insert(is.name.clone(), is);
                continue;
            }
            self.audit.note("ended", peer.name(), "access was revoked, expired or changed");
            peer.end();
            self.known.lock().revoked.add(peer.name(), now());
        }
        regrouped.values().for_each(|member| drop(self.apply_groups(member)));
    }

    /// The peer of a new connection, which ends when the member's access does.
    fn connected(
        &self,
        admitted: AuthenticatedMember,
        is_at_stores: bool,
        binding: Option<[u8; 32]>,
    ) -> Arc<Peer> {
        // This connection may belong to a mount that still relies on the old groups.
        let runtime = Handle::try_current().ok();
        if let Some((applied, runtime)) = self.apply_groups(&admitted).zip(runtime.as_ref()) {
            let _ = runtime.block_on(async { timeout(RECALL_WAIT, applied).await });
        }
        let peer = Arc::new(Peer::member(admitted, is_at_stores, binding));
        let mut known = self.known.lock();
        known.peers.retain(|peer| peer.strong_count() > 0);
        known.peers.push(Arc::downgrade(&peer));
        known.runtime = runtime;
        peer
    }

    /// Closes the connections of a member that have other groups than `current`. Its mounts first
    /// send the changes that they have acknowledged, which the new groups might not permit.
    fn apply_groups(&self, current: &AuthenticatedMember) -> Option<JoinHandle<()>> {
        let mut known = self.known.lock();
        let is_outdated = |peer: &Arc<Peer>| {
            !peer.is_over() && peer.admitted().is_some_and(|was| was.differs_in_groups(current))
        };
        let peers =
            Vec::from_iter(known.peers.iter().filter_map(Weak::upgrade).filter(is_outdated));
        let (tag, runtime) = (peers.first()?.tag(), known.runtime.clone());
        known.revoked.add(&current.name, now());
        drop(known);
        self.audit.note("ended", &current.name, "the groups of its user have changed");
        let Some((tag, runtime)) = tag.zip(runtime) else {
            peers.iter().for_each(|peer| peer.end());
            return None;
        };
        let recall = self.subtrees.clone().withdraw_delegations(tag);
        Some(dfs_threads::spawn_on(&runtime, async move {
            if !matches!(timeout(RECALL_TIMEOUT, recall).await, Ok(Ok(()))) {
                let member = peers[0].name();
                tracing::warn!(member, "applying changed groups to a mount with pending changes");
            }
            peers.iter().for_each(|peer| peer.end());
        }))
    }
}

fn revoked(text: String) -> FsError {
    FsError::new(Code::NotPermitted, text)
}

impl Authenticator for Security {
    fn tls(&self) -> Arc<ServerConfig> {
        self.tls.clone()
    }

    fn audit(&self) -> &Audit {
        &self.audit
    }

    fn know(&self, chain: &[CertificateDer<'_>], binding: Option<[u8; 32]>) -> Result<Arc<Peer>> {
        let is_ours = self.ours.as_ref().is_some_and(|ours| ours.verifies(chain));
        let certificate = chain.first().filter(|_| is_ours);
        if certificate.is_some_and(|certificate| Kind::of(certificate) == Kind::NameServer) {
            return Ok(Arc::new(Peer::name_server()));
        }
        let admitted = self.authenticate(chain)?;
        // The owner's identity is found by the name server's address, so its data goes through here.
        let is_at_stores = is_ours && admitted.name != owner::NAME;
        Ok(self.connected(admitted, is_at_stores, binding))
    }

    fn know_local(&self, user: LocalUser) -> Result<Arc<Peer>> {
        Ok(self.connected(local::admit(self, user)?, false, None))
    }
}
