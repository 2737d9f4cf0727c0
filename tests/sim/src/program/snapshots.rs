//! Transactions, and the snapshots that must see all or nothing of them.

use super::content::{content, values};
use super::{FILES, Place, Program, name};
use crate::history::{LogicalTime, Register, Value};
use crate::network::{self, Channel, Endpoint};
use dfs_client::rpc::transaction::{Content, Transaction};
use dfs_client::vfs::OpenFlags;
use dfs_core::history::view::{Numbered, numbered};
use dfs_core::{Code, Ino};
use dfs_proto::call::Reply;
use dfs_proto::v1::history_client::HistoryClient;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::{
    self, ConfigureHistoryReq, FetchReq, NewContent, SnapshotReq, User, place::At,
};
use rand::RngExt;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

type Outcome<T> = Result<T, Code>;
/// The live inode numbers and the content of the files of a directory, by name.
type Files = BTreeMap<&'static str, (Ino, Vec<Value>)>;

/// A snapshot, and its files at the first reading.
pub struct SnapshotRecord {
    path: String,
    files: Files,
}

fn place(path: &str) -> Option<v1::Place> {
    Some(v1::Place { at: Some(v1::place::At::Path(path.into())) })
}

async fn within<T, E>(call: impl Future<Output = Result<T, E>>) -> Outcome<T> {
    timeout(REPLY, call).await.ok().and_then(Result::ok).ok_or(Code::Unavailable)
}

fn checked<T: Reply>(reply: T) -> Outcome<T> {
    reply.into_result().map_err(|error| error.code)
}

async fn fetch(channel: Channel, path: &str) -> Outcome<(Ino, Vec<Value>)> {
    let request = FetchReq { user: Some(User::default()), place: place(path), ..<_>::default() };
    let mut stream = within(PathsClient::new(channel).fetch(request)).await?.into_inner();
    let (mut ino, mut bytes) = (Ino(0), Vec::new());
    loop {
        let part = checked(within(stream.message()).await?.ok_or(Code::Unavailable)?)?;
        if let Some(attr) = part.node.and_then(|node| node.attr)
            && let Numbered::Old(_, live) = numbered(Ino(attr.ino))
        {
            ino = live;
        }
        bytes.extend_from_slice(&part.data);
        bytes.resize(bytes.len() + part.hole_bytes as usize, 0);
        if part.end {
            return Ok((ino, values(&bytes)));
        }
    }
}

async fn read(channel: Channel, dir: &str, names: &[&'static str]) -> Outcome<Files> {
    let mut files = Files::new();
    for name in names {
        match fetch(channel.clone(), &format!("{dir}/{name}")).await {
            Err(Code::NotFound) => {}
            file => drop(files.insert(name, file?)),
        }
    }
    Ok(files)
}

async fn enable(channel: Channel, is_automatic: bool) -> Outcome<()> {
    let (user, automatic) = (Some(User::default()), Some(is_automatic));
    let request = ConfigureHistoryReq { user, enable: true, automatic, ..<_>::default() };
    checked(within(HistoryClient::new(channel).configure(request)).await?.into_inner()).map(drop)
}

async fn take(channel: Channel, dir: &str, name: &str) -> Outcome<()> {
    let request = SnapshotReq { user: Some(User::default()), place: place(dir), name: name.into() };
    let reply = within(HistoryClient::new(channel).create_snapshot(request)).await?;
    checked(reply.into_inner()).map(drop)
}

/// A snapshot has every call that returned before it and no half of a transaction, and never changes.
impl Program {
    /// Takes a snapshot of the root or of this machine's home, and checks it and an earlier one.
    pub(super) async fn snapshot(&mut self) {
        let Some(home) = self.dir(&self.machine).await else { return };
        // Without automatic history, the rows of a snapshot are pruned within seconds.
        let (channel, is_automatic) = (self.channel(), self.random.random_bool(0.3));
        if enable(channel.clone(), is_automatic).await.is_err() {
            return;
        }
        let (name, own) = (format!("s{}", self.history.now()), self.machine.clone());
        let (dir, path) = match self.random.random_bool(0.5) {
            true => ("", format!(".snapshots/{name}/{own}")),
            false => (&*own, format!("{own}/.snapshots/{name}")),
        };
        let from = self.begin(format!("snapshot {name} of /{dir}"));
        let found = async {
            take(channel.clone(), dir, &name).await?;
            let pair = match dir {
                "" => Some(read(channel.clone(), &format!(".snapshots/{name}"), &PAIR).await?),
                _ => None,
            };
            Outcome::Ok((pair, read(channel, &path, &FILES).await?))
        };
        let found = found.await;
        let line = self.history.end(from, &found);
        let Ok((pair, files)) = found else { return };
        pair.iter().for_each(|pair| self.check_pair(pair, from, line));
        self.check_home(home, &files, from, line);
        self.snapshots.push(SnapshotRecord { path, files });
        self.read_again().await;
    }

    fn check_pair(&self, files: &Files, from: LogicalTime, line: usize) {
        let [left, right] =
            PAIR.map(|name| files.get(name).map_or(vec![Value::Nothing], |file| file.1.clone()));
        if left != right || left.len() != 1 {
            let text = format!("a snapshot has half of a transaction: {left:?}, {right:?}");
            self.history.wrong(text, "transact");
        }
        self.history.read(Register::Pair, from, left[0].clone(), line);
    }

    fn check_home(&self, dir: Ino, files: &Files, from: LogicalTime, line: usize) {
        for name in FILES {
            let at = Place { dir, home: &self.machine, name };
            self.record_lookup(at, from, files.get(name).map(|file| file.0), line);
        }
        for (ino, values) in files.values() {
            for value in values {
                self.history.read(Register::Content(*ino), from, value.clone(), line);
            }
        }
    }

    async fn read_again(&mut self) {
        let index = self.random.random_range(0..self.snapshots.len());
        let SnapshotRecord { path, files } = &self.snapshots[index];
        let from = self.begin(format!("read {path} again"));
        let again = read(self.channel(), path, &FILES).await;
        self.history.end(from, &again);
        if again.as_ref().is_ok_and(|again| again != files) {
            self.history.wrong(format!("{path} had {files:?}, and now has {again:?}"), path);
        }
    }
}

/// The caller of transactions in the history. Unlike a hard mount, it does not wait out an outage.
pub const PATH_API: &str = "path-api";
pub(super) const PAIR: [&str; 2] = ["left", "right"];
/// A transaction without a reply after this time may or may not be committed.
pub(super) const REPLY: Duration = Duration::from_secs(20);

/// Two files that transactions always replace together.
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
            let place = v1::Place { at: Some(At::Path(file.into())) };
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
