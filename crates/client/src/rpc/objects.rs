//! File store objects: written once, read in ranges, checksummed in transit (PROTOCOL 6).

use super::Rpc;
use super::attempts::Attempts;
use super::capabilities::ObjectAccess;
use super::stores::Stores;
use crate::interrupt;
use crate::session::ObjectsAt;
use crate::transport::Verb;
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::extent::ObjectName;
use dfs_core::limits::READ_MAX;
use dfs_core::stores::{Right, Stripes};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, objects, v1};
use std::time::{Duration, Instant};

/// Number of retries with a new capability after a refusal, and the increment of their delay.
const REFUSALS: u32 = 5;
const REFUSED: Duration = Duration::from_millis(200);

/// The number of capability refusals in one call.
#[derive(Default)]
struct Refusals(u32);

impl Refusals {
    /// Turns a refusal into a retry, since the capability may be too old or too new for the store.
    fn handle_refusal(
        &mut self,
        stores: &Stores,
        wanted: &ObjectAccess<'_>,
        right: Right,
        error: FsError,
    ) -> FsError {
        if error.code != Code::NotPermitted || wanted.caller.is_none() || self.0 == REFUSALS {
            return error;
        }
        stores.capabilities.forget(wanted, right);
        let pause = REFUSED * self.0;
        self.0 += 1;
        FsError::new(Code::Retry(pause), error.message)
    }
}

impl Rpc {
    /// Whether objects are at file stores, and not at the name server.
    pub(crate) fn has_stores(&self) -> bool {
        self.session.objects_at() != ObjectsAt::NameServer
    }

    /// How far ahead of a program data is fetched at most: half is in flight, and half is ready.
    pub(crate) fn read_ahead_max(&self) -> u64 {
        2 * (self.window.size(READ_MAX) + READ_MAX)
    }

    /// The name server's current list of file stores; empty if it stores all objects itself.
    /// Errors: `Unavailable`.
    pub async fn file_stores(&self) -> Result<v1::StoresRep> {
        // Every server that grants tokens knows the request.
        if !self.has_stores() && !self.session.has_tokens() {
            return Ok(v1::StoresRep::default());
        }
        // A client without a certificate has no access to the stores, but its files are striped.
        let known = self.stores.now(self.channels.names()).await?;
        let is_single = !self.has_stores() && known.stores.is_empty();
        Ok(if is_single { v1::StoresRep::default() } else { known })
    }

    /// Whether all planned file stores are registered and healthy, and answer this client.
    pub async fn reaches_all_stores(&self) -> Result<bool> {
        let known = self.file_stores().await?;
        let probes = self.stores.probe(known.stores.iter().filter(|_| self.has_stores()));
        let replies = tokio::time::timeout(super::store_client::PROBE_TIMEOUT, probes.join_all());
        let is_up =
            |reply: &Result<()>| !reply.as_ref().is_err_and(|e| e.code == Code::Unavailable);
        Ok(known.stores.len() >= known.planned as usize
            && known.stores.iter().all(|store| store.fault.is_empty())
            && replies.await.is_ok_and(|replies| replies.iter().all(is_up)))
    }

    /// Probes the file stores that work for the name server. Errors: `Unavailable`.
    pub(crate) async fn probe_stores(&self) -> Result<v1::ProbeStoresRep> {
        if !self.has_stores() {
            return Ok(v1::ProbeStoresRep::default());
        }
        let reply = self.stores.check(self.channels.names()).await?;
        self.store_access.update(&self.stores);
        Ok(reply)
    }

    /// The stores that work for the name server, and have not answered this client.
    pub(crate) fn unreachable_stores(&self) -> Vec<String> {
        self.stores.unreachable().into_iter().collect()
    }

    /// The transfers that wait for file stores.
    pub(crate) fn store_waits(&self) -> Vec<v1::StoreWait> {
        let mut waits = self.store_access.waits(&self.stores);
        waits.retain(|wait| self.has_stores() || !wait.error.is_empty() && !wait.stores.is_empty());
        waits
    }

    /// The striping over file stores; `None` if there are none or the request fails.
    pub async fn stripes(&self) -> Option<Stripes> {
        match self.has_stores() {
            true => self.stores.stripes(self.channels.names()).await.ok(),
            false => None,
        }
    }

