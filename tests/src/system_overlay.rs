//! Overlays that let a test write to system directories. Writes go to memory and are visible only
//! to that test.

use crate::shell;
use crate::world::World;
use nix::mount::{MsFlags, mount};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A system directory, covered by an overlay for one test.
pub struct SystemOverlay {
    directory: PathBuf,
    upper: PathBuf,
}

impl SystemOverlay {
    /// Mounts a writable overlay on `work_dir`.
    pub fn over(world: &World, work_dir: &str) -> SystemOverlay {
        let work_dir = Path::new(work_dir).canonicalize().expect("the system directory exists");
        let layers = memory(world, &format!("cover{}", work_dir.display()).replace('/', "-"));
        let [upper, work] = ["upper", "work"].map(|name| layers.join(name));
        for layer in [&upper, &work] {
            std::fs::create_dir(layer).expect("cannot create an overlay directory");
        }
        let options = format!(
            "lowerdir={},upperdir={},workdir={}",
            work_dir.display(),
            upper.display(),
            work.display()
        );
        let kind = Some("overlay");
        mount(kind, &work_dir, kind, MsFlags::empty(), Some(options.as_str()))
            .unwrap_or_else(|e| panic!("overlay on {}: {e}", work_dir.display()));
        world.left().mount(&work_dir);
        SystemOverlay { directory: work_dir, upper }
    }

    /// Lists the visible files, and again as `written PATH` those that were added or changed.
    /// Directories are omitted.
    pub fn files(&self) -> BTreeSet<String> {
        let list = |directory, command| shell::script(Duration::from_secs(60), directory, command);
        // An overlay records a removal as a character device.
        let written = list(&self.upper, "find . ! -type d ! -type c -printf 'written %p\\n'");
        let visible = list(&self.directory, "find \"$PWD\" ! -type d");
        written.lines().chain(visible.lines()).map(String::from).collect()
    }
}

/// Mounts a tmpfs in the test directory.
fn memory(world: &World, name: &str) -> PathBuf {
    let work_dir = world.subdirectory(name);
    let (kind, none) = (Some("tmpfs"), MsFlags::empty());
    mount(kind, &work_dir, kind, none, Some("mode=755")).expect("cannot mount a tmpfs");
    world.left().mount(&work_dir);
    work_dir
}
