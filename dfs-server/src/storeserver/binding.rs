//! Binds a file store to its file system (`docs/admin/safety.md`).
//!
//! A store obeys only a name server of the file system that its object directory records. The
//! check precedes everything that a name server can cause: registration, `minver`, and trust.

use super::gossip::ClusterView;
use super::local::LocalReplicas;
use crate::storage::identity::{Abandon, IdentityFile};
use crate::storage::objects::Entry;
use dfs_core::identity::{self, FileSystemId, Identity, Peer, Position, Verdict};
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::identity_from;
use dfs_proto::v1::{ClusterInfo, FileSystemIdentity, StoreTarget};
use parking_lot::Mutex;
use std::sync::Arc;

/// The file system of a store.
pub(super) struct Binding {
    local: Arc<LocalReplicas>,
    view: Arc<ClusterView>,
    /// Whether this store runs in the process of its name server.
    pub(super) is_embedded: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last position that a leader reported; `None` until the store has joined a file system.
    recorded: Option<Identity>,
    abandon: Option<Abandon>,
}

/// The identity in a name server's reply. One of an earlier release reports only its ID.
pub(super) fn leader_identity(
    identity: Option<FileSystemIdentity>,
    cluster: Option<&ClusterInfo>,
) -> Option<Identity> {
    identity_from(identity).or_else(|| at_beginning(cluster?.id))
}

fn at_beginning(id: u64) -> Option<Identity> {
    (id != 0).then_some(Identity { id: FileSystemId(id), position: Position::default() })
}

impl Binding {
    pub(super) fn new(local: Arc<LocalReplicas>, view: Arc<ClusterView>) -> Binding {
        let is_embedded = local.reporter.reports_only_to(&view.address);
        Binding { local, view, is_embedded, state: Mutex::default() }
    }

    pub(super) fn allow_abandon(&self, abandon: Option<Abandon>) {
        self.state.lock().abandon = abandon;
    }

    pub(super) fn check_target(&self, target: Option<&StoreTarget>) -> Result<()> {
        let Some(target) = target else { return Ok(()) };
        let is_foreign = self.identity().is_some_and(|own| own.id.0 != target.file_system_id);
        if is_foreign || target.instance != self.local.reporter.instance() {
            fail!(Stale, "the request is for another file store than {}", self.view.address);
        }
        Ok(())
    }

    /// Loads the recorded identity.
    pub(super) fn bind(&self) -> Result<()> {
        let (in_file, in_index) =
            (IdentityFile::of(&self.local.objects).read()?, at_beginning(self.view.id()));
        if in_file.zip(in_index).is_some_and(|(file, index)| file.id != index.id) {
            tracing::warn!("the replica index is of another file system and is rebuilt");
            clear_index(&self.local, &self.view)?;
        }
        let recorded = in_file.or(in_index);
        if recorded.is_none() && self.state.lock().abandon == Some(Abandon(None)) {
            abandon_file_system(&self.local, &self.view)?;
        }
        self.state.lock().recorded = recorded;
        Ok(())
    }

    /// The recorded identity.
    pub(super) fn identity(&self) -> Option<Identity> {
        self.state.lock().recorded
    }

    /// Fails with `Invalid` if a name server is of another file system.
    pub(super) async fn admit_leader(&self, leader: Option<Identity>) -> Result<()> {
        let (Some(recorded), false) = (self.identity(), self.is_embedded) else { return Ok(()) };
        // Only the name server has the history; it compares the positions when the store registers.
        let peer =
            Peer { id: leader.map(|leader| leader.id), checkpoint: None, accepted_before: 0 };
        if identity::check(recorded, peer) != Verdict::Foreign {
            return Ok(());
        }
        let flag = Abandon(Some(recorded.id));
        if self.state.lock().abandon == Some(flag) && leader.is_some() {
            let view = self.view.clone();
            self.local.spawn_blocking(move |local| abandon_file_system(local, &view)).await?;
            self.state.lock().recorded = None;
            return Ok(());
        }
        let found =
            leader.map_or("no cluster".into(), |leader| format!("file system {}", leader.id));
        let text = format!(
            "this file store belongs to file system {}, but the name server serves {found}. Check \
             --name-server and --oracle here, and --data and --metadata there. To give up this \
             store's data, start it with `{flag}`",
            recorded.id
        );
        Err(FsError::new(Code::Invalid, text))
    }

    /// Records the position of the name server with which this store is registered.
    pub(super) async fn record_leader(&self, leader: Option<Identity>) -> Result<()> {
        let recorded = self.identity();
        let is_news = |leader: &Identity| {
            recorded.is_none_or(|recorded| *leader != recorded && leader.position.start != 0)
        };
        let Some(leader) = leader.filter(is_news) else { return Ok(()) };
        if !self.is_embedded {
            let written = self
                .local
                .spawn_blocking(move |local| IdentityFile::of(&local.objects).write(leader));
            match written.await {
                // A store with a full disk must still register, in order to delete.
                Err(error) if error.code == Code::NoSpace => {}
                written => written?,
            }
        }
        self.state.lock().recorded = Some(leader);
        Ok(())
    }
}

/// Quarantines everything: object names of the next file system can be the same.
fn abandon_file_system(local: &LocalReplicas, view: &ClusterView) -> Result<()> {
    tracing::warn!("abandoning the previous file system: all its objects are quarantined");
    // First, or the scrub would fetch the missing replicas from the former peers.
    clear_index(local, view)?;
    for entry in local.objects.list() {
        if let Entry::Object { name, .. } = entry? {
            local.objects.quarantine(name, super::now_s())?;
        }
    }
    Ok(())
}

fn clear_index(local: &LocalReplicas, view: &ClusterView) -> Result<()> {
    local.copies.clear()?;
    view.clear();
    Ok(())
}
