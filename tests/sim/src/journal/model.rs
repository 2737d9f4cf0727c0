//! The calls of a journal simulation, and the tree that they must produce.

use crate::kernel::{DIR_MODE, MODE};
use crate::scenario::LARGE;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};

pub const DIR: &str = "dir";
pub const SYMLINK: &str = "symlink";
const FILES: [&str; 6] = ["a", "b", "c", "d", "dir/a", "dir/b"];

/// A path below the directory of a round.
pub type Path = &'static str;

/// The data of one write: its number, repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Data {
    pub tag: u64,
    pub len: usize,
}

impl Data {
    const DIGITS: usize = 16;
    pub const EMPTY: Data = Data { tag: 0, len: 0 };

    pub fn bytes(self) -> Vec<u8> {
        format!("{:01$}", self.tag, Data::DIGITS).repeat(self.len / Data::DIGITS).into_bytes()
    }

    /// The write that has these bytes; `None` if they are a mixture.
    pub fn parse(bytes: &[u8]) -> Option<Data> {
        let Some(head) = bytes.get(..Data::DIGITS) else {
            return bytes.is_empty().then_some(Data::EMPTY);
        };
        let data = Data { tag: std::str::from_utf8(head).ok()?.parse().ok()?, len: bytes.len() };
        (data.bytes() == bytes).then_some(data)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Call {
    /// Creates or truncates, writes and closes.
    Write(Path, Data),
    Unlink(Path),
    Rename(Path, Path),
    Link(Path, Path),
    Chmod(Path, u32),
    Symlink,
    Mkdir,
    Rmdir,
}

impl Call {
    /// The name whose data the call removes or replaces.
    pub fn target(self) -> Option<Path> {
        match self {
            Call::Write(path, _) | Call::Unlink(path) | Call::Rename(_, path) => Some(path),
            _ => None,
        }
    }
}

/// What a name leads to. Only files have data and a link count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    pub mode: u32,
    pub links: u32,
    pub data: Data,
}

/// All names.
pub type Tree = BTreeMap<String, Node>;

/// The data in a tree.
pub fn data_of(tree: &Tree) -> BTreeSet<Data> {
    tree.values().map(|node| node.data).filter(|data| *data != Data::EMPTY).collect()
}

/// A file system in memory.
#[derive(Clone, Debug, Default)]
pub struct Model {
    names: BTreeMap<Path, usize>,
    inodes: Vec<(u32, Data)>,
}

impl Model {
    /// The result of calls that all succeed.
    pub fn after(calls: &[Call]) -> Model {
        let mut model = Model::default();
        calls.iter().for_each(|call| model.apply(*call));
        model
    }

    pub fn apply(&mut self, call: Call) {
        match call {
            Call::Write(path, data) => match self.names.get(path) {
                Some(inode) => self.inodes[*inode].1 = data,
                None => self.create(path, MODE, data),
            },
            Call::Unlink(path) => _ = self.names.remove(path),
            Call::Rename(from, to) => {
                self.apply(Call::Link(from, to));
                self.names.remove(from);
            }
            Call::Link(from, to) => _ = self.names.insert(to, self.names[from]),
            Call::Chmod(path, mode) => self.inodes[self.names[path]].0 = mode,
            Call::Symlink => self.create(SYMLINK, 0o777, Data::EMPTY),
            Call::Mkdir => self.create(DIR, DIR_MODE, Data::EMPTY),
            Call::Rmdir => _ = self.names.remove(DIR),
        }
    }

    fn create(&mut self, path: Path, mode: u32, data: Data) {
        self.names.insert(path, self.inodes.len());
        self.inodes.push((mode, data));
    }

    pub fn tree(&self) -> Tree {
        let node = |(path, inode): (&Path, &usize)| {
            let links = self.names.values().filter(|other| *other == inode).count() as u32;
            let (mode, data) = self.inodes[*inode];
            (path.to_string(), Node { mode, links: if is_file(path) { links } else { 0 }, data })
        };
        self.names.iter().map(node).collect()
    }

    /// Whether the call succeeds and has an effect.
    fn allows(&self, call: Call) -> bool {
        let has = |path: Path| self.names.contains_key(path);
        let has_parent = |path: Path| !path.contains('/') || has(DIR);
        match call {
            Call::Write(path, _) => has_parent(path),
            Call::Unlink(path) | Call::Chmod(path, _) => has(path),
            Call::Rename(from, to) => {
                has(from) && has_parent(to) && self.names.get(from) != self.names.get(to)
            }
            Call::Link(from, to) => has(from) && !has(to) && from.contains('/') == to.contains('/'),
            Call::Symlink => !has(SYMLINK),
            Call::Mkdir => !has(DIR),
            Call::Rmdir => has(DIR) && !self.names.keys().any(|path| path.contains('/')),
        }
    }

    /// Whether a delegated directory lets the call return before the reply.
    fn is_early(&self, call: Call) -> bool {
        match call {
            Call::Write(path, data) => !self.names.contains_key(path) && data.len < LARGE,
            Call::Rename(from, to) => self.allows(Call::Link(from, to)),
            _ => true,
        }
    }
}

pub fn is_file(path: &str) -> bool {
    path != DIR && path != SYMLINK
}

/// The calls that precede each program. They obtain a delegation and open the direct connection.
pub fn prologue() -> Vec<Call> {
    let write = |(tag, path)| Call::Write(path, Data { tag, len: 16 });
    [(1, "a"), (2, "b")].map(write).to_vec()
}

/// The prologue and `count` random calls. Most of them return early.
pub fn program(random: &mut StdRng, count: usize) -> Vec<Call> {
    let mut calls = prologue();
    let (mut model, len) = (Model::after(&calls), calls.len() + count);
    while calls.len() < len {
        let [one, other] = [(); 2].map(|()| *FILES.choose(random).expect("there are names"));
        let len = *[16, 16, 4_800, LARGE].choose(random).expect("there are sizes");
        let mode = 0o700 + calls.len() as u32;
        let call = match random.random_range(0..20) {
            0..6 => Call::Write(one, Data { tag: calls.len() as u64 + 1, len }),
            6..10 => Call::Unlink(one),
            10..13 => Call::Rename(one, other),
            13 => Call::Link(one, other),
            14 => Call::Chmod(one, mode),
            15 => *[Call::Chmod(DIR, mode), Call::Rmdir].choose(random).expect("there are two"),
            16 => *[Call::Symlink, Call::Unlink(SYMLINK)].choose(random).expect("there are two"),
            _ => Call::Mkdir,
        };
        if model.allows(call) && (model.is_early(call) || random.random_bool(0.2)) {
            model.apply(call);
            calls.push(call);
        }
    }
    calls
}
