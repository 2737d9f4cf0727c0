//! Restoring a single path from a backup.

use crate::backup_safety::flip_bit;
use crate::world::{World, serve_at};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs;
use std::os::unix::fs::MetadataExt;

#[test]
fn path_is_restored_with_all_attributes() {
    let mut world = World::new();
    world.script(
        "mkdir -p src/top/sub; cd src/top; echo small > small; seq 900000 > sub/large
         ln small sub/hard; ln -s nowhere link
         seq 9 | dd of=sparse bs=1M seek=20; truncate -s 50M sparse
         if [ $(id -u) = 0 ]; then chown -h 61234:61235 small link sub; fi
         chmod 4751 small; chmod 750 sub; touch -h -d 2001-02-03T04:05:06.789Z * .",
    );
    setxattr(world.base_dir.join("src/top/small"), "user.a", b"b", XattrFlags::empty()).unwrap();
    world.server.kill().unwrap();
    world.server.wait().unwrap();
    world.script("rm -r data s");
    let address = format!("unix:{}/s", world.base_dir.display());
    world.server = serve_at(&world.base_dir, &address, "--import src");
    world.ok("backup bk");
    world.ok("--server unix:/nonexistent restore bk copy --path /top");
    let list = |dir| world.script(&format!("find {dir} -printf '%P %M %U %G %n %T@ %l\\n' | sort"));
    assert_eq!(list("copy"), list("src/top"));
    world.script("diff -r --no-dereference src/top copy");
    assert!(fs::metadata(world.base_dir.join("copy/sparse")).unwrap().blocks() < 20_000);
    let mut value = [0; 1];
    getxattr(world.base_dir.join("copy/sub/hard"), "user.a", &mut value).unwrap();
    assert_eq!(&value, b"b");
    world.script("$0 restore bk one --path top/sub/large; cmp one src/top/sub/large");
}

#[test]
fn path_restore_overwrites_nothing_and_leaves_out_corrupt_files() {
    let world = World::new();
    world.put_large("/corrupt", b'a');
    world.put_large("/intact", b'b');
    world.script("$0 backup bk; mkdir out; echo mine > out/mine; ln -s nowhere out/link");
    flip_bit(&world.object("bk", b'a'));
    for (line, wanted) in [
        ("out/mine --path /intact", "exists"),
        ("out/link --path /intact", "exists"),
        ("out --path /", "exists"),
        ("out/new --path /missing", "no such file"),
        ("out/new --path /intact/below", "a parent is a file"),
        ("out/new --path /../intact", "'..'"),
        ("out/new --path /corrupt", "/corrupt: not restored"),
        ("out/all --path /", "/corrupt: not restored"),
    ] {
        let output = world.fails(&format!("restore bk {line}"));
        assert!(output.contains(wanted), "{line}: {output}");
    }
    let found = world.script("find out | LC_ALL=C sort; cat out/mine; cmp upload out/all/intact");
    assert_eq!(found, "out\nout/all\nout/all/intact\nout/link\nout/mine\nmine\n");
}
