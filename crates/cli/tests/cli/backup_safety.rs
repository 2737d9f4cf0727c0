//! A backup never gets worse, whatever happens to the server.

use crate::world::{World, run, serve, server};
use std::fs;
use std::path::{Path, PathBuf};

/// Large enough to be stored in an object.
pub const LARGE: usize = 200_000;
/// Creates a backup that keeps no generations.
const WITHOUT_GENERATIONS: &str = "backup bk --keep-last 0 --keep-daily 0 --keep-weekly 0";
/// History would keep the object of a file that is replaced after more than a second.
const WITHOUT_HISTORY: &str = "history disable --yes";

/// The files below `dir` that hold an object filled with `byte`.
pub fn objects_of(dir: &Path, byte: u8) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let has_byte = |path: &Path| fs::read(path).is_ok_and(|data| data.starts_with(&[byte; 64]));
    let below = |path: PathBuf| match path.is_dir() {
        true => objects_of(&path, byte),
        false => Vec::from_iter(has_byte(&path).then_some(path)),
    };
    entries.flat_map(below).collect()
}

/// Flips one bit in the second checksum block of an object, or in the middle of another file.
pub fn flip_bit(path: &Path) {
    let mut data = fs::read(path).unwrap();
    let middle = data.len() / 2;
    data[middle] ^= 1;
    fs::write(path, data).unwrap();
}

impl World {
    /// Stores a large file that is filled with `byte`.
    pub fn put_large(&self, path: &str, byte: u8) {
        // A new length and time, or `put` would skip it.
        fs::write(self.base_dir.join("upload"), vec![byte; LARGE + usize::from(byte)]).unwrap();
        self.ok(&format!("put upload {path}"));
    }

    /// Whether the server returns the file that [`World::put_large`] stored.
    pub fn has_large(&self, path: &str, byte: u8) -> bool {
        let output = run(&mut self.dfs(&format!("cat {path}")));
        output.code == 0 && output.stdout.as_bytes() == vec![byte; LARGE + usize::from(byte)]
    }

    /// The only object in a directory of this world that is filled with `byte`.
    pub fn object(&self, dir: &str, byte: u8) -> PathBuf {
        let found = objects_of(&self.base_dir.join(dir).join("objects"), byte);
        assert_eq!(found.len(), 1, "{found:?}");
        found[0].clone()
    }

    /// Runs a shell script while the server is stopped.
    fn restart_after(&mut self, script: &str) {
        self.server.kill().unwrap();
        self.server.wait().unwrap();
        let output = run(&mut self.shell(script));
        assert_eq!(output.code, 0, "{output:?}");
        self.server = serve(&self.base_dir);
    }
}

#[test]
fn backup_keeps_its_copy_of_data_that_the_server_lost() {
    let world = World::new();
    world.ok(WITHOUT_HISTORY);
    for (path, byte) in [("/missing", b'a'), ("/short", b'b'), ("/replaced", b'c')] {
        world.put_large(path, byte);
    }
    world.ok(WITHOUT_GENERATIONS);
    fs::remove_file(world.object("data", b'a')).unwrap();
    let short = fs::File::options().write(true).open(world.object("data", b'b')).unwrap();
    short.set_len(1000).unwrap();
    world.put_large("/replaced", b'd');
    for _ in 0..2 {
        let output = world.fails("backup bk");
        assert_eq!(output.matches("the backup keeps its intact copy").count(), 2, "{output}");
    }
    assert!(!world.base_dir.join("bk/previous-1").exists(), "the backup is complete");
    assert!(objects_of(&world.base_dir.join("bk"), b'c').is_empty());
    let restored = world.restored("bk");
    for (path, byte) in [("/missing", b'a'), ("/short", b'b'), ("/replaced", b'd')] {
        assert!(restored.has_large(path, byte), "{path}");
    }
}

