//! Backups transfer only changes, and keep generations.

use crate::backup_safety::flip_bit;
use crate::world::{World, run};
use dfs_proto::backup::delta::Database;
use rusqlite::Connection;
use std::fs::{self, File};

impl World {
    /// Updates a backup and returns the bytes that it reports as transferred.
    pub fn transferred(&self, backup: &str) -> u64 {
        let output = self.ok(&format!("backup {backup}"));
        let words: Vec<_> = output.split_once(", ").unwrap().1.split(' ').collect();
        let power = ["B", "KiB", "MiB"].iter().position(|unit| *unit == words[1]).unwrap();
        (words[0].parse::<f64>().unwrap() * f64::from(1 << (10 * power))) as u64
    }

    /// Runs a script that must succeed, and returns its output.
    pub fn script(&self, script: &str) -> String {
        let output = run(&mut self.shell(&format!("set -e; {script}")));
        assert_eq!(output.code, 0, "{script}: {output:?}");
        output.stdout
    }

    /// The names in the backup `bk`, without the newest.
    fn generations(&self) -> Vec<String> {
        let list: serde_json::Value =
            serde_json::from_str(&self.ok("backup --list --json bk")).unwrap();
        let all = list["generations"].as_array().unwrap().iter();
        all.skip(1).map(|entry| entry["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Dates the backup `bk` to the start of a day in January 2020, and updates it.
    fn update_of_day(&self, day: u32) {
        self.script(&format!("touch -d 2020-01-{day:02}T00:00:00Z bk/meta.db; $0 backup bk"));
    }
}

fn day(day: u32) -> String {
    format!("2020-01-{day:02}T000000Z")
}

#[test]
fn update_transfers_only_changed_small_files() {
    let world = World::new();
    world.script("mkdir src; head -c 15000000 /dev/urandom | split -a 3 -d -b 30000 - src/");
    world.ok("put src /src");
    assert!(world.transferred("bk") > 15_000_000);
    let unchanged = world.transferred("bk");
    world.script("head -c 30001 /dev/urandom > src/250; $0 put src/250 /src/250");
    let changed = world.transferred("bk");
    println!("unchanged: {unchanged} bytes; one file changed: {changed} bytes");
    assert!(unchanged < 16 << 10 && (30_000..512 << 10).contains(&changed));
    world.ok("backup --verify bk");
    world.script("$0 restore bk copy --path /src; diff -r src copy");
    // Another schema, as in a backup of an earlier release, which also has no manifest.
    let old = Connection::open(world.base_dir.join("bk/meta.db")).unwrap();
    old.pragma_update(None, "user_version", 2).unwrap();
    drop(old);
    fs::remove_file(world.base_dir.join("bk/backup/manifest")).unwrap();
    assert!(world.transferred("bk") > 15_000_000);
    world.ok("backup --verify bk");
}

#[test]
fn delta_reproduces_any_tables_and_detects_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let create = |name: &str, change: &str| {
        let rows = "CREATE TABLE record (key BLOB PRIMARY KEY, value) WITHOUT ROWID;
            CREATE TABLE plain (a, b); CREATE INDEX by_b ON plain (b);
            WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000)
            INSERT INTO record SELECT CAST(i AS BLOB), printf('%100d', i) FROM n;";
        let path = dir.path().join(name);
        Connection::open(&path).unwrap().execute_batch(&format!("{rows}{change}")).unwrap();
        Database::open(&path).unwrap()
    };
    let change = "DELETE FROM record WHERE key = CAST(1500 AS BLOB);
                  INSERT INTO plain VALUES (NULL, 1.5), (x'', ''), (-1, x'00')";
    let (old, new) = (create("old", ""), create("new", change));
    let mut delta = Vec::new();
    new.write_delta(&old.digests().unwrap(), &mut delta).unwrap();
    assert!(delta.len() < 100_000, "{}", delta.len());
    let result = dir.path().join("result");
    let apply = |mut delta: &[u8]| {
        File::create(&result).unwrap();
        old.apply_delta(&mut delta, &result)
    };
    apply(&delta).unwrap();
    assert_eq!(Database::open(&result).unwrap().digests().unwrap(), new.digests().unwrap());
    for at in [0, delta.len() / 2, delta.len() - 1] {
        let mut flipped = delta.clone();
        flipped[at] ^= 1;
        assert!(apply(&flipped).is_err() && apply(&delta[..at]).is_err(), "byte {at}");
    }
    let patch = |delta: &[u8]| {
        fs::copy(dir.path().join("old"), &result).unwrap();
        old.patch_copy(&mut std::io::Cursor::new(delta), &result)
    };
    assert!(patch(&delta[..delta.len() - 1]).is_err());
    patch(&delta).unwrap();
    assert_eq!(Database::open(&result).unwrap().digests().unwrap(), new.digests().unwrap());
    let [before, after] = [dir.path().join("old"), result].map(|path| fs::read(path).unwrap());
    let changed = before.chunks(4096).zip(after.chunks(4096)).filter(|(a, b)| a != b).count();
    assert!(changed < before.len() / 4096 / 3, "{changed} pages");
    let other = create("other", "PRAGMA user_version = 4");
    assert!(other.write_delta(&old.digests().unwrap(), &mut Vec::new()).is_err());
}

#[test]
fn generations_restore_deleted_files_and_share_repairs() {
    let world = World::new();
    world.put_large("/deleted", b'a');
    world.put_large("/kept", b'b');
    world.ok("backup bk");
    world.ok("rm /deleted");
    world.update_of_day(1);
    assert_eq!(world.generations(), [day(1)]);
    flip_bit(&world.object("bk", b'b'));
    world.ok("backup --repair bk");
    assert!(world.fails("restore bk file --path /deleted").contains("no such file"));
    let restored = world.restored(&format!("bk --generation {}", day(1)));
    assert!(restored.has_large("/deleted", b'a') && restored.has_large("/kept", b'b'));
    world.ok(&format!("restore bk file --path /deleted --generation {}", day(1)));
    for wrong in [&day(2), "..", "retention"] {
        let output = world.fails(&format!("restore bk new --generation {wrong}"));
        assert!(
            output.contains("has no generation") && !world.base_dir.join("new").exists(),
            "{output}"
        );
    }
    assert!(world.fails("backup --list data").contains("is not a backup"));
    for wrong in ["--keep-last -1", "--keep-daily=", "--keep-last 1 --verify", "--json"] {
        assert_eq!(run(&mut world.dfs(&format!("backup new {wrong}"))).code, 2, "{wrong}");
    }
}

#[test]
fn retention_is_remembered_and_a_lost_rule_deletes_nothing() {
    let world = World::new();
    world.ok("backup bk --keep-last 4 --keep-daily 0 --keep-weekly 0");
    (1..=5).for_each(|day| world.update_of_day(day));
    assert_eq!(world.generations(), [5, 4, 3, 2].map(day));
    for (count, damage) in [(5, "sed -i s/4/1/"), (6, "rm")] {
        world.script(&format!("{damage} bk/generations/retention"));
        assert!(world.fails("backup bk --keep-last 1").contains("rule is missing or corrupt"));
        assert_eq!(world.generations().len(), count);
    }
    // One generation is being restored, and a server was started on another.
    let at = |number| world.base_dir.join("bk/generations").join(day(number));
    let lock = File::open(at(2).join("lock")).unwrap();
    lock.lock_shared().unwrap();
    fs::remove_dir_all(at(3).join("backup")).unwrap();
    world.ok("backup bk --keep-last 0 --keep-daily 0 --keep-weekly 0 --keep-monthly 0");
    assert_eq!(world.generations(), [day(2)]);
    assert!(at(3).join("meta.db").exists());
}

#[test]
fn interrupted_update_does_not_duplicate_its_generation() {
    let world = World::new();
    world.script("$0 backup bk; touch -d 2020-01-01T00:00:00Z bk/meta.db; cp -a bk before");
    world.script("$0 backup bk; cp -a before/meta.db before/backup bk/");
    world.script("mkdir -p bk/generations/expired/objects; touch bk/backup/7-wal; $0 backup bk");
    assert_eq!(world.generations(), [day(1)]);
    assert_eq!(world.script("ls bk/generations bk/backup | grep -c 'expired\\|wal' || :"), "0\n");
}

#[test]
fn generation_is_not_updated() {
    let world = World::new();
    world.script("$0 backup bk; $0 mkdir /new");
    world.update_of_day(1);
    let refusal = world.fails(&format!("backup bk/generations/{}", day(1)));
    assert!(refusal.contains("generations of a backup"), "{refusal}");
    world.ok(&format!("backup --verify bk/generations/{}", day(1)));
}
