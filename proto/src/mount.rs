//! The control socket of a mount daemon (`dfs/v1/mount.proto`): its name and message framing.
//!
//! The socket is abstract (unix(7)), so a killed daemon leaves nothing behind. Its name contains
//! the mount's device number, which the mount table shows, so it can be found without touching the
//! mount. The PID in the name distinguishes a daemon that is still saving its last changes from the
//! next mount with the same device number.

use dfs_core::{Code, FsError, Result};
use prost::Message;
use std::collections::BTreeSet;

/// The prefix of all socket names.
const PREFIX: &str = "dfs-fuse/";
/// The table of sockets (proc(5)).
pub const SOCKETS: &str = "/proc/net/unix";
/// `__SO_ACCEPTCON` in the fourth column marks a listening socket.
const LISTENS: &str = "00010000";
/// The longest reply in bytes; it may list a million files.
pub const REPLY_MAX: u64 = 256 * 1024 * 1024;

/// The socket of a daemon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    /// Device number of the mount, `major:minor`.
    pub device: String,
    /// The daemon's process ID.
    pub pid: u32,
}

impl Socket {
    /// Its name without the leading zero byte.
    pub fn name(&self) -> String {
        format!("{PREFIX}{}/{}", self.device, self.pid)
    }

    fn parse(name: &str) -> Option<Socket> {
        let (device, pid) = name.strip_prefix(PREFIX)?.split_once('/')?;
        Some(Socket { device: device.to_owned(), pid: pid.parse().ok()? })
    }
}

/// The listening daemons, from the contents of [`SOCKETS`].
pub fn listening(table: &str) -> BTreeSet<Socket> {
    let socket = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let listens = fields.nth(3)? == LISTENS;
        let name = fields.nth(3)?.strip_prefix('@')?;
        Socket::parse(name).filter(|_| listens)
    };
    table.lines().filter_map(socket).collect()
}

/// Encodes a message with its length prefix.
pub fn to_bytes(message: &impl Message) -> Vec<u8> {
    message.encode_length_delimited_to_vec()
}

/// Decodes a length-prefixed message. Fails with `Invalid` if it is truncated.
pub fn from_bytes<M: Message + Default>(bytes: &[u8]) -> Result<M> {
    M::decode_length_delimited(bytes)
        .map_err(|error| FsError::new(Code::Invalid, format!("invalid mount message: {error}")))
}

// Names of earlier releases.
#[deprecated]
#[doc(hidden)]
pub use self::REPLY_MAX as ANSWER_MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{WaitingCall, WaitingRep};

    #[test]
    fn listening_sockets_are_found_by_name() {
        let socket = Socket { device: "0:41".to_owned(), pid: 77 };
        let table = format!(
            "Num       RefCount Protocol Flags    Type St Inode Path\n\
             0000000000000000: 00000002 00000000 00010000 0001 01 9 @{0}\n\
             0000000000000000: 00000003 00000000 00000000 0001 03 10 @{0}\n\
             0000000000000000: 00000003 00000000 00000000 0001 03 11 @dfs-fuse/0:42/78\n\
             0000000000000000: 00000002 00000000 00010000 0001 01 12 /run/dfs-fuse/0:1/2\n\
             0000000000000000: 00000002 00000000 00010000 0001 01 13 @dfs-fuse/0:1\n\
             0000000000000000: 00000002 00000000 00010000 0001 01 14\n",
            socket.name()
        );
        assert_eq!(listening(&table).into_iter().collect::<Vec<_>>(), [socket]);
    }

    #[test]
    fn truncated_message_is_refused() {
        let call = WaitingCall { tid: 7, op: "open".to_owned(), ..WaitingCall::default() };
        let message = WaitingRep { calls: vec![call], ..WaitingRep::default() };
        let bytes = to_bytes(&message);
        assert_eq!(from_bytes::<WaitingRep>(&bytes).unwrap(), message);
        for len in 0..bytes.len() {
            assert!(from_bytes::<WaitingRep>(&bytes[..len]).is_err(), "{len} bytes");
        }
    }
}
