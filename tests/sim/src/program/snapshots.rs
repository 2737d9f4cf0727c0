//! A snapshot has every call that returned before it and no half of a transaction, and never changes.

use super::content::values;
use super::pair::{PAIR, REPLY};
use super::{FILES, Place, Program};
use crate::history::{Moment, Register, Value};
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
pub struct Taken {
    path: String,
    names: &'static [&'static str],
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

impl Program {
    /// Takes a snapshot of the root or of this machine's home, and checks it and an earlier one.
    pub(super) async fn snapshot(&mut self) {
        let Some(home) = self.dir(&self.machine).await else { return };
        let is_root = self.random.random_bool(0.3);
        let (dir, names): (_, &[_]) =
            if is_root { (String::new(), &PAIR) } else { (self.machine.clone(), &FILES) };
        let name = format!("s{}", self.history.now());
        // Without automatic history, the rows of a snapshot are pruned within seconds.
        let is_automatic = self.random.random_bool(0.3);
        let from = self.begin(format!("snapshot {name} of /{dir}"));
        let path = format!("{dir}/.snapshots/{name}");
        let files = match self.take(&dir, name, is_automatic).await {
            Ok(()) => read(self.channel(), &path, names).await,
            Err(code) => Err(code),
        };
        let line = self.history.end(from, &files);
        let Ok(files) = files else { return };
        match is_root {
            true => self.check_pair(&files, from, line),
            false => self.check_home(home, &files, from, line),
        }
        self.snapshots.push(Taken { path, names, files });
        self.read_again().await;
    }

    async fn take(&self, dir: &str, name: String, is_automatic: bool) -> Outcome<()> {
        let (mut client, user) = (HistoryClient::new(self.channel()), Some(User::default()));
        let (enable, automatic) = (true, Some(is_automatic));
        let request =
            ConfigureHistoryReq { user: user.clone(), enable, automatic, ..<_>::default() };
        checked(within(client.configure(request)).await?.into_inner())?;
        let request = SnapshotReq { user, place: place(dir), name };
        checked(within(client.create_snapshot(request)).await?.into_inner()).map(drop)
    }

    fn check_pair(&self, files: &Files, from: Moment, line: usize) {
        let [left, right] =
            PAIR.map(|name| files.get(name).map_or(vec![Value::Nothing], |file| file.1.clone()));
        if left != right || left.len() != 1 {
            let text = format!("a snapshot has half of a transaction: {left:?}, {right:?}");
            self.history.wrong(text, "transact");
        }
        self.history.read(Register::Pair, from, left[0].clone(), line);
    }

    fn check_home(&self, dir: Ino, files: &Files, from: Moment, line: usize) {
        for name in FILES {
            let at = Place { dir, home: &self.machine, name };
            self.saw(at, from, files.get(name).map(|file| file.0), line);
        }
        for (ino, values) in files.values() {
            for value in values {
                self.history.read(Register::Content(*ino), from, value.clone(), line);
            }
        }
    }

    async fn read_again(&mut self) {
        let index = self.random.random_range(0..self.snapshots.len());
        let Taken { path, names, files } = &self.snapshots[index];
        let from = self.begin(format!("read {path} again"));
        let again = read(self.channel(), path, names).await;
        self.history.end(from, &again);
        if again.as_ref().is_ok_and(|again| again != files) {
            self.history.wrong(format!("{path} had {files:?}, and now has {again:?}"), path);
        }
    }
}
