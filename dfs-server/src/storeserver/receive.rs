//! Writes an object or a whole file locally while forwarding it along the chain.

use super::local::LocalReplicas;
use super::names::{Name, VERSION_MAX, object_of};
use super::{FileStore, copy_of, interrupted};
use crate::storage::objects::{Admission, METADATA_INODES};
use bytes::{Bytes, BytesMut};
use dfs_core::limits::{GRACE_RETRY, STRIPE_UNIT};
use dfs_core::{Code, FsError, Result};
use dfs_proto::bulk::MessageReader;
use dfs_proto::convert::object_from;
use dfs_proto::objects;
use dfs_proto::v1::{self, CreateObjectReq, ObjectHeader};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

/// Chunks that may wait for the disk or for the next store.
const QUEUE: usize = 4;

impl FileStore {
    /// Sets space aside for an object, and has the name server free some if necessary. If it cannot,
    /// the write decides whether it fits. The announced length of a file has no limit, so it holds
    /// no space.
    async fn admit(&self, name: &Name, header: &ObjectHeader) -> Result<Admission> {
        let whole_file = v1::ObjectName { born: header.version, ..v1::ObjectName::default() };
        let (len, written) = (header.len, header.name.unwrap_or(whole_file));
        let limit = match name {
            // It may use the reserve, so the `fsync` of a removal does not cost the trash.
            Name::Object(it) if METADATA_INODES.contains(&it.ino.0) => {
                return Ok(Admission::default());
            }
            Name::Object(_) => STRIPE_UNIT,
            Name::File(_) => self.objects.statfs().map_or(0, |space| space.total),
        };
        // History must not give way to a write that fails anyway.
        if !(1..=limit).contains(&len) {
            return Ok(Admission::default());
        }
        let len = match name {
            Name::Object(_) => len,
            // With its checksums, and the growth of the index and the metadata meanwhile.
            Name::File(_) => len + len / 512 + STRIPE_UNIT,
        };
        loop {
            let admission = match name {
                Name::Object(object) => Admission::acquire(&self.objects, *object, len).await,
                Name::File(_) => (self.objects.shortfall(len) == 0).then(Admission::default),
            };
            if let Some(admission) = admission {
                return Ok(admission);
            }
            match self.local.reporter.request_space(self, written, len).await {
                Ok(true) => {}
                // A writer would take `Unavailable` for a fault of this store.
                Err(error) if error.code.is_repeated() => {
                    return Err(FsError::new(Code::Retry(GRACE_RETRY), error.message));
                }
                Ok(false) | Err(_) => return Ok(Admission::default()),
            }
        }
    }

    /// Receives `first` and the stream, and returns once the data is durable on the whole chain.
    pub async fn receive(
        self: &Arc<Self>,
        first: CreateObjectReq,
        stream: &mut MessageReader<CreateObjectReq>,
    ) -> Result<()> {
        let header = first.header.clone().unwrap_or_default();
        let name = name_of(&header)?;
        let _permit = self.begin_write().await?;
        let _admission = Box::pin(self.admit(&name, &header)).await?;
        let version = header.version.max(1);
        let (is_file, passed_on) = (matches!(name, Name::File(_)), header.passed_on);
        let mut writing = ReplicaWriter::start(&self.local, name, header.len, version, 0)?;
        let is_complete = match self.write_all(first, stream, &mut writing, is_file).await {
            Ok(is_complete) => is_complete,
            Err(error) => {
                // An object may be whole nonetheless. Outside the index it would never be collected.
                if !is_file
                    && let Ok(copy) = writing.finish().await
                    && self.local.put(&copy, false).await.is_ok()
                {
                    self.local.reporter.report(copy);
                }
                return Err(error);
            }
        };
        let copy = writing.finish().await?;
        if !is_complete {
            let text = format!("the next store replied before it had all of {}", copy.name);
            return Err(FsError::new(Code::NoCopy(1), text));
        }
        // Only the first store of the chain asks for the file's directory entry.
        let is_new = is_file && !passed_on;
        self.local.put(&copy, is_new).await?;
        match is_new {
            true => Box::pin(self.announcer.announce(&copy)).await,
            false => {
                self.local.reporter.report(copy);
                Ok(())
            }
        }
    }

