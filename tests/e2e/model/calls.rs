//! Random system calls, and their results in one directory.

use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::{sizes, sys, tree};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub const FILES: [&str; 7] = ["a", "b", "c", "d", "e", "dir/a", "dir/b"];
const DIR: &str = "dir";
/// Descriptors, and mappings, that a program can have at one time.
pub const SLOTS: usize = 6;
const CACHE: u64 = sizes::CACHE_MIB << 20;

type Name = &'static str;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Access {
    Read,
    ReadWrite,
    Write,
    Append,
}

/// A range of a file, and the byte with which its pattern starts.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    at: u64,
    len: usize,
    first: u8,
}

#[derive(Clone, Copy, Debug)]
pub enum Call {
    Open {
        slot: usize,
        name: Name,
        access: Access,
        truncates: bool,
    },
    Close(usize),
    Read(usize, Piece),
    Write(usize, Piece),
    Truncate(usize, u64),
    Fsync(usize),
    Fstat(usize),
    /// Maps the file of a descriptor into a slot for mappings.
    Map(usize, usize),
    Load(usize, Piece),
    Store(usize, Piece),
    Msync(usize),
    Unmap(usize),
    /// Creates or truncates, writes from the start, and closes.
    Save(Name, Piece),
    /// Opens or creates, writes and closes.
    Patch(Name, Piece),
    Peek(Name, Piece),
    Stat(Name),
    Unlink(Name),
    Rename(Name, Name),
    Link(Name, Name),
    Chmod(Name, u32),
    Mkdir,
    Rmdir,
    List,
}

impl Piece {
    /// The range that `Call::Save` writes.
    pub fn at_start(self) -> Piece {
        Piece { at: 0, ..self }
    }

    fn bytes(self) -> Vec<u8> {
        let pattern: Vec<u8> = (0..251).map(|n| self.first.wrapping_add(n) | 1).collect();
        tree::repeated(&pattern, self.len)
    }
}

/// An offset near a size at which the client behaves differently.
fn offset(random: &mut StdRng) -> u64 {
    let near = match random.random_range(0..100) {
        0..45 => 0,
        45..75 => 64 << 10,
        75..99 => 1 << 20,
        _ => CACHE,
    };
    (near + random.random_range(0..10_000u64)).saturating_sub(5_000)
}

fn piece(random: &mut StdRng) -> Piece {
    let longest = *[100, 9_000, 150_000].choose(random).expect("there are lengths");
    Piece { at: offset(random), len: random.random_range(1..longest), first: random.random() }
}

pub fn any_name(random: &mut StdRng) -> Name {
    FILES.choose(random).expect("there are names")
}

impl Call {
    /// A call that a delegated directory can answer before the server.
    pub fn of_names(random: &mut StdRng) -> Call {
        let (one, other) = (any_name(random), any_name(random));
        match random.random_range(0..16) {
            0..5 => Call::Save(one, Piece { len: random.random_range(0..5_000), ..piece(random) }),
            5..9 => Call::Unlink(one),
            9..12 => Call::Rename(one, other),
            12 => Call::Link(one, other),
            13 => Call::Chmod(one, 0o600 + random.random_range(0..0o100)),
            14 => Call::Mkdir,
            _ => Call::Rmdir,
        }
    }

    /// A call on `name` that leaves nothing open.
    pub fn of_path(name: Name, random: &mut StdRng) -> Call {
        match random.random_range(0..8) {
            0 => Call::Save(
                name,
                Piece { len: offset(random) as usize % (2 << 20), ..piece(random) },
            ),
            1..4 => Call::Patch(name, piece(random)),
            4..6 => Call::Peek(name, piece(random)),
            6 => Call::Stat(name),
            _ => Call::Unlink(name),
        }
    }

    /// Writes a file of about the size of the cache.
    pub fn large(random: &mut StdRng) -> Call {
        let len = CACHE - (2 << 20) + random.random_range(0..6u64 << 20);
        Call::Save(any_name(random), Piece { len: len as usize, ..piece(random) })
    }

