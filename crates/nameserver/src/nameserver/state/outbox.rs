//! Outgoing messages: one bounded queue for each session with a control stream.
//!
//! Losing a message is harmless: unacknowledged invalidations and pending recalls are resent after
//! the next `Attach`. A full queue therefore closes the stream, and the client reconnects.

use bytes::Bytes;
use dfs_core::callback::{Item, Push};
use dfs_core::grant::Grant;
use dfs_core::limits::MESSAGE_MAX;
use dfs_core::lock::Right;
use dfs_core::range::Range;
use dfs_core::{Fence, GrantId, Ino, Seq, SessionId, negotiate};
use dfs_proto::convert::range_to;
use dfs_proto::v1::{self, from_server, inval_item};
use prost::Message as _;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Messages that may wait for one stream.
pub const QUEUE: usize = 4096;

/// What a stream carries.
pub type Message = v1::FromServer;

/// The queues.
#[derive(Default)]
pub struct Outboxes {
    open: HashMap<SessionId, Outbox>,
    streams: u64,
    /// Sessions that were asked to reconnect.
    probes: HashMap<SessionId, watch::Sender<()>>,
    /// The addresses that each new stream announces.
    pub(crate) name_servers: Vec<String>,
}

struct Outbox {
    /// Number of the stream, so that the end of an old one does not close its successor.
    stream: u64,
    /// The optional protocol features that the client supports.
    features: Vec<&'static str>,
    queue: mpsc::Sender<Message>,
}

impl Outboxes {
    /// Registers a new stream for a session, replacing any older one. Returns its number and queue.
    pub fn open(
        &mut self,
        sid: SessionId,
        features: Vec<&'static str>,
    ) -> (u64, mpsc::Receiver<Message>) {
        let (queue, rx) = mpsc::channel(QUEUE);
        if let Some(probe) = self.probes.remove(&sid) {
            probe.send_replace(());
        }
        self.streams += 1;
        self.open.insert(sid, Outbox { stream: self.streams, features, queue });
        (self.streams, rx)
    }

    /// Asks a session's client to reconnect by announcing a shutdown, which every release handles.
    /// The receiver sees a change once it has reconnected. `None` if the session has no stream.
    pub fn probe(&mut self, sid: SessionId) -> Option<watch::Receiver<()>> {
        if self.open.contains_key(&sid) && !self.probes.contains_key(&sid) {
            self.send(sid, from_server::Kind::Shutdown(v1::Shutdown {}));
            self.probes.insert(sid, watch::Sender::new(()));
        }
        self.probes.get(&sid).map(watch::Sender::subscribe)
    }

    /// Whether a session has a stream, to a client with this feature.
    pub fn supports(&self, sid: SessionId, feature: &str) -> bool {
        self.open.get(&sid).is_some_and(|outbox| outbox.features.contains(&feature))
    }

    /// Stops using a feature with a session, until it attaches again.
    pub(crate) fn withdraw(&mut self, sid: SessionId, feature: &str) {
        if let Some(outbox) = self.open.get_mut(&sid) {
            outbox.features.retain(|known| *known != feature);
        }
    }

    /// Removes this stream, unless it was already replaced.
    pub fn close_stream(&mut self, sid: SessionId, stream: u64) {
        if self.open.get(&sid).is_some_and(|outbox| outbox.stream == stream) {
            self.open.remove(&sid);
        }
    }

    /// Removes the session's stream.
    pub fn close(&mut self, sid: SessionId) {
        self.probes.remove(&sid);
        self.open.remove(&sid);
    }

    /// Ends every stream with a shutdown message.
    pub fn shutdown(&mut self) {
        let kind = from_server::Kind::Shutdown(v1::Shutdown {});
        for (_, outbox) in self.open.drain() {
            // If the queue is full the stream just ends, which clients also handle.
            let _ = outbox.queue.try_send(Message { kind: Some(kind.clone()), push: 0 });
        }
    }

    /// Sends a message that needs no acknowledgement, if there is a stream.
    pub fn send(&mut self, sid: SessionId, kind: from_server::Kind) {
        self.send_message(sid, Message { kind: Some(kind), push: 0 });
    }

    fn send_message(&mut self, sid: SessionId, message: Message) {
        let Some(outbox) = self.open.get(&sid) else { return };
        if outbox.queue.try_send(message).is_err() {
            tracing::warn!(session = %sid, "control stream queue is full; closing it");
            self.open.remove(&sid);
        }
    }

