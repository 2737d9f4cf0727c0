//! Builds a transaction and streams it to the server (PROTOCOL 7).

use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::status::to_error;
use dfs_proto::v1::change::What;
use dfs_proto::v1::condition::Expected;
use dfs_proto::v1::transactions_client::TransactionsClient;
use dfs_proto::v1::{
    Change, Condition, NewContent, Place, Timestamp, TransactRep, TransactReq, User,
};
use prost::Message;
use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Approximate message size in bytes.
const PIECE: usize = 1 << 20;
/// Messages that may wait for the network.
const QUEUE: usize = 4;

/// The source of a file's data.
#[derive(Clone, Debug)]
pub enum Content {
    /// In memory.
    Bytes(Bytes),
    /// A local file of this size. The transaction fails if the file changes while it is sent.
    File(PathBuf, u64),
}

impl Content {
    fn len(&self) -> u64 {
        match self {
            Content::Bytes(bytes) => bytes.len() as u64,
            Content::File(_, len) => *len,
        }
    }
}

/// Changes that are applied atomically if all conditions hold, and otherwise not at all.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    conditions: Vec<Condition>,
    changes: Vec<Change>,
    contents: Vec<Content>,
}

impl Transaction {
    /// Adds a condition. Conditions are numbered from 0.
    pub fn demand(&mut self, place: Place, expected: Expected) {
        self.demand_since(place, expected, None);
    }

    /// Adds a condition that must have held without interruption since [`TransactRep::time`].
    pub fn demand_since(&mut self, place: Place, expected: Expected, since: Option<Timestamp>) {
        self.conditions.push(Condition { place: Some(place), expected: Some(expected), since });
    }

    /// Appends a change. Use [`store`](Transaction::store) for file data.
    pub fn change(&mut self, place: Place, what: What) {
        self.changes.push(Change { place: Some(place), what: Some(what) });
    }

    /// Creates a file or replaces its data. The size in `new` is ignored.
    pub fn store(&mut self, place: Place, new: NewContent, content: Content) {
        self.change(place, What::Store(NewContent { size: content.len(), ..new }));
        self.contents.push(content);
    }

    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Executes the transaction. Returns an upper bound on the versions of all data stored so far.
    /// Errors: `TxnConflict` if a condition does not hold; after `Unavailable` the outcome is
    /// unknown.
    pub async fn commit(self, server: Channel, user: User) -> Result<u64> {
        Ok(self.submit(server, user).await?.into_result()?.version)
    }

    /// Like [`commit`](Transaction::commit), but returns the whole reply, even if it is a refusal.
    pub async fn submit(self, server: Channel, user: User) -> Result<TransactRep> {
        let (send, messages) = mpsc::channel(QUEUE);
        let sent = async move {
            let sent = self.send(user, &send).await;
            // The server applies nothing without the final message.
            drop(send);
            sent
        };
        let mut server = TransactionsClient::new(server);
        let (sent, answer) =
            tokio::join!(Box::pin(sent), server.transact(ReceiverStream::new(messages)));
        sent?;
        Ok(answer.map_err(|status| to_error(&status))?.into_inner())
    }

    async fn send(self, user: User, to: &mpsc::Sender<TransactReq>) -> Result<()> {
        let mut next = TransactReq { user: Some(user), ..TransactReq::default() };
        let mut len = 0;
        for condition in self.conditions {
            len += condition.encoded_len();
            next.conditions.push(condition);
            if len >= PIECE && !send_message(&mut next, &mut len, to).await {
                return Ok(());
            }
        }
        for change in self.changes {
            len += change.encoded_len();
            next.changes.push(change);
            if len >= PIECE && !send_message(&mut next, &mut len, to).await {
                return Ok(());
            }
        }
        // The data of all files is concatenated.
        let mut data = Vec::new();
        for content in self.contents {
            let mut rest = Source::open(content)?;
            while rest.fill(&mut data)? {
                next.crc = Some(crc32c::crc32c(&data));
                next.data = std::mem::take(&mut data).into();
                if !send_message(&mut next, &mut len, to).await {
                    return Ok(());
                }
            }
        }
        next.crc = Some(crc32c::crc32c(&data));
        next.data = data.into();
        next.end = true;
        send_message(&mut next, &mut len, to).await;
        Ok(())
    }
}

