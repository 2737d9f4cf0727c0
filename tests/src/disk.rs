//! A file system on a loop device, which a test can fill or shut down without flushing.

use crate::world::World;
use crate::{fusectl, shell, wait};
use dfs_fixtures::{require, require_program};
use nix::mount::{MntFlags, umount2};
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

/// A mounted image file. It is unmounted when dropped.
pub struct LoopDisk {
    image: PathBuf,
    path: PathBuf,
}

impl LoopDisk {
    /// Mounts a new file system at `path`. `kind` is `ext4` or `xfs`; XFS needs at least 300 MiB.
    pub fn new(w: &World, path: &Path, kind: &str, mib: u64) -> LoopDisk {
        require(Path::new("/dev/loop-control").exists(), "loop devices (modprobe loop)");
        fs::create_dir_all(path).expect("cannot create the mount point");
        let path = path.canonicalize().expect("it was just created");
        let disk = LoopDisk { image: path.with_extension("img"), path };
        let image = File::create(&disk.image).expect("cannot create the image");
        image.set_len(mib << 20).expect("cannot resize the image");
        let options: &[&str] = if kind == "ext4" { &["-q", "-m0", "-b4096"] } else { &["-q"] };
        run(&format!("mkfs.{kind}"), options, &[&disk.image]);
        w.left().mount(&disk.path);
        disk.mount();
        disk
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Uses up all free space, until [`LoopDisk::free`].
    pub fn fill(&self) {
        let mut filler = File::create(self.path.join("filler")).expect("cannot create the filler");
        for size in [1 << 20, 4096] {
            let block = vec![0; size];
            let error = loop {
                if let Err(error) = filler.write_all(&block) {
                    break error;
                }
            };
            assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
            // Releases the blocks that delayed allocation has reserved in excess.
            filler.sync_all().expect("cannot sync the filler");
        }
    }

    /// Undoes [`LoopDisk::fill`].
    pub fn free(&self) {
        fs::remove_file(self.path.join("filler")).expect("cannot remove the filler");
    }

    /// Makes every further operation on the file system fail, like a dead disk.
    pub fn fail(&self) {
        // The shutdown must never reach the file system that holds the mount point.
        assert!(fusectl::mounted(&self.path).is_some(), "the image is not mounted");
        run("xfs_io", &["-x", "-c", "shutdown"], &[&self.path]);
    }

    /// Makes every write wait, like a hung disk, until the result is dropped.
    pub fn hang(&self) -> HungDisk {
        assert!(fusectl::mounted(&self.path).is_some(), "the image is not mounted");
        // It thaws the disk when its input closes, also if this process is killed.
        let script = "fsfreeze -f \"$0\" && echo && read line; fsfreeze -u \"$0\"";
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(&self.path).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = command.process_group(0).spawn().expect("cannot start a shell");
        shell.stdout.take().unwrap().read_exact(&mut [0]).expect("cannot freeze the disk");
        HungDisk(shell)
    }

    /// Makes every further write below a directory fail. Reads go on working.
    pub fn reject_writes(&self, below: &Path) {
        assert!(below.starts_with(&self.path));
        run("chattr", &["-R", "+i"], &[below]);
    }

    /// Discards all unflushed writes and mounts the file system again, like a power loss.
    /// The processes that use it must have been killed.
    pub fn lose_power(&self) {
        let (witness, unflushed) = (self.path.join("witness"), crate::seed::fresh().to_le_bytes());
        fs::write(&witness, unflushed).expect("cannot write the witness");
        self.fail();
        wait::until_true(LIMIT, "unmounting the image", || {
            umount2(&self.path, MntFlags::empty()).is_ok()
        });
        // Removing the mount point also unmounts the copies in other tests' mount namespaces.
        fs::remove_dir(&self.path).expect("cannot remove the mount point");
        wait::until_true(LIMIT, "release of the loop device", || {
            run("losetup", &["-j"], &[&self.image]).is_empty()
        });
        fs::create_dir(&self.path).expect("cannot create the mount point");
        self.mount();
        let survived = fs::read(&witness).is_ok_and(|found| found == unflushed);
        if survived {
            crate::logs::say("the kernel flushed the witness file just before the shutdown");
        }
        let _ = fs::remove_file(witness); // It is usually lost.
    }

    fn mount(&self) {
        run("mount", &["-o", "loop"], &[&self.image, &self.path]);
    }
}

/// See [`LoopDisk::hang`].
pub struct HungDisk(Child);

impl Drop for HungDisk {
    fn drop(&mut self) {
        self.0.wait().expect("cannot thaw the disk");
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        fusectl::detach(&self.path);
    }
}

fn run(program: &str, options: &[&str], paths: &[&Path]) -> Vec<u8> {
    let mut command = Command::new(require_program(program));
    command.args(options).args(paths);
    let output = shell::output_within(LIMIT, command);
    assert!(output.status.success(), "{program}: {}", shell::describe(&output));
    output.stdout
}
