//! Names and contents, and what they can be.

use dfs_core::Ino;

/// What has a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Register {
    /// The inode that a name leads to.
    Name(String),
    /// What is in a file.
    Content(Ino),
    /// Who may do what with a file.
    Mode(Ino),
    /// What is in the file that a call empties which has not said yet which one that is.
    SomeContent,
    /// The content of both files that transactions replace together.
    Pair,
}

/// A value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// No such name; an empty file; the mode that it was made with.
    Nothing,
    /// An inode.
    Inode(Ino),
    /// Some inode: which one a rename moves, or a call makes that never ends, is known to nobody.
    Some,
    /// The content of the write with this number.
    Written(u64),
    /// Permission bits.
    Bits(u32),
    /// Zeros, which nobody writes: Linux shows them behind the new end of a file that another machine has
    /// shortened while a read of it was under way.
    Zeros,
    /// Bytes that nobody has written together.
    Torn(Vec<u8>),
}

impl Value {
    /// Whether what was read may be this.
    pub fn fits(&self, read: &Value) -> bool {
        self == read || *self == Value::Some && matches!(read, Value::Inode(_))
    }
}
