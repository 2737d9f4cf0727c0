//! Cells in which the cache of a mount is subject to a mistake while it holds unsaved data.
//!
//! Every synced file must read back, the server must get no byte that a program did not write, and
//! the mount must either cope or name the problem.

use super::cells::Mistake;
use super::deployment::DEADLINE;
use super::files::Files;
use dfs_tests::disk::LoopDisk;
use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, tree, wait};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Sizes stored in the index, stored in a working file, and large enough for passthrough.
const SIZES: [usize; 3] = [20_000, 200_000, 1_500_000];

/// A part of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Directory,
    Index,
    WorkingFiles,
    Journals,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cell {
    /// The mistake happens after the daemon was killed.
    Killed(Part, Mistake),
    /// The mistake happens under the running daemon.
    Running(Part, Mistake),
    DiskFails,
}

fn all() -> Vec<Cell> {
    use {Cell::*, Mistake::*, Part::*};
    let mut cells = vec![DiskFails, Running(Directory, DiskFull)];
    cells.extend([Cloned, Unflushed, DiskFull].map(|mistake| Killed(Directory, mistake)));
    for part in [Directory, Index, WorkingFiles, Journals] {
        cells.extend([Missing, Empty, Older, Foreign, ReadOnly].map(|one| Killed(part, one)));
        cells.extend((part != Directory).then_some(Killed(part, BitFlip)));
        cells.push(Running(part, Missing));
    }
    cells.push(Running(Directory, Empty));
    cells
}

#[test]
fn sample_of_the_cache_cells_loses_nothing() {
    use {Cell::*, Mistake::*, Part::*};
    let killed = [(Journals, BitFlip), (WorkingFiles, Missing), (Directory, Foreign)];
    let killed = killed.map(|(part, mistake)| Killed(part, mistake));
    run(killed.into_iter().chain([DiskFails, Running(Directory, Missing)]).collect());
}

#[test]
#[ignore = "part of the whole matrix: scripts/test mistakes"]
fn all_cache_cells_lose_nothing() {
    let wanted = std::env::var("DFS_CELLS").unwrap_or_default();
    let is_wanted = |cell: &Cell| wanted.split(',').any(|text| name(*cell).contains(text));
    run(all().into_iter().filter(is_wanted).collect());
}

fn name(cell: Cell) -> String {
    match cell {
        Cell::Killed(part, mistake) => format!("Cache/Killed/{part:?}/{mistake:?}"),
        Cell::Running(part, mistake) => format!("Cache/Running/{part:?}/{mistake:?}"),
        Cell::DiskFails => "Cache/Running/DiskFails".to_owned(),
    }
}

fn run(cells: Vec<Cell>) {
    world::run(super::CELL_LIMIT * cells.len().max(1) as u32, move |w| {
        let fails = |cell: &&Cell| {
            let passed = catch_unwind(AssertUnwindSafe(|| run_cell(w, **cell))).is_ok();
            w.say(format_args!("cell {}: {}", name(**cell), if passed { "ok" } else { "FAILED" }));
            !passed
        };
        let failed: Vec<String> = cells.iter().filter(fails).map(|cell| name(*cell)).collect();
        assert!(failed.is_empty(), "failed: DFS_CELLS={}", failed.join(","));
    });
}

fn run_cell(w: &World, cell: Cell) {
    let needs_disk = match cell {
        Cell::Killed(_, mistake) | Cell::Running(_, mistake) => {
            matches!(mistake, Mistake::Unflushed | Mistake::DiskFull)
        }
        Cell::DiskFails => true,
    };
    let id = name(cell).replace('/', "-");
    let disk = needs_disk.then(|| LoopDisk::new(w, &w.dir().join(&id), "ext4", 64));
    let mut scenario = Scenario::new(w, id);
    scenario.write_generation(1);
    match cell {
        Cell::Killed(part, mistake) => scenario.while_killed(part, mistake, disk.as_ref()),
        Cell::Running(part, mistake) => scenario.while_running(part, mistake, disk.as_ref()),
        Cell::DiskFails => scenario.fail_disk(disk.as_ref().unwrap()),
    }
    scenario.verify(&w.mount(&scenario.server, &scenario.name("fresh")));
}

