//! The registers of the consistency checker, and their values.

use dfs_core::Ino;

/// A piece of file system state that has a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Register {
    /// The inode that a name leads to.
    Name(String),
    /// The data of a file.
    Content(Ino),
    /// The permissions of a file.
    Mode(Ino),
    /// The data of a file that a call is truncating, while its inode is still unknown.
    SomeContent,
    /// The content of both files that transactions replace together.
    Pair,
}

/// A value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A missing name, an empty file, or the initial mode.
    Nothing,
    /// An inode.
    Inode(Ino),
    /// An unknown inode: one that a rename moves, or that a call without a result creates.
    Some,
    /// The content of the write with this number.
    Written(u64),
    /// Permission bits.
    Bits(u32),
    /// Zeros, which no program writes. Linux returns them past the new end of a file that another
    /// machine truncated during the read.
    Zeros,
    /// Bytes that no single write produced.
    Torn(Vec<u8>),
}

impl Value {
    /// Whether this written value can explain the value that was read.
    pub fn fits(&self, read: &Value) -> bool {
        self == read || *self == Value::Some && matches!(read, Value::Inode(_))
    }
}
