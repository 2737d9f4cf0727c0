//! The `Transactions` service: atomic changes to many files.

use super::paths::place_from;
use super::{NOBODY, Services};
use crate::auth::Peer;
use crate::nameserver::op::{self, Expected};
use crate::paths::{self, ANY_FILE_MODE, Part};
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::{set_attr_from, time_from, time_to};
use dfs_proto::link::Link;
use dfs_proto::v1::change::What;
use dfs_proto::v1::transactions_server::Transactions;
use dfs_proto::v1::*;
use std::collections::VecDeque;
use tonic::{Request, Response, Status, Streaming};

fn condition_from(condition: Condition) -> Result<op::Condition> {
    use condition::Expected as Wire;
    let since = condition.since.map(|since| time_from(Some(since))).transpose()?;
    let invalid = |text| Err(FsError::new(Code::Invalid, text));
    let expected = match (condition.expected, since) {
        (Some(Wire::Exists(true)), _) => since.map_or(Expected::Present, Expected::PresentSince),
        (Some(Wire::Exists(false)), _) => since.map_or(Expected::Absent, Expected::AbsentSince),
        (Some(Wire::Version(version)), None) => Expected::Version(version),
        (Some(Wire::NotAfter(version)), None) => Expected::NotAfter(version),
        (Some(Wire::NotAfter(version)), Some(since)) => Expected::UnchangedSince(version, since),
        (Some(Wire::Version(_)), Some(_)) => {
            return invalid("`since` needs `exists` or `not_after`");
        }
        (None, _) => return invalid("a condition has no expected state"),
    };
    Ok(op::Condition { place: place_from(condition.place)?, expected })
}

fn change_from(change: Change) -> Result<op::Change> {
    let place = place_from(change.place)?;
    let moved = |to, noreplace| {
        Ok(op::Change::Move { from: place.clone(), to: place_from(Some(to))?, noreplace })
    };
    Ok(match change.what {
        Some(What::Store(new)) => op::Change::Store {
            place,
            mode: new.mode.unwrap_or(ANY_FILE_MODE),
            content: op::Content {
                size: new.size,
                extents: Vec::new(),
                set: new.set.map(|set| set_attr_from(Some(set))).transpose()?.unwrap_or_default(),
            },
        },
        Some(What::MakeDir(mode)) => op::Change::MakeDir { place, mode },
        Some(What::MakeLink(target)) => op::Change::MakeLink { place, target: target.into() },
        Some(What::Link(file)) => op::Change::Link { file: place_from(Some(file))?, place },
        Some(What::Move(to)) => return moved(to, false),
        Some(What::MoveToFree(to)) => return moved(to, true),
        Some(What::Remove(true)) => op::Change::Remove { place },
        Some(What::Set(set)) => op::Change::Set { place, set: set_attr_from(Some(set))? },
        Some(What::SetXattr(Xattr { name, value })) => {
            op::Change::SetXattr { place, name: name.into(), value: Some(value.into()) }
        }
        Some(What::RemoveXattr(name)) => {
            op::Change::SetXattr { place, name: name.into(), value: None }
        }
        Some(What::Remove(false)) | None => fail!(Invalid, "a change has no operation"),
    })
}

/// The request stream of a transaction.
struct Incoming {
    stream: Streaming<TransactReq>,
    link: Link,
    parts: VecDeque<Part>,
    end: bool,
    failed_part: Option<u32>,
}

impl Incoming {
    /// Reads the next message and returns its `user` field.
    async fn read(&mut self) -> Result<Option<User>> {
        let message = self.stream.message().await.map_err(|e| dfs_proto::status::to_error(&e))?;
        let cut = || FsError::new(Code::Invalid, "the stream ended early; nothing was changed");
        let message = message.ok_or_else(cut)?;
        if message.crc.is_some_and(|crc| crc32c::crc32c(&message.data) != crc) {
            fail!(BadChecksum, "the data was corrupted in transit");
        }
        for condition in message.conditions {
            self.parts.push_back(Part::Condition(condition_from(condition)?));
        }
        for change in message.changes {
            self.parts.push_back(Part::Change(change_from(change)?));
        }
        self.parts.push_back(Part::Data(message.data));
        self.end = message.end;
        Ok(message.user)
    }
}

impl paths::Parts for Incoming {
    fn link(&self) -> Link {
        self.link.clone()
    }

    async fn next(&mut self) -> Result<Option<Part>> {
        while self.parts.is_empty() && !self.end {
            self.read().await?;
        }
        Ok(self.parts.pop_front())
    }

    fn failed_at(&mut self, part: u32) {
        self.failed_part = Some(part);
    }
}

#[tonic::async_trait]
impl Transactions for Services {
    async fn transact(
        &self,
        req: Request<Streaming<TransactReq>>,
    ) -> Result<Response<TransactRep>, Status> {
        let link = Peer::of(req.extensions()).link.clone();
        let (stream, parts) = (req.into_inner(), VecDeque::new());
        let mut incoming = Incoming { stream, link, parts, end: false, failed_part: None };
        let done = Box::pin(async {
            let user = self.user(incoming.read().await?);
            let version = self.paths.transact(&user, &mut incoming).await?;
            let server = self.paths.server();
            let time = Some(time_to(server.coherence.recent.mark(server.clock.wall())));
            Ok(TransactRep { fail: None, version, time, failed_part: None })
        });
        let mut reply = self.answer("transactions.transact", NOBODY, done).await?;
        reply.get_mut().failed_part = incoming.failed_part;
        Ok(reply)
    }
}