    /// Sends an invalidation. One that is too large or that the client does not support becomes a
    /// `DropAll`. `as_of` is the last sequence number allocated.
    pub fn push(&mut self, sid: SessionId, push: Push, as_of: Seq) {
        let Some(outbox) = self.open.get(&sid) else { return };
        let number = push.number();
        let kind = match push {
            Push::Inval { seq, items, .. } => {
                let inval = v1::Inval { seq: seq.0, items: items.iter().map(item_to).collect() };
                match inval.encoded_len() <= MESSAGE_MAX / 2 {
                    true => from_server::Kind::Inval(inval),
                    false => from_server::Kind::DropAll(v1::DropAll { seq: seq.0 }),
                }
            }
            Push::DropAll { seq, .. } => from_server::Kind::DropAll(v1::DropAll { seq: seq.0 }),
            Push::Trim { count, .. } if outbox.features.contains(&negotiate::TRIM) => {
                from_server::Kind::Trim(v1::Trim { count: count as u32 })
            }
            Push::Trim { .. } => from_server::Kind::DropAll(v1::DropAll { seq: as_of.0 }),
        };
        self.send_message(sid, Message { kind: Some(kind), push: number });
    }

    /// Recalls a grant.
    pub fn recall(&mut self, sid: SessionId, ino: Ino, id: GrantId, fence: Fence, hold: Duration) {
        let hold_ms = hold.as_millis().min(u128::from(u32::MAX)) as u32;
        let recall =
            v1::Recall { grant: id.0, fence: fence.0, ino: ino.0, hold_ms, ..Default::default() };
        self.send(sid, from_server::Kind::Recall(recall));
    }

    /// Recalls a part of a token.
    pub fn recall_part(&mut self, token: &Grant, range: Range) {
        let (grant, fence, part) = (token.id.0, token.fence.0, Some(range_to(range)));
        let recall = v1::Recall { grant, fence, ino: token.ino.0, part, ..Default::default() };
        self.send(token.session, from_server::Kind::Recall(recall));
    }

    /// Recalls a lock right.
    pub(crate) fn recall_lock_right(&mut self, right: &Right) {
        let recall = v1::Recall { ino: right.ino.0, lock_right: right.id, ..Default::default() };
        self.send(right.session, from_server::Kind::Recall(recall));
    }

    /// Notifies all connected clients that the limits of a quota have changed.
    pub(crate) fn quotas_changed(&mut self) {
        for sid in Vec::from_iter(self.open.keys().copied()) {
            self.send(sid, from_server::Kind::QuotasChanged(v1::QuotasChanged {}));
        }
    }

    /// Notifies the client that a grant was revoked.
    pub fn revoked(&mut self, sid: SessionId, ino: Ino, id: GrantId, fence: Fence) {
        let revoked = v1::Revoked { grant: id.0, fence: fence.0, ino: ino.0 };
        self.send(sid, from_server::Kind::Revoked(revoked));
    }
}

fn item_to(item: &Item) -> v1::InvalItem {
    let what = match item {
        Item::Attr { ino } => inval_item::What::Attr(ino.0),
        Item::DirNames { dir, names } => inval_item::What::DirNames(v1::DirNames {
            ino: dir.0,
            names: names.iter().map(|n| Bytes::copy_from_slice(n.as_bytes())).collect(),
        }),
        Item::DirAll { dir } => inval_item::What::DirAll(dir.0),
        Item::Data { ino, old_ver, unchanged_below } => inval_item::What::Data(v1::Data {
            ino: ino.0,
            old_ver: *old_ver,
            unchanged_below: *unchanged_below,
        }),
        Item::Nlink0 { ino } => inval_item::What::Nlink0(ino.0),
        Item::Undelegate { dir } => inval_item::What::Undelegate(dir.0),
    };
    v1::InvalItem { what: Some(what) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_push_becomes_drop_all() {
        let (mut out, sid) = (Outboxes::default(), SessionId(1));
        let trim = || Push::Trim { number: 7, count: 3 };
        for (features, kind) in [
            (vec![negotiate::TRIM], from_server::Kind::Trim(v1::Trim { count: 3 })),
            (vec![], from_server::Kind::DropAll(v1::DropAll { seq: 9 })),
        ] {
            let (_, mut queue) = out.open(sid, features);
            out.push(sid, trim(), Seq(9));
            assert_eq!(queue.try_recv().unwrap(), Message { kind: Some(kind), push: 7 });
        }
    }
}
