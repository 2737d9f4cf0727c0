//! The protocol rules of dfs as pure state machines: sessions, grants, callback promises, locks,
//! caches and placement.
//!
//! Nothing here reads a clock, draws a random number, starts a thread or performs I/O. Time is an
//! argument and decisions are return values, which the calling server or client (the "shell")
//! executes. Labels such as `S4`, `K10` and `H5` are rows of the state tables in PROTOCOL 9.

pub mod access;
pub mod attr;
pub mod bucket;
pub mod cache;
pub mod callback;
pub mod change_queue;
pub mod checksum;
pub mod code;
pub mod collect;
mod compat;
pub mod copy;
pub mod data_dir;
pub(crate) mod deadlines;
pub mod dir_mode;
pub mod early_upload;
pub mod errno;
pub mod error;
pub mod event;
pub mod extent;
pub mod file_lock;
pub mod fsck;
pub mod glob;
pub mod grant;
pub mod hex;
pub mod history;
pub mod holder;
pub mod id;
pub mod identity;
pub mod inode_state;
pub mod limits;
pub mod lock;
#[doc(hidden)]
pub mod loss;
pub mod memory;
pub mod mountinfo;
pub mod name;
pub mod negotiate;
pub mod new_inode;
pub mod open_mode;
#[doc(hidden)]
pub mod outcome;
pub mod page;
pub mod persistent_lock;
pub mod planted;
pub mod prefetch;
pub mod quota;
pub mod range;
pub mod read_ahead;
pub mod refcount;
pub mod refusals;
pub mod restart;
#[doc(hidden)]
pub mod reused;
pub mod seq;
pub mod session;
pub mod size;
pub mod source;
pub mod sqlite;
pub mod stores;
pub mod sync;
pub mod text;
pub mod time;
pub mod token;
pub mod version;
pub mod window;
pub mod xattr;

pub use code::Code;
#[doc(hidden)]
pub use compat::*;
pub use error::{FsError, Result};
pub use id::{Fence, GrantId, Ino, OpId, RequestId, SessionId};
pub use seq::Seq;
pub use time::BootTime;
pub use version::VERSION;