/// Sends a message and starts the next. Returns false if the server has already replied.
async fn send_message(
    next: &mut TransactReq,
    len: &mut usize,
    to: &mpsc::Sender<TransactReq>,
) -> bool {
    *len = 0;
    to.send(std::mem::take(next)).await.is_ok()
}

/// The unsent rest of a file's data.
enum Source {
    Bytes(Bytes),
    /// With the number of bytes left, and its state when it was opened.
    File(File, PathBuf, u64, Stamp),
}

impl Source {
    fn open(content: Content) -> Result<Source> {
        Ok(match content {
            Content::Bytes(bytes) => Source::Bytes(bytes),
            Content::File(path, len) => {
                let file = File::open(&path).map_err(|error| of_file(&path, &error))?;
                let opened = file.metadata().map_err(|error| of_file(&path, &error))?;
                if opened.len() != len {
                    return Err(changed(&path));
                }
                Source::File(file, path, len, stamp(&opened))
            }
        })
    }

    /// Fills `data` up to the message size. Returns false if the source ended first.
    fn fill(&mut self, data: &mut Vec<u8>) -> Result<bool> {
        let room = PIECE - data.len();
        match self {
            Source::Bytes(bytes) => {
                data.extend_from_slice(&bytes.split_to(room.min(bytes.len())));
            }
            Source::File(file, path, left, opened) => {
                let wanted = (*left).min(room as u64);
                let read = file.take(wanted).read_to_end(data);
                let read = read.map_err(|error| of_file(path, &error))? as u64;
                let now = file.metadata().map_err(|error| of_file(path, &error))?;
                if read < wanted || stamp(&now) != *opened {
                    return Err(changed(path));
                }
                *left -= read;
            }
        }
        Ok(data.len() == PIECE)
    }
}

/// Size, `mtime` and `ctime`.
type Stamp = (u64, [i64; 4]);

fn stamp(file: &Metadata) -> Stamp {
    (file.len(), [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()])
}

fn changed(path: &std::path::Path) -> FsError {
    FsError::new(Code::Io, format!("{} changed while it was read", path.display()))
}

fn of_file(path: &std::path::Path, error: &std::io::Error) -> FsError {
    let code = error.raw_os_error().map_or(Code::Io, dfs_core::errno::code_of);
    FsError::new(code, path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_data_is_concatenated_into_full_messages() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), vec![2; 2 * PIECE]).unwrap();
        let mut transaction = Transaction::default();
        let contents = [
            Content::Bytes(Bytes::from(vec![1; PIECE + 5])),
            Content::Bytes(Bytes::new()),
            Content::File(file.path().into(), 2 * PIECE as u64),
        ];
        for content in contents {
            transaction.store(Place::default(), NewContent::default(), content);
        }
        let (send, mut messages) = mpsc::channel(100);
        transaction.send(User::default(), &send).await.unwrap();
        drop(send);
        let (mut all, mut lens, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(message) = messages.recv().await {
            assert_eq!(message.crc, Some(crc32c::crc32c(&message.data)));
            assert_eq!(message.end, lens.len() == 3);
            lens.push(message.data.len());
            all.extend(message.data);
            for change in message.changes {
                let Some(What::Store(new)) = change.what else { panic!("no file is stored") };
                sizes.push(new.size as usize);
            }
        }
        assert_eq!((lens, sizes), (vec![PIECE, PIECE, PIECE, 5], vec![PIECE + 5, 0, 2 * PIECE]));
        assert_eq!(all.iter().filter(|byte| **byte == 1).count(), PIECE + 5);
    }

    #[test]
    fn regression_file_that_changes_while_it_is_sent_ends_the_transaction() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), vec![1; 2 * PIECE]).unwrap();
        file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
        let mut source = Source::open(Content::File(file.path().into(), 2 * PIECE as u64)).unwrap();
        assert!(source.fill(&mut Vec::new()).unwrap());
        std::fs::write(file.path(), vec![2; 2 * PIECE]).unwrap();
        assert_eq!(source.fill(&mut Vec::new()).unwrap_err().code, Code::Io);
    }

    #[tokio::test]
    async fn truncated_local_file_aborts_the_transaction() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut transaction = Transaction::default();
        let content = Content::File(file.path().into(), 1);
        transaction.store(Place::default(), NewContent::default(), content);
        let (send, mut messages) = mpsc::channel(100);
        assert_eq!(transaction.send(User::default(), &send).await.unwrap_err().code, Code::Io);
        drop(send);
        assert!(messages.recv().await.is_none());
    }
}
