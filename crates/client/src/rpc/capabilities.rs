//! Capabilities, which prove to the file stores of an authenticated cluster that this client may
//! read or write an object (PROTOCOL 6.2). The name server issues them, and they are cached until
//! shortly before they expire.

use bytes::Bytes;
use dfs_core::extent::ObjectName;
use dfs_core::limits::{CAPABILITIES_MAX, CAPABILITY_TERM};
use dfs_core::stores::{Right, to_create, to_create_any, to_read};
use dfs_core::{Ino, Result};
use dfs_proto::call::answer;
use dfs_proto::convert::object_to;
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_proto::v1::{AllowReq, Caller};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

/// Timeout for a reply of the name server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The object to access and the caller.
pub(super) struct ObjectAccess<'a> {
    /// The channel to the name server.
    pub names: &'a Channel,
    /// The caller; `None` if the stores require no capability.
    pub caller: Option<Caller>,
    /// The file that it is for.
    pub file: Ino,
    /// The object.
    pub name: ObjectName,
}

/// The cache of capabilities, by right and object name prefix.
#[derive(Default)]
pub(super) struct Capabilities(Mutex<HashMap<(Right, String), (Bytes, Instant)>>);

impl Capabilities {
    /// Caches a capability for `names`. `requested_at` is the time of its request.
    fn keep(&self, right: Right, names: String, capability: Bytes, requested_at: Instant) {
        let mut known = self.0.lock();
        if known.len() >= CAPABILITIES_MAX {
            known.clear();
        }
        known.insert((right, names), (capability, requested_at));
    }

    /// Caches the capability to read all objects, unless it is empty.
    pub fn keep_for_all(&self, capability: Bytes, requested_at: Instant) {
        if !capability.is_empty() {
            self.keep(Right::Read, String::new(), capability, requested_at);
        }
    }

    /// Caches the capability for a new upload, unless it is empty.
    pub fn keep_for_upload(&self, name: ObjectName, capability: Bytes, requested_at: Instant) {
        if !capability.is_empty() {
            self.keep(Right::Create, to_create(name), capability, requested_at);
        }
    }

    /// Caches the capability for a spare upload, unless it is empty.
    pub fn keep_for_spare(&self, born: u64, capability: Bytes, requested_at: Instant) {
        if !capability.is_empty() {
            self.keep(Right::Create, to_create_any(born), capability, requested_at);
        }
    }

    fn find(&self, right: Right, names: String) -> Option<Bytes> {
        let known = self.0.lock();
        let (capability, requested_at) = known.get(&(right, names))?;
        (requested_at.elapsed() < CAPABILITY_TERM * 3 / 4).then(|| capability.clone())
    }

    /// Returns a cached capability or requests one. Errors: those of the name server.
    pub async fn get(&self, wanted: &ObjectAccess<'_>, right: Right) -> Result<Bytes> {
        let Some(caller) = &wanted.caller else { return Ok(Bytes::new()) };
        let names = names_of(wanted, right);
        let all = || self.find(right, wider_names_of(wanted, right));
        if let Some(known) = self.find(right, names.clone()).or_else(all) {
            return Ok(known);
        }
        let requested_at = Instant::now();
        let request = AllowReq {
            caller: Some(caller.clone()),
            name: Some(object_to(wanted.name)),
            file: wanted.file.0,
            create: right == Right::Create,
        };
        let mut server = NameServerClient::new(wanted.names.clone());
        let given = answer(REPLY_TIMEOUT, server.allow(request)).await?.capability;
        self.keep(right, names, given.clone(), requested_at);
        Ok(given)
    }

    /// Drops a capability that a store has refused.
    pub fn forget(&self, wanted: &ObjectAccess<'_>, right: Right) {
        let mut known = self.0.lock();
        known.remove(&(right, names_of(wanted, right)));
        known.remove(&(right, wider_names_of(wanted, right)));
    }
}

fn names_of(wanted: &ObjectAccess<'_>, right: Right) -> String {
    match right {
        Right::Read => to_read(wanted.file, wanted.name),
        Right::Create => to_create(wanted.name),
    }
}

/// The names of a capability that covers other files too.
fn wider_names_of(wanted: &ObjectAccess<'_>, right: Right) -> String {
    match right {
        Right::Read => String::new(),
        Right::Create => to_create_any(wanted.name.born),
    }
}