#[test]
fn backup_keeps_the_old_version_of_a_file_whose_new_version_is_corrupt() {
    let world = World::new();
    world.put_large("/file", b'a');
    world.ok("backup bk");
    world.put_large("/file", b'b');
    let object = world.object("data", b'b');
    flip_bit(&object);
    for _ in 0..2 {
        assert!(world.fails("backup bk").contains("the backup has no intact copy"));
    }
    assert!(!world.base_dir.join("bk/previous-2").exists(), "one copy for one defect");
    assert!(world.restored("bk/previous-1").has_large("/file", b'a'));
    assert!(world.fails("backup --verify bk").contains("/file: bytes 65536 to 131072 are lost"));
    flip_bit(&object);
    world.ok("backup bk");
    assert!(world.restored("bk").has_large("/file", b'b'));
}

#[test]
fn backup_refuses_another_file_system_unless_forced() {
    let (world, other) = (World::new(), World::new());
    world.put_large("/file", b'a');
    world.ok("backup bk");
    let dir = world.base_dir.join("bk").display().to_string();
    let output = other.fails(&format!("backup {dir}"));
    let is_id = |word: &&str| word.len() == 16 && word.bytes().all(|b| b.is_ascii_hexdigit());
    assert_eq!(output.split([' ', ',', '\n']).filter(is_id).count(), 2, "{output}");
    assert!(output.contains("--force"), "{output}");
    // A backup of an earlier release has no manifest.
    fs::remove_file(world.base_dir.join("bk/backup/manifest")).unwrap();
    assert_eq!(other.fails(&format!("backup {dir}")), output);
    assert!(world.restored("bk").has_large("/file", b'a'));
    assert!(other.ok(&format!("backup --force {dir}")).contains("previous-1"));
    assert_eq!(world.restored("bk").ok("ls /"), "");
    assert!(world.restored("bk/previous-1").has_large("/file", b'a'));
}

#[test]
fn backup_refuses_a_server_that_went_back_in_time() {
    let restore = |name| {
        format!("mv data/security . && rm -r data && $0 restore {name} data; mv security data")
    };
    let mut world = World::new();
    world.ok("backup early");
    world.put_large("/file", b'a');
    world.ok("backup bk");
    world.restart_after("true");
    world.ok("backup bk");
    world.restart_after(&restore("early"));
    // The new branch has more starts and more changes than the backup.
    world.restart_after("true");
    world.restart_after("true");
    world.ok("mkdir a b c d");
    assert!(world.fails("backup bk").contains("lacks changes that the backup has"));
    world.restart_after(&restore("bk"));
    assert!(world.has_large("/file", b'a'));
    world.ok("backup bk");
}

#[test]
fn backup_leaves_unrelated_files_alone() {
    let world = World::new();
    world.ok(WITHOUT_HISTORY);
    world.put_large("/file", b'a');
    world.ok(WITHOUT_GENERATIONS);
    let leaf = world.object("bk", b'a').with_file_name("notes");
    let own = ["bk/notes", "bk/keys/own", "bk/backup/notes", "bk/objects/1.2.3", "home/backup/1"];
    let own = Vec::from_iter(own.map(|path| world.base_dir.join(path)).into_iter().chain([leaf]));
    for path in &own {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "mine").unwrap();
    }
    world.put_large("/file", b'b');
    world.ok("backup bk");
    assert!(objects_of(&world.base_dir.join("bk"), b'a').is_empty(), "its own file is removed");
    assert!(world.fails("backup home").contains("neither empty nor a backup"));
    for path in &own {
        assert_eq!(fs::read_to_string(path).unwrap(), "mine", "{}", path.display());
    }
}

#[test]
fn verify_finds_corruption_and_repair_replaces_it() {
    let world = World::new();
    world.put_large("/flipped", b'a');
    world.put_large("/missing", b'b');
    world.ok("backup bk");
    world.ok("--server unix:/nonexistent backup --verify bk");
    flip_bit(&world.object("bk", b'a'));
    fs::remove_file(world.object("bk", b'b')).unwrap();
    let output = world.fails("backup --verify bk");
    assert!(output.contains("/flipped: bytes") && output.contains("/missing: bytes"), "{output}");
    assert!(world.ok("backup --repair bk").contains("1 corrupt objects"));
    world.ok("backup --verify bk");
    flip_bit(&world.base_dir.join("bk/meta.db"));
    world.fails("backup --verify bk");
    world.ok("backup bk");
    world.ok("backup --verify bk");
    fs::remove_file(world.base_dir.join("bk/meta.db")).unwrap();
    assert!(world.fails("restore bk new").contains("meta.db is missing"));
}

