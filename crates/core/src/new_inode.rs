//! Initial attributes of a new inode, and the update to its directory. Shared by the server and by
//! clients that create files locally under a delegation (`docs/internals/design/delegated-directories.md`).

use crate::Ino;
use crate::access::{ACL_ACCESS, ACL_DEFAULT, Acl, Credentials};
use crate::attr::{Attr, Kind, MODE_MASK, NewMode, S_ISGID, S_IXGRP};
use crate::time::Timestamp;

/// Attributes of an inode without an owner yet, with the initial link count of its type.
pub fn blank(ino: Ino, kind: Kind, now: Timestamp) -> Attr {
    Attr {
        ino,
        kind,
        mode: 0,
        uid: 0,
        gid: 0,
        nlink: if kind == Kind::Directory { 2 } else { 1 },
        rdev: 0,
        size: 0,
        blocks: 0,
        atime: now,
        mtime: now,
        ctime: now,
        btime: now,
        attr_ver: 1,
        content_ver: 0,
        has_xattrs: false,
        link_target: Vec::new(),
        dir_ver: 0,
        parent: Ino(0),
    }
}

/// A new inode in a directory. Mode and group follow Linux `inode_init_owner` and
/// `mode_strip_sgid`: a set-group-id directory passes on its group, and to subdirectories also the
/// bit. Neither the umask nor a default ACL is applied yet.
pub fn child(
    ino: Ino,
    kind: Kind,
    mode: u32,
    dir: &Attr,
    who: &Credentials,
    now: Timestamp,
) -> Attr {
    let mut attr = blank(ino, kind, now);
    attr.uid = who.uid;
    attr.mode = mode & MODE_MASK;
    attr.gid = who.gid;
    if kind == Kind::Directory {
        attr.parent = dir.ino;
    }
    if dir.mode & S_ISGID == 0 {
        return attr;
    }
    attr.gid = dir.gid;
    if kind == Kind::Directory {
        attr.mode |= S_ISGID;
    } else if mode & S_IXGRP != 0 && !who.keeps_set_gid(dir) {
        // Otherwise anyone could create programs that run as the directory's group.
        attr.mode &= !S_ISGID;
    }
    attr
}

/// Like [`child`], for a directory without a default ACL, where the umask applies.
pub fn plain_child(
    ino: Ino,
    kind: Kind,
    mode: NewMode,
    dir: &Attr,
    who: &Credentials,
    now: Timestamp,
) -> Attr {
    let attr = child(ino, kind, mode.mode, dir, who, now);
    Attr { mode: NewMode { mode: attr.mode, ..mode }.masked(), ..attr }
}

/// Applies a directory's default ACL to the mode of a new [`child`], and returns the child's ACLs
/// by attribute name (acl(5), "object creation and default ACLs"). An access ACL that is equivalent
/// to the mode is left out.
pub fn inherit_acl(attr: &mut Attr, default: &Acl) -> Vec<(Vec<u8>, Vec<u8>)> {
    let acl = default.inherited(attr.mode);
    attr.mode = attr.mode & !0o777 | acl.mode();
    let access = (!acl.is_mode()).then(|| (ACL_ACCESS.to_vec(), acl.encode()));
    let default = (attr.kind == Kind::Directory).then(|| (ACL_DEFAULT.to_vec(), default.encode()));
    access.into_iter().chain(default).collect()
}

/// Updates a directory's times and versions after a change to an entry. Concurrent changes may be
/// reported in any order, so the time never moves before that of an earlier change.
pub fn named_at(dir: &mut Attr, at: Timestamp) {
    let at = at.max(dir.ctime);
    (dir.mtime, dir.ctime) = (at, at);
    dir.attr_ver += 1;
    dir.dir_ver += 1;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attr::tests::attr;

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, ..Timestamp::default() }
    }

    #[test]
    fn set_group_id_directory_passes_on_group_and_bit() {
        let dir = Attr { mode: 0o2775, gid: 7, ..attr(Kind::Directory) };
        let who = Credentials::new(5, 5, vec![7]);
        let file = child(Ino(9), Kind::File, 0o2750, &dir, &who, at(1));
        assert_eq!((file.uid, file.gid, file.mode), (5, 7, 0o2750));
        let stranger = Credentials::new(5, 5, Vec::new());
        assert_eq!(child(Ino(9), Kind::File, 0o2750, &dir, &stranger, at(1)).mode, 0o750);
        let sub = child(Ino(9), Kind::Directory, 0o700, &dir, &stranger, at(1));
        assert_eq!((sub.mode, sub.parent, sub.nlink), (0o2700, dir.ino, 2));
    }

    #[test]
    fn directory_time_goes_forward_in_any_order() {
        let mut dir = Attr { mtime: at(90), ctime: at(10), ..attr(Kind::Directory) };
        named_at(&mut dir, at(20));
        assert_eq!(dir.mtime, at(20), "an explicitly set mtime is not a lower bound");
        named_at(&mut dir, at(15));
        assert_eq!((dir.mtime, dir.ctime), (at(20), at(20)));
    }
}
