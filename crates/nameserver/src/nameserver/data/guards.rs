//! Guards that end an upload and release a lease when a write fails or is cancelled.

use super::uploads::UploadManager;
use crate::nameserver::locks::leases::Leases;
use crate::nameserver::mutation::Guard;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::state::writers::WriteTarget;
use dfs_core::{Result, SessionId};

/// An upload of an ephemeral session. Dropping it makes its objects garbage.
pub struct UploadGuard<'a> {
    uploads: &'a UploadManager,
    sid: SessionId,
    version: u64,
    ends_on_drop: bool,
}

impl<'a> UploadGuard<'a> {
    /// Reserves a version number for the objects.
    pub(super) async fn begin(
        uploads: &'a UploadManager,
        session: &EphemeralSession,
    ) -> Result<Self> {
        let caller = session.caller();
        let (sid, uid) = (caller.sid, caller.who.uid);
        let version = uploads.reserve_version(sid, None).await?;
        uploads.record_writer(WriteTarget::Upload(version), uid);
        Ok(UploadGuard { uploads, sid, version, ends_on_drop: true })
    }

    /// The version in the names of the objects.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Leaves the upload to its commit, and returns the version.
    ///
    /// A mutation continues when its caller is cancelled, and an error can leave its outcome
    /// unknown. From here on, only a successful commit or the end of the session ends the upload.
    pub(super) fn begin_commit(mut self) -> u64 {
        self.ends_on_drop = false;
        self.version
    }
}

impl Drop for UploadGuard<'_> {
    fn drop(&mut self) {
        if self.ends_on_drop {
            self.uploads.upload_done(self.sid, self.version);
        }
    }
}

/// The write lease of an ephemeral session. Dropping it releases the lease, unless it is borrowed.
pub struct LeaseGuard<'a> {
    leases: &'a Leases,
    session: &'a EphemeralSession,
    grant: Guard,
    is_owned: bool,
}

impl<'a> LeaseGuard<'a> {
    pub(super) fn new(leases: &'a Leases, session: &'a EphemeralSession, grant: Guard) -> Self {
        LeaseGuard { leases, session, grant, is_owned: true }
    }

    /// A guard for a lease that outlasts the write.
    pub(super) fn borrowed(
        leases: &'a Leases,
        session: &'a EphemeralSession,
        grant: Guard,
    ) -> Self {
        LeaseGuard { leases, session, grant, is_owned: false }
    }

    pub(super) fn session(&self) -> &'a EphemeralSession {
        self.session
    }

    /// The grant that a commit must name.
    pub fn grant(&self) -> Guard {
        self.grant
    }

    /// Leaves the lease with the session, and returns its grant.
    pub fn keep(mut self) -> Guard {
        self.is_owned = false;
        self.grant
    }
}

impl Drop for LeaseGuard<'_> {
    fn drop(&mut self) {
        if self.is_owned {
            // Fails only if the lease was revoked, or if its new file was never created.
            let _ = self.leases.release(&self.session.caller(), self.grant);
        }
    }
}