    pub fn any(random: &mut StdRng) -> Call {
        let [slot, other] = [(); 2].map(|()| random.random_range(0..SLOTS));
        let name = any_name(random);
        // The first descriptor belongs to a reader that lives long.
        let (access, is_rare) = match slot {
            0 => (Access::Read, random.random_bool(0.9)),
            _ => {
                use Access::*;
                (*[Read, ReadWrite, ReadWrite, Write, Append].choose(random).expect("five"), false)
            }
        };
        let truncates =
            matches!(access, Access::ReadWrite | Access::Write) && random.random_bool(0.2);
        match random.random_range(0..100) {
            0..20 if is_rare => Call::Read(slot, piece(random)),
            0..12 => Call::Open { slot, name, access, truncates },
            12..20 => Call::Close(slot),
            20..30 => Call::Read(slot, piece(random)),
            30..42 => Call::Write(slot, piece(random)),
            42..45 => Call::Truncate(slot, offset(random)),
            45..47 => Call::Fsync(slot),
            47..50 => Call::Fstat(slot),
            50..55 => Call::Map(slot, other),
            55..61 => Call::Load(slot, piece(random)),
            61..68 => Call::Store(slot, piece(random)),
            68..70 => Call::Msync(slot),
            70..75 => Call::Unmap(slot),
            75..85 => Call::of_path(name, random),
            85 => Call::List,
            _ => Call::of_names(random),
        }
    }
}

struct Mapped {
    mapping: Mapping,
    len: usize,
    is_writable: bool,
    /// In the model only, for the size of the file. Access beyond it would raise SIGBUS.
    file: Option<File>,
}

/// A directory with the descriptors and mappings of one program.
pub struct Side {
    root: PathBuf,
    is_model: bool,
    files: [Option<(File, Access)>; SLOTS],
    mappings: [Option<Mapped>; SLOTS],
}

fn described(metadata: Metadata) -> Vec<u8> {
    format!("{} {:o} {}", metadata.len(), metadata.mode(), metadata.nlink()).into_bytes()
}

fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file)?)
}

fn read(file: &File, piece: Piece) -> io::Result<Vec<u8>> {
    let (mut bytes, mut done) = (vec![0; piece.len], 0);
    loop {
        match file.read_at(&mut bytes[done..], piece.at + done as u64)? {
            0 => return Ok(bytes[..done].to_vec()),
            count => done += count,
        }
    }
}

impl Side {
    pub fn new(root: &Path, is_model: bool) -> Side {
        let (files, mappings) = Default::default();
        Side { root: root.to_owned(), is_model, files, mappings }
    }

    /// Whether the inode can be written through a descriptor or mapping. For the model only.
    pub fn writes(&self, ino: u64) -> bool {
        let open = self.files.iter().flatten().filter(|(_, access)| *access != Access::Read);
        let mapped = self.mappings.iter().flatten().filter(|mapped| mapped.is_writable);
        let mut files = open.map(|(file, _)| file).chain(mapped.flat_map(|mapped| &mapped.file));
        files.any(|file| file.metadata().unwrap().ino() == ino)
    }

    /// Whether the call's descriptor or mapping exists.
    pub fn has_slot_of(&self, call: Call) -> bool {
        use Call::*;
        match call {
            Close(at) | Read(at, _) | Write(at, _) | Truncate(at, _) => self.files[at].is_some(),
            Fsync(at) | Fstat(at) | Map(at, _) => self.files[at].is_some(),
            Load(at, _) | Store(at, _) | Msync(at) | Unmap(at) => self.mappings[at].is_some(),
            _ => true,
        }
    }

    /// Limits an access of a mapping to the file; `None` if nothing is left. For the model only.
    pub fn within_mapping(&self, slot: usize, piece: Piece) -> Option<Piece> {
        let mapped = self.mappings[slot].as_ref()?;
        let end = mapped.file.as_ref()?.metadata().unwrap().len().min(mapped.len as u64);
        let at = piece.at.checked_rem(end)?;
        Some(Piece { at, len: piece.len.min((end - at) as usize), ..piece })
    }

