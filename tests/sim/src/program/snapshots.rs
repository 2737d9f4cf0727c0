//! A snapshot has every call that returned before it and no half of a transaction, and never changes.

use super::content::values;
use super::pair::{PAIR, REPLY};
use super::{FILES, Place, Program};
use crate::history::{LogicalTime, Register, Value};
use crate::network::Channel;
use dfs_core::history::view::{Numbered, numbered};
use dfs_core::{Code, Ino};
use dfs_proto::call::Reply;
use dfs_proto::v1::history_client::HistoryClient;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::{self, ConfigureHistoryReq, FetchReq, SnapshotReq, User};
use rand::RngExt;
use std::collections::BTreeMap;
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
