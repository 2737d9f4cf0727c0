//! Two files that transactions always replace together.

use super::content::{content, values};
use super::{Program, name};
use crate::history::{Register, Value};
use crate::network::{self, Channel, Endpoint};
use dfs_client::rpc::transaction::{Content, Transaction};
use dfs_client::vfs::OpenFlags;
use dfs_core::Code;
use dfs_proto::v1::{NewContent, Place, User, place::At};
use std::time::Duration;
use tokio::time::timeout;

/// The caller of transactions in the history. Unlike a hard mount, it does not wait out an outage.
pub const PATH_API: &str = "path-api";
pub(super) const PAIR: [&str; 2] = ["left", "right"];
/// A transaction without a reply after this time may or may not be committed.
pub(super) const REPLY: Duration = Duration::from_secs(20);

impl Program {
    /// A connection to the server that bypasses the mount.
    pub(super) fn channel(&self) -> Channel {
        let dialer = self.server.clone();
        network::channel(Endpoint::from_static("http://dfs"), move || (dialer.0)())
    }

    /// Replaces both files through the path API.
    pub(super) async fn transact(&self) {
        let tag = self.history.now();
        let from = self.history.begin(PATH_API, format!("transact {tag}"));
        let writing = self.history.write(PATH_API, Register::Pair, Value::Written(tag));
        let mut transaction = Transaction::default();
        for file in PAIR {
            let place = Place { at: Some(At::Path(file.into())) };
            let bytes = Content::Bytes(content(tag, self.size).into());
            transaction.store(place, NewContent::default(), bytes);
        }
        let committing = transaction.commit(self.channel(), User::default());
        let committed = match timeout(REPLY, committing).await {
            Ok(reply) => reply.map_err(|error| error.code),
            Err(_) => Err(Code::Unavailable),
        };
        let line = self.history.end(from, committed);
        match committed {
            Ok(_) => writing.done(Value::Written(tag), line),
            Err(_) => writing.doubtful(line),
        }
    }

    /// Reads one file, the other, and the first again. If the first is unchanged, the other must
    /// match it.
    pub(super) async fn read_pair(&self) {
        let [left, right] = PAIR;
        let mut seen = Vec::new();
        for file in [left, right, left] {
            match self.read_half(file).await.as_deref() {
                Some([value]) => seen.push(value.clone()),
                // An open file follows a new version, so one read can span two transactions.
                _ => return,
            }
        }
        if seen[0] == seen[2] && seen[0] != seen[1] {
            let text = format!("{} saw half of a transaction: {seen:?}", self.machine);
            self.history.wrong(text, "transact");
        }
    }

    async fn read_half(&self, file: &str) -> Option<Vec<Value>> {
        let from = self.begin(format!("read {file} of a transaction"));
        let flags = OpenFlags { read: true, ..OpenFlags::default() };
        let read = match self.kernel.open(self.root, &name(file), flags).await {
            Ok(open) => {
                let read = self.kernel.read(&open).await;
                let _ = self.kernel.close(open).await;
                read.map(|bytes| values(&bytes))
            }
            Err(Code::NotFound) => Ok(vec![Value::Nothing]),
            Err(code) => Err(code),
        };
        let line = self.history.end(from, &read);
        for value in read.iter().flatten() {
            self.history.read(Register::Pair, from, value.clone(), line);
        }
        read.ok()
    }
}
