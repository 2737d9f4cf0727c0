//! Owners and extended attributes of copies.

use crate::world::World;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

const OWNER: (u32, u32) = (1234, 5678);

fn set_xattr(path: &Path, name: &str, value: &str) {
    setxattr(path, name, value.as_bytes(), XattrFlags::empty()).unwrap();
}

fn value(path: &Path, name: &str) -> Option<String> {
    let mut value = [0; 64];
    let len = getxattr(path, name, &mut value[..]).ok()?;
    Some(String::from_utf8_lossy(&value[..len]).into_owned())
}

/// The owner and group of a path on the server.
fn remote_owner(world: &World, path: &str) -> (u64, u64) {
    let output: serde_json::Value =
        serde_json::from_str(&world.ok(&format!("stat --json {path}"))).unwrap();
    (output[0]["uid"].as_u64().unwrap(), output[0]["gid"].as_u64().unwrap())
}

#[test]
fn copies_keep_user_xattrs_and_for_root_their_owners() {
    let world = World::new();
    let at = |path: &str| world.base_dir.join(path);
    std::fs::create_dir_all(at("tree/d")).unwrap();
    std::fs::write(at("tree/f"), "f").unwrap();
    std::os::unix::fs::symlink("f", at("tree/link")).unwrap();
    set_xattr(&at("tree/f"), "user.a", "1");
    set_xattr(&at("tree/d"), "user.d", "2");
    std::fs::set_permissions(at("tree/f"), Permissions::from_mode(0o444)).unwrap();
    let is_root = at("tree").metadata().unwrap().uid() == 0;
    if is_root {
        for name in ["d", "f", "link"] {
            lchown(at("tree").join(name), Some(OWNER.0), Some(OWNER.1)).unwrap();
        }
    }
    world.ok("put tree /");
    world.ok("get tree copy");
    assert_eq!(value(&at("copy/f"), "user.a").as_deref(), Some("1"));
    assert_eq!(value(&at("copy/d"), "user.d").as_deref(), Some("2"));
    assert_eq!(at("copy/f").metadata().unwrap().mode() & 0o777, 0o444);
    for name in ["d", "f", "link"] {
        let [from, to] = ["tree", "copy"].map(|top| at(top).join(name).symlink_metadata().unwrap());
        assert_eq!((from.uid(), from.gid()), (to.uid(), to.gid()), "{name}");
        if is_root {
            let there = remote_owner(&world, &format!("tree/{name}"));
            assert_eq!(there, (OWNER.0.into(), OWNER.1.into()), "{name}");
        }
    }
}

/// This state follows an interrupted copy, or one by a program that ignores attributes.
#[test]
fn existing_file_gets_its_missing_attributes() {
    let world = World::new();
    let at = |path: &str| world.base_dir.join(path);
    std::fs::write(at("f"), "f").unwrap();
    world.ok("put f /");
    world.ok("get f copy");
    set_xattr(&at("f"), "user.a", "new");
    set_xattr(&at("copy"), "user.own", "mine");
    let ino = at("copy").metadata().unwrap().ino();
    world.ok("put f /");
    world.ok("get f copy");
    assert_eq!(value(&at("copy"), "user.a").as_deref(), Some("new"));
    assert_eq!(value(&at("copy"), "user.own").as_deref(), Some("mine"));
    assert_eq!(at("copy").metadata().unwrap().ino(), ino, "the data was not copied again");
}

#[test]
fn owners_are_shown_and_taken_by_name() {
    let world = World::new();
    world.ok("mkdir /d");
    let stat: serde_json::Value = serde_json::from_str(&world.ok("stat --json /d")).unwrap();
    let (user, group) = (stat[0]["user"].as_str().unwrap(), stat[0]["group"].as_str().unwrap());
    world.ok(&format!("chown {user}:{group} /d"));
    assert!(world.ok("ls -l /").contains(&format!(" {user}  {group} ")));
    assert!(
        world.ok(&format!("quota set --user {user} --size 1G")).contains(&format!("user {user}"))
    );
    let refused = crate::world::run(&mut world.dfs("chown :no-such-group /d"));
    assert!(refused.stderr.contains("no group 'no-such-group'"), "{}", refused.stderr);
}