    /// Unmaps everything, which hands the stores to the file system.
    pub fn unmap_all(&mut self) {
        self.mappings = Default::default();
    }

    /// Makes a call, and returns what it has read.
    pub fn call(&mut self, call: Call) -> io::Result<Vec<u8>> {
        let at = |name| self.root.join(name);
        match call {
            Call::Stat(name) => return at(name).metadata().map(described),
            Call::Peek(name, piece) => return read(&File::open(at(name))?, piece),
            Call::List => return Ok(sys::names(&self.root)?.join(" ").into_bytes()),
            Call::Save(name, piece) => {
                let mut file = File::create(at(name))?;
                file.write_all(&piece.bytes())?;
                close(file)?;
            }
            Call::Patch(name, piece) => {
                let file =
                    File::options().write(true).create(true).truncate(false).open(at(name))?;
                file.write_all_at(&piece.bytes(), piece.at)?;
                close(file)?;
            }
            Call::Unlink(name) => fs::remove_file(at(name))?,
            Call::Rename(from, to) => fs::rename(at(from), at(to))?,
            Call::Link(from, to) => fs::hard_link(at(from), at(to))?,
            Call::Chmod(name, mode) => {
                fs::set_permissions(at(name), PermissionsExt::from_mode(mode))?
            }
            Call::Mkdir => fs::create_dir(at(DIR))?,
            Call::Rmdir => fs::remove_dir(at(DIR))?,
            Call::Open { slot, name, access, truncates } => {
                let mut options = OpenOptions::new();
                options.read(matches!(access, Access::Read | Access::ReadWrite));
                options.write(access != Access::Read).create(access != Access::Read);
                let file =
                    options.append(access == Access::Append).truncate(truncates).open(at(name))?;
                self.files[slot].replace((file, access)).map_or(Ok(()), |old| close(old.0))?;
            }
            _ => return self.call_on_open(call),
        }
        Ok(Vec::new())
    }

    fn call_on_open(&mut self, call: Call) -> io::Result<Vec<u8>> {
        let empty = || io::Error::from(nix::errno::Errno::EBADF);
        let file = |slot: usize| self.files[slot].as_ref().map(|open| &open.0).ok_or_else(empty);
        match call {
            Call::Read(slot, piece) => return read(file(slot)?, piece),
            Call::Fstat(slot) => return file(slot)?.metadata().map(described),
            Call::Write(slot, piece) => file(slot)?.write_all_at(&piece.bytes(), piece.at)?,
            Call::Truncate(slot, len) => file(slot)?.set_len(len)?,
            Call::Fsync(slot) => file(slot)?.sync_all()?,
            Call::Close(slot) => close(self.files[slot].take().ok_or_else(empty)?.0)?,
            Call::Map(from, slot) => {
                let (file, access) = self.files[from].as_ref().ok_or_else(empty)?;
                let (len, is_writable) = (file.metadata()?.len() as usize, *access != Access::Read);
                let mapping = Mapping::new(file, len, Sharing::Shared, !is_writable)?;
                let file = self.is_model.then(|| file.try_clone()).transpose()?;
                self.mappings[slot] = Some(Mapped { mapping, len, is_writable, file });
            }
            Call::Unmap(slot) => self.mappings[slot] = None,
            Call::Msync(slot) => self.mappings[slot].as_ref().ok_or_else(empty)?.mapping.sync()?,
            Call::Load(slot, Piece { at, len, .. }) => {
                return Ok(self.mappings[slot]
                    .as_ref()
                    .ok_or_else(empty)?
                    .mapping
                    .get(at as usize, len));
            }
            Call::Store(slot, piece) => {
                let mapped = self.mappings[slot].as_mut().filter(|mapped| mapped.is_writable);
                mapped.ok_or_else(empty)?.mapping.put(piece.at as usize, &piece.bytes());
            }
            other => unreachable!("{other:?} needs no descriptor"),
        }
        Ok(Vec::new())
    }
}
