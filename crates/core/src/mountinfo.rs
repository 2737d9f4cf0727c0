//! The table of mounts of a process (proc(5), `/proc/PID/mountinfo`).
//!
//! This parser works on bytes, because any user can add a mount point that is not UTF-8. The
//! `procfs` crate requires UTF-8 and leaves octal escapes in the paths of this table.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// File-system type of our mounts.
pub const FSTYPE: &str = "fuse.dfs";

/// One mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    /// The mount's number.
    pub id: u32,
    /// The number of the mount that contains the mount point.
    pub parent: u32,
    /// Device number as `major:minor`.
    pub device: String,
    /// The directory of the file system that is mounted: `/` unless it is a part (`mount --bind`).
    pub root: PathBuf,
    /// The mount point.
    pub mountpoint: PathBuf,
    /// Options of this mount, such as `rw,nosuid`.
    pub options: String,
    /// File-system type.
    pub fstype: String,
    /// Source.
    pub source: OsString,
    /// Options of the super block, as the kernel writes them.
    pub super_options: String,
}

/// Parses a mount table, skipping malformed lines. Later mounts cover earlier ones on the same
/// path.
pub fn parse(table: &[u8]) -> impl DoubleEndedIterator<Item = Mounted> {
    table.split(|b| *b == b'\n').filter_map(parse_line)
}

/// `36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext3 /dev/root rw,errors=continue`
fn parse_line(line: &[u8]) -> Option<Mounted> {
    let fields: Vec<&[u8]> = line.split(|b| *b == b' ').collect();
    let dash = fields.iter().position(|field| *field == b"-")?;
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    Some(Mounted {
        id: text(fields.first()?).parse().ok()?,
        parent: text(fields.get(1)?).parse().ok()?,
        device: text(fields.get(2)?),
        root: PathBuf::from(unescape(fields.get(3)?)),
        mountpoint: PathBuf::from(unescape(fields.get(4)?)),
        options: text(fields.get(5)?),
        fstype: text(fields.get(dash + 1)?),
        source: unescape(fields.get(dash + 2)?),
        super_options: text(fields.get(dash + 3)?),
    })
}

/// The kernel writes space, tab, newline and backslash as `\` and three octal digits.
pub fn unescape(field: &[u8]) -> OsString {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, tail)) = rest.split_first() {
        let digits = tail.get(..3).filter(|d| d.iter().all(|b| (b'0'..=b'7').contains(b)));
        match digits {
            Some(d) if first == b'\\' => {
                let value = d.iter().fold(0u32, |n, b| n * 8 + u32::from(b - b'0'));
                out.push(value as u8);
                rest = &tail[3..];
            }
            _ => {
                out.push(first);
                rest = tail;
            }
        }
    }
    OsString::from_vec(out)
}

#[test]
fn paths_may_contain_any_byte() {
    let table = b"40 22 0:40 /a\\134040 /mnt/\xff\\040-\\012 ro shared:7 - fuse.dfs  rw\n";
    let expected = Mounted {
        id: 40,
        parent: 22,
        device: "0:40".into(),
        root: "/a\\040".into(),
        mountpoint: OsString::from_vec(b"/mnt/\xff -\n".to_vec()).into(),
        options: "ro".into(),
        fstype: FSTYPE.into(),
        source: OsString::new(),
        super_options: "rw".into(),
    };
    assert_eq!(parse(table).collect::<Vec<_>>(), [expected]);
}