struct Scenario<'w> {
    w: &'w World,
    /// The name prefix of its mounts and directories.
    id: String,
    mount: Mount,
    server: Server,
    /// The contents that each file may have. A synced file has exactly one.
    expected: BTreeMap<String, Vec<Vec<u8>>>,
    random: rand::rngs::StdRng,
}

impl<'w> Scenario<'w> {
    fn new(w: &'w World, id: String) -> Scenario<'w> {
        let server = w.server_builder().data(&w.dir().join(format!("{id}-data"))).start();
        let mount = w.mount_builder(&server, &id).cache(&w.dir().join(&id).join("cache")).start();
        let random = w.random(id.len() as u64);
        Scenario { w, id, mount, server, expected: BTreeMap::new(), random }
    }

    fn name(&self, what: &str) -> String {
        format!("{}-{what}", self.id)
    }

    fn path(&self, what: &str) -> PathBuf {
        self.w.dir().join(self.name(what))
    }

    fn write_generation(&mut self, generation: u32) {
        for size in SIZES {
            self.write(&format!("replaced-{size}"), size).unwrap();
            self.write(&format!("generation-{generation}-{size}"), size).unwrap();
        }
    }

    fn write(&mut self, name: &str, size: usize) -> io::Result<()> {
        let content = tree::random_bytes(&mut self.random, size);
        let mut file = File::create(self.mount.at(name))?;
        file.write_all(&content).and_then(|()| file.sync_all())?;
        self.expected.insert(name.to_owned(), vec![content]);
        Ok(())
    }

    /// Leaves a small and a large file with unsaved data.
    fn write_unsaved(&mut self) -> Vec<File> {
        let mut write = |size: usize| {
            let (name, content) =
                (format!("unsaved-{size}"), tree::random_bytes(&mut self.random, size));
            let mut file = File::create(self.mount.at(&name)).unwrap();
            file.sync_all().and_then(|()| file.write_all(&content)).unwrap();
            self.expected.insert(name, vec![Vec::new(), content]);
            file
        };
        vec![write(SIZES[0]), write(SIZES[1])]
    }

    fn verify(&self, mount: &Mount) {
        for (name, contents) in &self.expected {
            let found = fs::read(mount.at(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
            assert!(contents.contains(&found), "{name} has {} wrong bytes", found.len());
        }
    }

    fn is_all_saved(&self) -> bool {
        let is_saved = |(name, contents): (&String, &Vec<Vec<u8>>)| {
            fs::read(self.mount.at(name)).ok().as_ref() == contents.last()
        };
        self.expected.iter().all(is_saved)
    }

    /// The line of `dfs health` about one check of the mount.
    fn health(&self, check: &str) -> Option<String> {
        let mut command = Command::new(programs::ours("dfs"));
        command.arg("health").arg(self.mount.path());
        let text = String::from_utf8(shell::output_within(DEADLINE, command).stdout).unwrap();
        text.lines().find(|line| line.split_whitespace().nth(1) == Some(check)).map(str::to_owned)
    }

    fn files(&self, part: Part) -> Files {
        let cache = self.mount.cache();
        let (parent, names): (&Path, &[&str]) = match part {
            Part::Directory => (cache.parent().unwrap(), &["cache"]),
            Part::Index => (cache, &["index.db", "index.db-wal"]),
            Part::WorkingFiles => (cache, &["data"]),
            Part::Journals => (cache, &["unsaved"]),
        };
        Files { parent: parent.to_owned(), names }
    }

    /// Kills the daemon while it has unsaved data.
    fn kill(&mut self) {
        let unsaved = self.write_unsaved();
        self.mount.kill_and_detach();
        drop(unsaved);
    }

    fn while_killed(&mut self, part: Part, mistake: Mistake, disk: Option<&LoopDisk>) {
        let w = self.w;
        self.mount.unmount();
        let mut substitute = self.files(part).copy_to(&self.path("older"));
        if mistake == Mistake::Foreign {
            let mut other = Scenario::new(w, self.name("other"));
            (1..=2).for_each(|generation| other.write_generation(generation));
            other.kill();
            substitute = other.files(part);
        }
        self.mount.again();
        self.write_generation(2);
        self.kill();
        let undo: Box<dyn FnOnce()> = match (mistake, disk) {
            (Mistake::Cloned, _) => return self.run_twice(),
            (Mistake::Unflushed, Some(disk)) => {
                disk.lose_power();
                Box::new(|| {})
            }
            (Mistake::DiskFull, Some(disk)) => {
                disk.fill();
                Box::new(|| disk.free())
            }
            _ => self.files(part).apply_mistake(w, mistake, Some(&substitute), &self.path("aside")),
        };
        let output = self.mount.run_command();
        if output.status.success() {
            self.use_impaired(mistake == Mistake::BitFlip || part == Part::Index);
            self.mount.unmount();
        } else {
            let cache = self.mount.cache().to_str().unwrap();
            assert!(shell::describe(&output).contains(cache), "{}", shell::describe(&output));
        }
        undo();
        self.mount.again();
        self.verify(&self.mount);
        self.write("afterwards", SIZES[1]).unwrap();
    }

    /// `knows_the_work`: enough of the cache remains to save or report the unsaved data.
    fn use_impaired(&mut self, knows_the_work: bool) {
        if knows_the_work {
            wait::until_true(DEADLINE, "unsaved work is saved or reported", || {
                self.health("recovery").is_some() || self.is_all_saved()
            });
        }
        self.verify(&self.mount);
        if let Err(error) = self.write("meanwhile", SIZES[1]) {
            let is_named = self.health("cache").is_some();
            assert!(is_named || error.kind() == io::ErrorKind::StorageFull, "{error}");
        }
    }

    fn run_twice(&mut self) {
        let copy = self.files(Part::Directory).copy_to(&self.path("clone"));
        self.mount.again();
        let clone = self.w.mount_builder(&self.server, &self.name("clone"));
        let clone = clone.cache(&copy.parent.join("cache")).start();
        self.write_generation(3);
        self.verify(&clone);
        self.verify(&self.mount);
    }

    fn while_running(&mut self, part: Part, mistake: Mistake, disk: Option<&LoopDisk>) {
        let unsaved = self.write_unsaved();
        match disk {
            Some(disk) => disk.fill(),
            None => self.remove_while_stopped(part, mistake),
        }
        self.verify(&self.mount);
        unsaved.iter().for_each(|file| file.sync_all().unwrap());
        disk.into_iter().for_each(LoopDisk::free);
        self.write_generation(2);
        assert!(self.is_all_saved());
        if disk.is_none() {
            let line = self.health("cache").expect("dfs health reports the loss");
            assert!(line.starts_with("ok") && line.contains("recreated"), "{line}");
        }
        // The recreated directory protects unsaved data again.
        drop(unsaved);
        self.kill();
        self.mount.again();
        wait::until_true(DEADLINE, "the next mount saves the work", || self.is_all_saved());
    }

    /// A running daemon would refill the directory while it is being removed.
    fn remove_while_stopped(&self, part: Part, mistake: Mistake) {
        self.mount.daemon().stop();
        self.files(part).remove();
        if mistake == Mistake::Empty {
            fs::create_dir(self.mount.cache()).unwrap();
        }
        self.mount.daemon().resume();
    }

    fn fail_disk(&mut self, disk: &LoopDisk) {
        self.verify(&self.mount);
        disk.fail();
        // Another mount replaces cached files and adds new ones.
        let other = self.w.mount(&self.server, &self.name("other"));
        let mount = std::mem::replace(&mut self.mount, other);
        self.write_generation(2);
        self.mount = mount;
        self.verify(&self.mount);
        assert!(self.write("meanwhile", SIZES[1]).is_err());
        let line = self.health("cache").expect("dfs health reports the failure");
        assert!(line.starts_with("FAILED"), "{line}");
    }
}