#[test]
fn backup_that_cannot_write_leaves_the_previous_one() {
    let world = World::new();
    world.put_large("/old", b'a');
    world.ok("backup bk");
    world.ok("rm /old");
    world.put_large("/new", b'b');
    // In blocks of 512 bytes: the first limit stops the metadata, the second the object.
    for blocks in [8, LARGE / 512] {
        let script = format!("trap '' XFSZ; ulimit -f {blocks}; exec $0 backup bk");
        assert_eq!(run(&mut world.shell(&script)).code, 1);
        assert!(world.restored("bk").has_large("/old", b'a'));
        assert_eq!(
            fs::read_dir(world.base_dir.join("bk/backup")).unwrap().count(),
            1,
            "no leftovers"
        );
    }
}

#[test]
fn backup_of_a_secured_server_stays_closed_and_has_no_keys() {
    let base_dir = World::without_server();
    let secure = |data: &Path| run(server().args(["secure", "--data"]).arg(data));
    assert_eq!(secure(&base_dir.base_dir.join("data")).code, 0);
    let world = base_dir.served();
    world.put_large("/file", b'a');
    world.ok("backup bk");
    assert_eq!(fs::read_dir(world.base_dir.join("bk/security")).unwrap().count(), 1, "a marker");
    assert!(world.ok("restore bk restored").contains("authentication is required"));
    for dir in ["restored", "bk"] {
        let data = world.base_dir.join(dir);
        assert_eq!(fs::read_to_string(data.join("format")).unwrap(), "dfs 2\n");
        let output = run(server().args(["--listen", "127.0.0.1:0", "--data"]).arg(&data));
        assert!(output.code == 1 && output.stderr.contains("dfs-server secure"), "{output:?}");
        assert_eq!(secure(&data).code, 0);
        let next = World::without_server();
        fs::rename(data, next.base_dir.join("data")).unwrap();
        let next = next.served();
        assert!(
            next.ok("health").contains("authentication required") && next.has_large("/file", b'a')
        );
    }
}

#[test]
fn health_of_a_single_server_names_files_with_lost_data() {
    let world = World::new();
    world.put_large("/missing", b'a');
    world.put_large("/flipped", b'b');
    world.ok("health");
    fs::remove_file(world.object("data", b'a')).unwrap();
    flip_bit(&world.object("data", b'b'));
    let lost = || {
        let output = run(&mut world.dfs("health --json"));
        assert_eq!(output.code, 1, "{output:?}");
        let checks: Vec<serde_json::Value> = serde_json::from_str(&output.stdout).unwrap();
        checks.into_iter().find(|check| check["check"] == "data").unwrap()["paths"].to_string()
    };
    assert_eq!(lost(), r#"["/missing"]"#);
    world.fails("scrub");
    assert_eq!(lost(), r#"["/missing","/flipped"]"#);
    world.ok("rm /missing /flipped");
    world.ok("health");
}

#[test]
#[ignore = "requires sqlite3"]
fn salvage_that_finds_no_inode_fails_and_changes_nothing() {
    dfs_fixtures::require_program("sqlite3");
    let mut world = World::new();
    world.put_large("/file", b'a');
    assert_eq!(run(&mut world.shell(&format!("kill {}", world.server.id()))).code, 0);
    world.server.wait().unwrap();
    let script = r#"set -e
        page=$(sqlite3 data/meta.db "SELECT rootpage - 1 FROM sqlite_master WHERE name = 'inode'")
        size=$(sqlite3 data/meta.db 'PRAGMA page_size')
        dd if=/dev/zero of=data/meta.db bs="$size" seek="$page" count=1 conv=notrunc"#;
    assert_eq!(run(&mut world.shell(script)).code, 0);
    let data = world.base_dir.join("data");
    let before = fs::read(data.join("meta.db")).unwrap();
    let output = run(server().arg("salvage").arg("--data").arg(&data));
    assert!(output.code == 1 && output.stderr.contains("no inode in"), "{output:?}");
    assert!(fs::read(data.join("meta.db")).unwrap() == before);
}
