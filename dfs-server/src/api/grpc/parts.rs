//! Passes the data of `Transfers.SendPart` to its upload, in the order in which that asks for it.

use crate::paths::Piece;
use bytes::Bytes;
use dfs_core::limits::{CALLS_PER_CONNECTION, CHUNK};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::SendPartReq;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A part, and where to report that its upload has taken it.
type Part = (SendPartReq, oneshot::Sender<()>);

/// The running uploads by their secrets. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Inboxes(Arc<Mutex<HashMap<Bytes, mpsc::Sender<Part>>>>);

/// The parts of one upload. Dropping it fails those that wait.
pub(super) struct Inbox {
    all: Inboxes,
    pub(super) secret: Bytes,
    arriving: mpsc::Receiver<Part>,
    /// Parts that have overtaken an earlier one, by number.
    early: HashMap<u64, Part>,
}

impl Inboxes {
    /// Adds an upload.
    pub(super) fn open(&self) -> Result<Inbox> {
        let secret = Bytes::copy_from_slice(&crate::auth::random::<16>()?);
        let (sender, arriving) = mpsc::channel(1);
        self.0.lock().insert(secret.clone(), sender);
        Ok(Inbox { all: self.clone(), secret, arriving, early: HashMap::new() })
    }

    /// Waits until its upload has taken a part. Fails with `Stale` if that ends first.
    pub(super) async fn deliver(&self, part: SendPartReq) -> Result<()> {
        require!(part.data.len() <= CHUNK, Invalid, "a part exceeds {CHUNK} bytes");
        let ended = || FsError::new(Code::Stale, "the upload has ended");
        let inbox = self.0.lock().get(&part.upload).cloned().ok_or_else(ended)?;
        let (report, taken) = oneshot::channel();
        inbox.send((part, report)).await.map_err(|_| ended())?;
        taken.await.map_err(|_| ended())
    }
}

impl Inbox {
    /// Waits for the part with this number.
    pub(super) async fn take(&mut self, number: u64) -> Result<Piece> {
        loop {
            if let Some((part, report)) = self.early.remove(&number) {
                // Its sender may have disconnected.
                let _ = report.send(());
                return Ok(Piece::Data(part.data, Some(part.crc)));
            }
            let has_room = self.early.len() < CALLS_PER_CONNECTION as usize;
            let next = if has_room { self.arriving.recv().await } else { None };
            let missing = || FsError::new(Code::Invalid, format!("part {number} is missing"));
            let part = next.ok_or_else(missing)?;
            self.early.insert(part.0.number, part);
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.secret);
    }
}

#[tokio::test]
async fn parts_are_taken_in_order_and_fail_with_their_upload() {
    let all = Inboxes::default();
    let mut inbox = all.open().unwrap();
    let upload = inbox.secret.clone();
    let send = |upload: &Bytes, number: u64| {
        let data = vec![number as u8].into();
        all.deliver(SendPartReq { upload: upload.clone(), number, data, crc: 0 })
    };
    assert_eq!(send(&Bytes::from_static(&[0; 16]), 1).await.unwrap_err().code, Code::Stale);
    let take = async move { [inbox.take(1).await.unwrap(), inbox.take(2).await.unwrap()] };
    let (third, second, first, taken) =
        tokio::join!(biased; send(&upload, 3), send(&upload, 2), send(&upload, 1), take);
    assert_eq!(taken, [1, 2].map(|byte| Piece::Data(vec![byte].into(), Some(0))));
    assert_eq!((first, second, third.unwrap_err().code), (Ok(()), Ok(()), Code::Stale));
    assert!(all.0.lock().is_empty());
}
