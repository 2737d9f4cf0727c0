//! The status report of a mount.

use super::Vfs;
use crate::config::Reads;
use dfs_core::{Ino, Result};
use dfs_proto::v1::{MountStatusRep, ProbeStoresRep, StoreWait, UnsavedFile};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::Ordering;

impl Vfs {
    /// The client's status, without what only the caller knows: the process, the mount point, and
    /// the kernel's reasons for not using passthrough.
    pub fn report(&self) -> MountStatusRep {
        let config = &self.client.config;
        let without_passthrough = match config.reads == Reads::Snapshot || config.rwlock {
            true => "readers stay on a version or take leases (reads=snapshot, rwlock=on)",
            false => "",
        };
        let health = self.content.services.cache.check_directory();
        let failure = health.failure.map(|error| error.message);
        MountStatusRep {
            version: dfs_core::VERSION.clone(),
            refusal: self.client.session.refusal().unwrap_or_default(),
            cache: config.cache_dir.as_os_str().as_bytes().to_vec().into(),
            without_passthrough: without_passthrough.to_owned(),
            cache_failure: failure
                .or_else(|| self.content.services.passthrough.failure())
                .unwrap_or_default(),
            cache_recreated_ms: health.recreated.map(|at| at.elapsed().as_millis() as u64),
            ..self.usage()
        }
    }

    /// The part of [`report`](Vfs::report) that needs no write to the cache directory: the
    /// connection, the size of the cache, and unsaved and recovered files.
    pub fn usage(&self) -> MountStatusRep {
        let cache = self.content.services.cache.stats();
        let failure = self.content.services.cache.health().failure.map(|error| error.message);
        let metadata = self.client.metadata.usage();
        MountStatusRep {
            file_system_id: self.client.session.known.file_system_id().unwrap_or_default(),
            silent_ms: self.silent_ms(),
            unreachable_stores: self.client.rpc.unreachable_stores(),
            cache_failure: failure.unwrap_or_default(),
            used_bytes: cache.used_bytes,
            limit_bytes: cache.limit_bytes,
            cache_too_small: self.content.services.cache.is_too_small(),
            metadata_used_bytes: metadata.used_bytes,
            metadata_limit_bytes: metadata.limit_bytes,
            metadata_inodes: metadata.inodes,
            metadata_too_small: metadata.is_too_small,
            metadata_limited_by_server: metadata.is_limited_by_server,
            unsaved: self.content.unsaved(),
            recovered: self.content.rescuer.recovered.count(),
            ..MountStatusRep::default()
        }
    }

    /// If the server is unreachable, for how many milliseconds.
    pub fn silent_ms(&self) -> Option<u64> {
        let silent_for = || self.client.session.silent_for().as_millis() as u64;
        let is_back =
            self.client.session.live().is_some() && self.client.rpc.is_renewed_since_failure();
        let is_disconnected = self.client.session.is_disconnected.load(Ordering::Relaxed);
        (is_disconnected || self.is_unreachable() && !is_back).then(silent_for)
    }

    /// The transfers of file data that wait for file stores.
    pub fn store_waits(&self) -> Vec<StoreWait> {
        self.client.rpc.store_waits()
    }

    /// Probes the file stores that work for the name server. Errors: `Unavailable`.
    pub async fn probe_stores(&self) -> Result<ProbeStoresRep> {
        self.client.rpc.probe_stores().await
    }

    /// The last known path of an inode, relative to the root of the mount.
    pub fn last_path(&self, ino: Ino) -> Option<Vec<u8>> {
        if ino == self.root {
            return Some(b"/".to_vec());
        }
        Some(self.client.metadata.last_path(ino)).filter(|path| path.starts_with(b"/"))
    }

    /// A file that violates invariant I9 of the protocol: nothing would save its unsaved bytes.
    pub fn stranded(&self) -> Option<Ino> {
        self.content.services.files.stranded()
    }

    /// One line per file that this mount has moved to the recovery area, with the reason.
    pub fn recovered(&self) -> Vec<String> {
        let entries = self.content.rescuer.recovered.added().into_iter().map(|entry| entry.meta);
        entries.map(|meta| format!("{} ({})", meta.path.escape_ascii(), meta.reason)).collect()
    }

    /// One line per file with writes that neither the server nor the recovery area could take.
    pub fn lost_writes(&self) -> Vec<String> {
        self.content.tokens.refused.lost()
    }

    /// One line per file with unsaved work, with the reason if known.
    pub fn unsaved(&self) -> Vec<String> {
        let line = |file: UnsavedFile| {
            let path = match file.path.is_empty() {
                true => self.client.metadata.named(Ino(file.ino)),
                false => file.path.escape_ascii().to_string(),
            };
            if file.why.is_empty() { path } else { format!("{path} ({})", file.why) }
        };
        self.content.unsaved().into_iter().map(line).collect()
    }
}
