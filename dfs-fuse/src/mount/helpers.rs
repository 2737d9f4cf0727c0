//! The links by which mount(8) and umount(8) find this program for file systems of type dfs.

use crate::exit::{Failure, Result};
use std::os::unix::fs::symlink;
use std::path::Path;

/// Where mount(8) looks on every distribution.
const DIRECTORY: &str = "/sbin";
/// What it looks for.
const NAMES: [&str; 3] = ["mount.dfs", "mount.fuse.dfs", "umount.fuse.dfs"];

/// Creates or replaces the links to the running program, and prints them.
pub fn install() -> Result<()> {
    let program = std::env::current_exe()
        .map_err(|e| Failure::system(format!("cannot find this program: {e}")))?;
    install_in(Path::new(DIRECTORY), &program)?;
    NAMES.iter().for_each(|name| println!("{DIRECTORY}/{name} -> {}", program.display()));
    Ok(())
}

fn install_in(dir: &Path, program: &Path) -> Result<()> {
    let links = NAMES.map(|name| dir.join(name));
    let foreign = |link: &&std::path::PathBuf| {
        let target = std::fs::read_link(link);
        link.exists() && !target.is_ok_and(|target| target.ends_with("dfs-fuse"))
    };
    if let Some(link) = links.iter().find(foreign) {
        let text = format!("{} exists and is not ours: remove it first", link.display());
        return Err(Failure::system(text));
    }
    for link in links {
        let new = link.with_extension("new");
        let _ = std::fs::remove_file(&new);
        symlink(program, &new).and_then(|()| std::fs::rename(&new, &link)).map_err(|e| {
            Failure::system(format!("cannot create {}: {e} (run this as root)", link.display()))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_replace_older_ones_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for program in ["/old/dfs-fuse", "/new/dfs-fuse"] {
            install_in(dir.path(), Path::new(program)).unwrap();
            for name in NAMES {
                assert_eq!(std::fs::read_link(at(name)).unwrap(), Path::new(program));
            }
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), NAMES.len());
        std::fs::remove_file(at("mount.dfs")).unwrap();
        std::fs::write(at("mount.dfs"), "another program").unwrap();
        let refused = install_in(dir.path(), Path::new("/dfs-fuse")).unwrap_err();
        assert!(refused.message.contains("mount.dfs exists and is not ours"), "{refused}");
    }
}