    /// Passes all messages to the disk and to the next store. Returns whether the stream has ended.
    async fn write_all(
        &self,
        first: CreateObjectReq,
        stream: &mut MessageReader<CreateObjectReq>,
        writing: &mut ReplicaWriter,
        is_file: bool,
    ) -> Result<bool> {
        let header = first.header.clone().unwrap_or_default();
        let chain: Vec<_> =
            header.chain.iter().filter(|to| **to != self.address).cloned().collect();
        // An object announces its length, so the next store notices an early end by itself.
        let is_complete = Arc::new(AtomicBool::new(!is_file));
        let mut next = chain.first().map(|to| self.forward(to, is_complete.clone())).transpose()?;
        let (mut chunk, mut is_kept) = (Some(first), true);
        while let Some(mut piece) = chunk {
            if let Some((pass, _)) = &next {
                piece.header = piece.header.map(|header| ObjectHeader {
                    chain: chain[1..].to_vec(),
                    passed_on: true,
                    ..header
                });
                // The next store has failed; its error is returned below.
                if pass.send(piece.clone()).await.is_err() {
                    break;
                }
            }
            is_kept = piece.data.is_empty() || writing.write(piece.data, piece.crc).await;
            if !is_kept {
                break;
            }
            chunk = stream.message().await.map_err(|s| dfs_proto::status::to_error(&s))?;
            is_complete.fetch_or(chunk.is_none(), Ordering::Release);
        }
        if let Some((pass, passed)) = next.take() {
            drop(pass);
            let passed = passed.await.map_err(|_| interrupted())?;
            // Report the first failure: it kept the other side from getting all the data.
            if is_kept {
                passed.map_err(|error| {
                    let text = format!("{} did not store it: {}", chain[0], error.message);
                    FsError::new(error.code.in_chain(1), text)
                })?;
            }
        }
        Ok(is_complete.load(Ordering::Acquire))
    }

    /// Starts forwarding messages to the next store. Unless `is_complete` is set when they end, a
    /// last one with a wrong checksum keeps that store from taking a part of a file for the whole.
    fn forward(
        &self,
        to: &str,
        is_complete: Arc<AtomicBool>,
    ) -> Result<(mpsc::Sender<CreateObjectReq>, JoinHandle<Result<()>>)> {
        let (pass, passing) = mpsc::channel(QUEUE);
        let abort = tokio_stream::once(()).filter_map(move |()| {
            let (data, crc) = (Bytes::from_static(&[0]), !crc32c::crc32c(&[0]));
            let abort = CreateObjectReq { header: None, data, crc };
            (!is_complete.load(Ordering::Acquire)).then_some(abort)
        });
        let sent = objects::send(self.peers.to(to)?, ReceiverStream::new(passing).chain(abort));
        Ok((pass, dfs_threads::spawn(sent)))
    }
}

/// The highest version of a file, which its client chooses. The leader continues above the highest
/// version at any store, and its objects need room below [`VERSION_MAX`].
const FILE_VERSION_MAX: u64 = VERSION_MAX / 4 * 3;

/// The name to write. Fails with `Invalid` for a malformed name or version.
fn name_of(header: &ObjectHeader) -> Result<Name> {
    let name = match header.path.as_str() {
        "" => Name::Object(object_from(header.name)?),
        path => Name::parse(path)?,
    };
    let limit = if header.path.is_empty() { VERSION_MAX } else { FILE_VERSION_MAX };
    require!(header.version <= limit, Invalid, "cannot write {name}: its version is above {limit}");
    Ok(name)
}

