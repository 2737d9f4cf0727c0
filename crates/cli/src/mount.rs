//! Runs the other dfs programs. This includes `dfs SOURCE DIR -o OPTIONS`, which mount.fuse(8)
//! calls for the file system type `fuse.dfs`.

use dfs_paths::failure::{Context, Failure, Result};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The program that mounts.
pub const FUSE: &str = "dfs-fuse";

/// Whether the arguments after the program name request a mount. `commands` take precedence.
pub fn is_requested<'a>(args: &[OsString], mut commands: impl Iterator<Item = &'a str>) -> bool {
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

/// Replaces this process with another dfs program. Returns only on failure.
pub fn exec_program(name: &str, args: &[OsString]) -> Result<()> {
    let error = program(name).args(args).exec();
    let hint = "this command needs it: install it next to dfs or in PATH";
    Err(Failure::of_system(name, &error).hint(hint))
}

/// Runs another dfs program with one option and returns its output.
pub fn output_of(name: &str, option: &str) -> Result<String> {
    let message = program(name).arg(option).output().about(name)?;
    match message.status.success() {
        true => Ok(String::from_utf8_lossy(&message.stdout).into_owned()),
        false => Err(Failure::new(name, format_args!("{option} failed with {}", message.status))),
    }
}

/// Finds a dfs program next to this executable, or else in `PATH`.
fn program(name: &str) -> Command {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(name));
    Command::new(beside.filter(|path| path.is_file()).unwrap_or_else(|| name.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_directory_and_options_request_a_mount() {
        let is_asked = |line: &str| {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            is_requested(&args, ["ls", "get"].into_iter())
        };
        assert!(is_asked("server:/ /mnt -o rw,dev,suid"));
        assert!(is_asked("server /mnt -orw"));
        assert!(!is_asked("ls /mnt -o rw"));
        assert!(!is_asked("lss /mnt"));
        assert!(!is_asked("--server x -o rw"));
        assert!(!is_asked("server -o rw"));
    }
}