    fn object_access(
        &self,
        caller: Option<v1::Caller>,
        file: Ino,
        name: ObjectName,
    ) -> ObjectAccess<'_> {
        let caller = caller.filter(|_| self.session.objects_at() == ObjectsAt::GuardedStores);
        ObjectAccess { names: self.channels.names(), caller, file, name }
    }

    /// Caches the capability that the name server issued for a new upload.
    pub fn begun_upload(&self, name: ObjectName, capability: Bytes) {
        self.stores.capabilities.keep_for_upload(name, capability, Instant::now());
    }

    /// The same for a spare upload.
    pub(crate) fn begun_spare(&self, born: u64, capability: Bytes) {
        self.stores.capabilities.keep_for_spare(born, capability, Instant::now());
    }

    /// Writes an object of 1 byte to the stripe unit and returns when it is durable. Errors:
    /// `NoSpace`; else as [`call`](Rpc::call).
    pub async fn create_object(
        &self,
        creds: &Credentials,
        name: ObjectName,
        bytes: Bytes,
    ) -> Result<()> {
        let mut attempts = Attempts::new(self);
        let (mut doubtful, mut refusals) = (false, Refusals::default());
        let mut transfer =
            self.store_access.begin(&self.stores, self.channels.names(), name.ino, name);
        loop {
            let identity = attempts.ready().await?;
            attempts.is_at_stores = self.has_stores();
            let caller = Some(self.caller(identity, None, creds));
            self.metrics.sent(Verb::CreateObject);
            self.metrics.sent_bytes.add(bytes.len() as u64);
            let begun = Instant::now();
            let written = match transfer.is_direct_write(attempts.is_at_stores) {
                true => {
                    let wanted = self.object_access(caller, name.ino, name);
                    let writing = Box::pin(self.stores.create(&wanted, bytes.clone()));
                    let written = transfer.direct(writing).await;
                    written.map_err(|e| {
                        refusals.handle_refusal(&self.stores, &wanted, Right::Create, e)
                    })
                }
                false => {
                    let name = Some(convert::object_to(name));
                    let header = v1::ObjectHeader { name, caller, ..v1::ObjectHeader::default() };
                    objects::create(self.channels.data(), header, bytes.clone()).await
                }
            };
            self.metrics.ended(Verb::CreateObject, begun);
            let failure = match transfer.end_attempt(written).await {
                Ok(()) => return Ok(()),
                // An earlier attempt succeeded; a name is never reused for other bytes.
                Err(e) if e.code == Code::Exists && doubtful => return Ok(()),
                Err(e) => e,
            };
            doubtful |= failure.code == Code::Unavailable;
            attempts.transfer_again(identity.sid, failure).await?;
        }
    }

    /// Reads `len` bytes of an object of a file from `off` on and checks them. Errors: `NotFound`;
    /// `BadChecksum`; else as [`call`](Rpc::call).
    pub async fn read_object_range(
        &self,
        creds: &Credentials,
        file: Ino,
        name: ObjectName,
        off: u64,
        len: u64,
    ) -> Result<Bytes> {
        let pieces = self.read_object_pieces(creds, file, name, off, len);
        Ok(Bytes::from(pieces.await?.concat()))
    }

    /// Like [`read_object_range`](Rpc::read_object_range), but returns the pieces as they were
    /// received.
    pub async fn read_object_pieces(
        &self,
        creds: &Credentials,
        file: Ino,
        name: ObjectName,
        off: u64,
        len: u64,
    ) -> Result<Vec<Bytes>> {
        let (mut attempts, mut refusals) = (Attempts::new(self), Refusals::default());
        // Pieces received before a failure stay valid, because objects are immutable.
        let mut pieces: Vec<Bytes> = Vec::new();
        let mut transfer = self.store_access.begin(&self.stores, self.channels.names(), file, name);
        loop {
            let have = length(&pieces);
            let identity = attempts.ready().await?;
            attempts.is_at_stores = self.has_stores();
            let is_direct = transfer.is_direct(attempts.is_at_stores);
            let request = v1::ReadObjectReq {
                name: Some(convert::object_to(name)),
                off: off + have,
                len: len - have,
                caller: Some(self.caller(identity, None, creds)),
                file: file.0,
                ..v1::ReadObjectReq::default()
            };
            self.metrics.sent(Verb::ReadObject);
            let begun = Instant::now();
            let reading = async {
                let read = if is_direct {
                    let wanted = self.object_access(request.caller, file, name);
                    let (part_off, part_len) = (request.off, request.len);
                    let read = Box::pin(self.stores.read(&wanted, part_off, part_len, &mut pieces));
                    let read = transfer.direct(read).await;
                    read.map_err(|e| refusals.handle_refusal(&self.stores, &wanted, Right::Read, e))
                } else {
                    objects::read(self.channels.data(), request, &mut pieces).await
                };
                transfer.end_attempt(read).await
            };
            let read = interrupt::wait(Box::pin(reading)).await?;
            self.metrics.ended(Verb::ReadObject, begun);
            self.metrics.received_bytes.add(length(&pieces).saturating_sub(have));
            match read {
                Ok(()) => return Ok(pieces),
                Err(failure) => attempts.transfer_again(identity.sid, failure).await?,
            }
        }
    }
}

fn length(pieces: &[Bytes]) -> u64 {
    pieces.iter().map(|piece| piece.len() as u64).sum()
}
