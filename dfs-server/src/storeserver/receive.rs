//! Writing an object or a whole file, here and along the chain at the same time.

use super::names::{Name, object_of};
use super::{Keeper, copy_of, cut_off};
use bytes::{Bytes, BytesMut};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::{Code, FsError, Result};
use dfs_proto::bulk::Receiving;
use dfs_proto::convert::object_from;
use dfs_proto::objects;
use dfs_proto::v1::{self, CreateObjectReq, ObjectHeader};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;

/// Chunks that may wait for the disk or for the next store.
const QUEUE: usize = 4;

impl Keeper {
    /// Receives what `first` and the stream have, and answers when it is durable here and in all of the chain.
    pub async fn receive(
        self: &Arc<Self>,
        first: CreateObjectReq,
        stream: &mut Receiving<CreateObjectReq>,
    ) -> Result<()> {
        let header = first.header.clone().unwrap_or_default();
        let name = match header.path.as_str() {
            "" => Name::Object(object_from(header.name)?),
            path => Name::parse(path)?,
        };
        self.reporter.make_room(self, header.len).await;
        let version = header.version.max(1);
        let (is_file, passed_on) = (matches!(name, Name::File(_)), header.passed_on);
        let mut writing = Writing::start(self, name, header.len, version)?;
        let chain: Vec<_> =
            header.chain.iter().filter(|to| **to != self.address).cloned().collect();
        let mut next = chain.split_first().map(|(to, _)| self.pass_on(to)).transpose()?;
        let (mut chunk, mut is_kept) = (Some(first), true);
        while let Some(mut piece) = chunk {
            if let Some((pass, _)) = &next {
                piece.header = piece.header.map(|header| ObjectHeader {
                    chain: chain[1..].to_vec(),
                    passed_on: true,
                    ..header
                });
                // The next store has refused it: its error is the answer.
                if pass.send(piece.clone()).await.is_err() {
                    break;
                }
            }
            is_kept = piece.data.is_empty() || writing.take(piece.data, piece.crc).await;
            if !is_kept {
                break;
            }
            chunk = stream.message().await.map_err(|s| dfs_proto::status::to_error(&s))?;
        }
        if let Some((pass, passed)) = next.take() {
            drop(pass);
            let passed = passed.await.map_err(|_| cut_off())?;
            // Whoever failed first has kept the other from getting all of the bytes.
            if is_kept {
                passed.map_err(|error| {
                    let text = format!("{} has no copy: {}", chain[0], error.message);
                    FsError::new(error.code.in_chain(1), text)
                })?;
            }
        }
        let copy = writing.finish().await?;
        // Whoever passes it on is asked for the name, and says so.
        let is_new = is_file && !passed_on;
        self.put(&copy, is_new).await?;
        match is_new {
            true => self.reporter.tell_new(self, copy).await,
            false => {
                self.reporter.tell(copy);
                Ok(())
            }
        }
    }

    /// Begins to send messages to the next store.
    fn pass_on(&self, to: &str) -> Result<(mpsc::Sender<CreateObjectReq>, JoinHandle<Result<()>>)> {
        let (pass, passing) = mpsc::channel(QUEUE);
        let sent = objects::send(self.peers.to(to)?, ReceiverStream::new(passing));
        Ok((pass, tokio::spawn(sent)))
    }
}

/// A copy that is being written, on a thread of its own.
pub struct Writing {
    chunks: Option<mpsc::Sender<(Bytes, u32)>>,
    disk: JoinHandle<Result<v1::Copy>>,
}

impl Writing {
    /// Begins to write `len` bytes, of a file 0 for as many as come.
    pub fn start(keeper: &Arc<Keeper>, name: Name, len: u64, version: u64) -> Result<Writing> {
        if matches!(name, Name::Object(_)) && !(1..=STRIPE_UNIT).contains(&len) {
            return Err(FsError::new(Code::Invalid, format!("an object of {len} bytes")));
        }
        let (chunks, rx) = mpsc::channel(QUEUE);
        let (threads, keeper) = (keeper.threads, keeper.clone());
        let disk = threads.blocking(&Handle::current(), async move {
            match name {
                Name::Object(name) => {
                    write_object(&keeper, name, len, rx).await?;
                    Ok(copy_of(name, version, len))
                }
                Name::File(path) => write_file(&keeper, path, len, version, rx).await,
            }
        });
        Ok(Writing { chunks: Some(chunks), disk })
    }

    /// Takes the next bytes; false: the disk has refused them.
    pub async fn take(&mut self, data: Bytes, crc: u32) -> bool {
        match &self.chunks {
            Some(chunks) => chunks.send((data, crc)).await.is_ok(),
            None => false,
        }
    }

    /// All have come: what is there now.
    pub async fn finish(mut self) -> Result<v1::Copy> {
        self.chunks = None;
        self.disk.await.map_err(|_| cut_off())?
    }
}

async fn write_object(
    keeper: &Keeper,
    name: dfs_core::extent::ObjectName,
    len: u64,
    mut chunks: mpsc::Receiver<(Bytes, u32)>,
) -> Result<()> {
    let mut writer = keeper.objects.create(name, len)?;
    while let Some((data, crc)) = chunks.recv().await {
        writer.write(&data, crc)?;
    }
    writer.finish()
}

/// A file is written as the objects that a mount would make of it.
async fn write_file(
    keeper: &Keeper,
    path: String,
    announced: u64,
    born: u64,
    mut chunks: mpsc::Receiver<(Bytes, u32)>,
) -> Result<v1::Copy> {
    let (mut part, mut n, mut len) = (BytesMut::new(), 0, 0);
    let mut write = |part: &mut BytesMut| -> Result<()> {
        let bytes = std::mem::take(part);
        let object = object_of(&path, born, n);
        n += 1;
        let mut writer = keeper.objects.create(object, bytes.len() as u64)?;
        writer.write(&bytes, crc32c::crc32c(&bytes))?;
        writer.finish()?;
        let copy = copy_of(object, born, bytes.len() as u64);
        keeper.copies.put(&copy, false)?;
        keeper.reporter.tell(copy);
        Ok(())
    };
    while let Some((mut data, crc)) = chunks.recv().await {
        if crc != 0 && crc32c::crc32c(&data) != crc {
            let text = format!("bytes at {len} were damaged on the way");
            return Err(FsError::new(Code::BadChecksum, text));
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
        let text = format!("{len} bytes came of {announced}");
        return Err(FsError::new(Code::Invalid, text));
    }
    if !part.is_empty() {
        write(&mut part)?;
    }
    Ok(v1::Copy { name: path, version: born, len, born, ..v1::Copy::default() })
}
