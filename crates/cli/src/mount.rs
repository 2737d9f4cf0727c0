//! `dfs SOURCE DIR -o OPTIONS`: mount.fuse(8) calls a program of this name for the type `fuse.dfs`. And the
//! other programs of dfs.

use crate::failure::{Failure, Result};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The program that mounts.
pub const FUSE: &str = "dfs-fuse";

/// Whether the arguments behind the program's name ask for a mount. `commands` win.
pub fn is_asked<'a>(args: &[OsString], mut commands: impl Iterator<Item = &'a str>) -> bool {
    let is_option = |arg: &OsString| arg.as_bytes().starts_with(b"-");
    match args {
        [source, dir, rest @ ..] => {
            !is_option(source)
                && !is_option(dir)
                && rest.iter().any(|arg| arg.as_bytes().starts_with(b"-o"))
                && !commands.any(|command| source == OsStr::new(command))
        }
        _ => false,
    }
}

/// Becomes another program of dfs. Returns if there is none.
pub fn become_it(name: &str, args: &[OsString]) -> Result<()> {
    let error = program(name).args(args).exec();
    let hint = "it does this: install it beside dfs or into PATH";
    Err(Failure::of_system(name, &error).hint(hint))
}

/// What another program of dfs says when it is asked with an option.
pub fn ask(name: &str, option: &str) -> Result<String> {
    let said = program(name).arg(option).output();
    let said = said.map_err(|error| Failure::of_system(name, &error))?;
    match said.status.success() {
        true => Ok(String::from_utf8_lossy(&said.stdout).into_owned()),
        false => Err(Failure::new(name, format_args!("{option} ends with {}", said.status))),
    }
}

/// A program of dfs: the one beside this one, else that in `PATH`.
fn program(name: &str) -> Command {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(name));
    Command::new(beside.filter(|path| path.is_file()).unwrap_or_else(|| name.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_is_asked_for_by_source_directory_and_options() {
        let is_asked = |line: &str| {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            is_asked(&args, ["ls", "get"].into_iter())
        };
        assert!(is_asked("server:/ /mnt -o rw,dev,suid"));
        assert!(is_asked("server /mnt -orw"));
        assert!(!is_asked("ls /mnt -o rw"));
        assert!(!is_asked("lss /mnt"));
        assert!(!is_asked("--server x -o rw"));
        assert!(!is_asked("server -o rw"));
    }
}