/// A replica that is being written on a separate thread.
pub(super) struct ReplicaWriter {
    chunks: Option<mpsc::Sender<(Bytes, u32)>>,
    disk: JoinHandle<Result<v1::Copy>>,
}

impl ReplicaWriter {
    /// Starts writing `len` bytes. For a file, 0 means the length of the stream. A replica that
    /// is copied after a renewal gets the `renewed` version, as its own may be below `minver`.
    pub fn start(
        local: &Arc<LocalReplicas>,
        name: Name,
        len: u64,
        version: u64,
        renewed: u64,
    ) -> Result<ReplicaWriter> {
        if matches!(name, Name::Object(_)) && !(1..=STRIPE_UNIT).contains(&len) {
            fail!(Invalid, "invalid object length {len}");
        }
        let (chunks, rx) = mpsc::channel(QUEUE);
        let (threads, local) = (local.threads, local.clone());
        let disk = threads.blocking(&Handle::current(), async move {
            let copy = match name {
                Name::Object(name) => {
                    write_object(&local, name, len, rx).await?;
                    copy_of(name, version, len)
                }
                Name::File(path) => write_file(&local, path, len, version, renewed, rx).await?,
            };
            Ok(v1::Copy { version: version.max(renewed), ..copy })
        });
        Ok(ReplicaWriter { chunks: Some(chunks), disk })
    }

    /// Queues the next bytes. Returns false if the disk write has failed.
    pub async fn write(&mut self, data: Bytes, crc: u32) -> bool {
        let Some(chunks) = &self.chunks else { return false };
        chunks.send((data, crc)).await.is_ok()
    }

    /// Completes the write and returns the new replica.
    pub async fn finish(mut self) -> Result<v1::Copy> {
        self.chunks = None;
        self.disk.await.map_err(|_| interrupted())?
    }
}

async fn write_object(
    local: &LocalReplicas,
    name: dfs_core::extent::ObjectName,
    len: u64,
    mut chunks: mpsc::Receiver<(Bytes, u32)>,
) -> Result<()> {
    let mut writer = local.objects.create(name, len)?;
    while let Some((data, crc)) = chunks.recv().await {
        writer.write(&data, crc)?;
    }
    writer.finish()
}

/// Writes a whole file as the same objects that a mount would create.
async fn write_file(
    local: &LocalReplicas,
    path: String,
    announced: u64,
    born: u64,
    renewed: u64,
    mut chunks: mpsc::Receiver<(Bytes, u32)>,
) -> Result<v1::Copy> {
    let (mut part, mut n, mut len) = (BytesMut::new(), 0, 0);
    let mut write = |part: &mut BytesMut| -> Result<()> {
        let bytes = std::mem::take(part);
        let object = object_of(&path, born, n);
        n += 1;
        let mut writer = local.objects.create(object, bytes.len() as u64)?;
        writer.write(&bytes, crc32c::crc32c(&bytes))?;
        writer.finish()?;
        let copy = copy_of(object, born, bytes.len() as u64);
        let copy = v1::Copy { version: born.max(renewed), ..copy };
        local.copies.put(&copy, false)?;
        local.reporter.report(copy);
        Ok(())
    };
    while let Some((mut data, crc)) = chunks.recv().await {
        if crc != 0 && crc32c::crc32c(&data) != crc {
            fail!(BadChecksum, "the data at offset {len} was corrupted in transit");
        }
        len += data.len() as u64;
        while !data.is_empty() {
            let room = STRIPE_UNIT as usize - part.len();
            part.extend_from_slice(&data.split_to(data.len().min(room)));
            if part.len() == STRIPE_UNIT as usize {
                write(&mut part)?;
            }
        }
    }
    if announced != 0 && announced != len {
        fail!(Invalid, "received {len} bytes instead of {announced}");
    }
    if !part.is_empty() {
        write(&mut part)?;
    }
    Ok(v1::Copy { name: path, version: born, len, born, ..v1::Copy::default() })
}
