//! Recovered files of a cache that no mount uses.

use crate::world::World;
use std::fs;
use std::path::PathBuf;

/// A file on the server, and a cache with unsaved changes to it: `DE` was written over `de`, and of
/// the rest of the file only `ab` was cached.
struct Conflict {
    world: World,
    cache: PathBuf,
}

impl Conflict {
    fn new() -> Conflict {
        let world = World::new();
        fs::write(world.base_dir.join("f"), "abcdefg").unwrap();
        world.ok("put f /f");
        let stat: serde_json::Value = serde_json::from_str(&world.ok("stat --json /f")).unwrap();
        let cache = world.base_dir.join("cache");
        let area = cache.join("recovered");
        fs::create_dir_all(&area).unwrap();
        let source = format!("pid=1\nsource=unix:{}/s\naccess=rw\n", world.base_dir.display());
        fs::write(cache.join("dfs-fuse.lock"), source).unwrap();
        fs::write(area.join("e.data"), "ab\0DE\0\0").unwrap();
        let manifest = format!(
            "dfs recovered file 1\npath = /f\nino = {}\nbase_version = {}\nuid = 0\n\
             saved_at = 1000.000000000\nreason = why\nsize = 7\ndirty = 3-5\nlocal = 0-2,3-5\n",
            stat[0]["inode"], stat[0]["version"]
        );
        fs::write(area.join("e.txt"), manifest).unwrap();
        Conflict { world, cache }
    }

    fn line(&self, rest: &str) -> String {
        format!("recovered --cache {} {rest}", self.cache.display())
    }

    fn ok(&self, rest: &str) -> String {
        let output = crate::world::run(&mut self.world.dfs(&self.line(rest)));
        assert_eq!(output.code, 0, "{rest}: {output:?}");
        output.stdout
    }

    fn fails(&self, rest: &str) -> String {
        self.world.fails(&self.line(rest))
    }
}

#[test]
fn recovered_file_is_completed_from_its_base_version() {
    let conflict = Conflict::new();
    assert!(conflict.ok("ls").lines().nth(1).unwrap().starts_with("e "), "it is listed");
    assert_eq!(conflict.ok("show e"), "abcDEfg");
    conflict.ok("apply e");
    assert_eq!(conflict.world.ok("cat /f"), "abcDEfg");
    // Now the file is newer than the recovered data.
    assert!(conflict.fails("apply e").starts_with("dfs: /f: has changed on the server\nhint: "));
    conflict.ok("drop e");
    assert!(conflict.fails("show e").starts_with("dfs: e: no such recovered file\nhint: "));
    assert_eq!(fs::read_dir(conflict.cache.join("recovered")).unwrap().count(), 0);
}

#[test]
fn recovered_file_never_silently_replaces_or_mixes_with_newer_data() {
    let conflict = Conflict::new();
    let world = &conflict.world;
    fs::write(world.base_dir.join("g"), "ABCDEFG, newer").unwrap();
    world.ok("put g /f");
    world.ok("mv /f /moved");
    // It is found under its new name.
    assert!(conflict.fails("apply e").starts_with("dfs: /moved: has changed on the server\n"));
    assert!(conflict.fails("apply e --to /beside").contains("3 B were not in the cache"));
    assert!(conflict.fails("show e").contains("recovered/e.data"));
    world.ok("put g /there");
    assert!(conflict.fails("apply e --to /there").contains("a different file exists"));
    assert_eq!(world.ok("cat /moved /there"), "ABCDEFG, newer".repeat(2));
    conflict.ok("apply e --force --to /beside");
    assert_eq!(world.ok("cat /beside"), "abCDEFG");
    // The file is deleted, so the uncached ranges are lost.
    world.ok("rm /moved");
    assert!(conflict.fails("apply e").contains("3 B were not in the cache"));
    conflict.ok("apply e --force");
    assert_eq!(world.ok("cat /f"), "ab\0DE\0\0");
}
