//! The command line, in the four forms in which the program is called:
//!
//! * `dfs-fuse SOURCE MOUNTPOINT [-o OPTIONS] [-f]` by people and service managers,
//! * `dfs-fuse SOURCE MOUNTPOINT -o rw,...,dev,suid` by mount.fuse3(8),
//! * `mount.fuse.dfs SOURCE MOUNTPOINT [-sfnv] [-o OPTIONS]` by mount(8), where `-f` means "fake",
//! * `umount.fuse.dfs MOUNTPOINT [-flnrv]` by umount(8), where `-f` means "force".

use crate::command::source::{self, Source};
use crate::exit::{Failure, Result};
use crate::options::Options;
use lexopt::Arg::{Long, Short, Value};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// What the program was asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Print the help.
    Help,
    /// Print the version.
    Version,
    /// Mount, or change a mount.
    Mount(Box<MountArgs>),
    /// Unmount.
    Unmount(UnmountArgs),
    /// List the unused caches, and remove those unused for this many days.
    Caches(Option<u64>),
    /// Install the helpers through which mount(8) finds this program.
    InstallHelpers,
}

/// The arguments of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountArgs {
    /// The source as written.
    pub source_text: String,
    /// The same, parsed.
    pub source: Source,
    /// The mount point.
    pub mountpoint: PathBuf,
    /// The parsed options.
    pub options: Options,
    /// The options as written, with all lists joined.
    pub option_text: String,
    /// Stay in the foreground.
    pub foreground: bool,
    /// Check everything but do not mount.
    pub fake: bool,
}

impl MountArgs {
    /// The source in the mount table, from which `dfs` learns the server. The table has no dfs
    /// options, so a source that names ZooKeeper gets its scheme.
    pub(crate) fn listed_source(&self) -> &str {
        if self.options.oracle.is_some() { &self.source.canonical } else { &self.source_text }
    }
}

/// The arguments of an unmount.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnmountArgs {
    /// The mount point.
    pub mountpoint: PathBuf,
    /// Fail all requests that wait.
    pub force: bool,
    /// Detach now, end when unused.
    pub lazy: bool,
    /// If it is busy, make it read-only.
    pub read_only: bool,
    /// Print progress.
    pub verbose: bool,
    /// The mount namespace of the mount point, if it is not the caller's: a process ID or a path.
    pub namespace: Option<OsString>,
}

/// Reads the arguments; the first is the name the program was called by.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Invocation> {
    let mut args = args.into_iter();
    let program = args.next().unwrap_or_default();
    let name = Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
    let parser = lexopt::Parser::from_args(args);
    if name.starts_with("umount.") {
        return unmount(parser);
    }
    mount(parser, name.starts_with("mount."))
}

/// `helper`: called by mount(8).
fn mount(mut parser: lexopt::Parser, helper: bool) -> Result<Invocation> {
    let mut lists = Vec::new();
    let mut places = Vec::new();
    let (mut foreground, mut fake, mut sloppy) = (false, false, false);
    while let Some(arg) = parser.next().map_err(usage_error)? {
        match arg {
            Short('h') | Long("help") => return Ok(Invocation::Help),
            Short('V') | Long("version") => return Ok(Invocation::Version),
            Short('o') | Long("options") => lists.push(text(parser.value().map_err(usage_error)?)?),
            Long("caches") if !helper => return caches(parser),
            Long("install-helpers") if !helper => return Ok(Invocation::InstallHelpers),
            Short('f') if helper => fake = true,
            Short('s') if helper => sloppy = true,
            Short('n' | 'v') if helper => {}
            Short('t') if helper => drop(parser.value().map_err(usage_error)?),
            Short('N') if helper => {
                return Err(Failure::usage(
                    "mount -N is not supported: run mount in that namespace, with nsenter(1)",
                ));
            }
            Short('f') | Long("foreground") => foreground = true,
            Value(value) => places.push(value),
            other => return Err(usage_error(other.unexpected())),
        }
    }
    let Ok([source, mountpoint]) = <[OsString; 2]>::try_from(places) else {
        return Err(Failure::usage(
            "give a source and a mount point: dfs-fuse SOURCE MOUNTPOINT [-o OPTIONS]",
        ));
    };
    let source_text = text(source)?;
    // The caller of a process in the foreground supervises it.
    let mut options = Options { restart: foreground.then_some(false), ..Options::default() };
    let option_text = lists.join(",");
    options.add(&option_text, sloppy)?;
    let source = match &options.oracle {
        Some(path) => source::parse_oracle(&source_text, path)?,
        None => source::parse(&source_text)?,
    };
    Ok(Invocation::Mount(Box::new(MountArgs {
        source,
        source_text,
        mountpoint: mountpoint.into(),
        options,
        option_text,
        foreground,
        fake,
    })))
}

fn caches(mut parser: lexopt::Parser) -> Result<Invocation> {
    let mut days = None;
    while let Some(arg) = parser.next().map_err(usage_error)? {
        match arg {
            Long("remove") => {
                let value = text(parser.value().map_err(usage_error)?)?;
                let wrong = || Failure::usage(format!("--remove {value}: write a number of days"));
                days = Some(value.parse().map_err(|_| wrong())?);
            }
            other => return Err(usage_error(other.unexpected())),
        }
    }
    Ok(Invocation::Caches(days))
}

fn unmount(mut parser: lexopt::Parser) -> Result<Invocation> {
    let mut args = UnmountArgs::default();
    let mut places = Vec::new();
    while let Some(arg) = parser.next().map_err(usage_error)? {
        match arg {
            Short('h') | Long("help") => return Ok(Invocation::Help),
            Short('V') | Long("version") => return Ok(Invocation::Version),
            Short('f') => args.force = true,
            Short('l') => args.lazy = true,
            Short('r') => args.read_only = true,
            Short('v') => args.verbose = true,
            Short('n') => {}
            Short('N') => args.namespace = Some(parser.value().map_err(usage_error)?),
            Short('t' | 'o') => drop(parser.value().map_err(usage_error)?),
            Value(value) => places.push(value),
            other => return Err(usage_error(other.unexpected())),
        }
    }
    let Ok([mountpoint]) = <[OsString; 1]>::try_from(places) else {
        return Err(Failure::usage("give one mount point: umount.fuse.dfs MOUNTPOINT [-flnrv]"));
    };
    args.mountpoint = mountpoint.into();
    Ok(Invocation::Unmount(args))
}

fn text(value: OsString) -> Result<String> {
    value
        .into_string()
        .map_err(|bytes| Failure::usage(format!("argument {bytes:?} is not valid UTF-8")))
}

fn usage_error(error: lexopt::Error) -> Failure {
    Failure::usage(format!("{error}: see dfs-fuse --help"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(line: &str) -> Result<Invocation> {
        parse(line.split(' ').map(OsString::from))
    }

    #[test]
    fn mount_outlives_its_daemon_unless_an_option_excludes_that() {
        for (arguments, restarts) in [
            ("-o rw", true),
            ("-o passthrough=off,write_back=off", true),
            ("-o norestart", false),
            ("-o passthrough=on", false),
            ("-o restart,passthrough=on", true),
            ("-f", false),
            ("-f -o restart=auto", true),
            ("-f -o restart=auto -o write_back=on", false),
        ] {
            let options = mounted(&format!("dfs-fuse h:/ /mnt {arguments}")).options;
            assert_eq!(options.restarts(), restarts, "{arguments}");
        }
    }

    fn mounted(line: &str) -> MountArgs {
        match run(line).unwrap_or_else(|e| panic!("{line}: {e}")) {
            Invocation::Mount(args) => *args,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn cli_forms_of_people_and_mount_helpers() {
        let by_hand = mounted("dfs-fuse h:1/d /mnt -o ro -f -o soft");
        assert!(by_hand.foreground && !by_hand.fake && by_hand.options.read_only);
        assert_eq!((by_hand.source_text.as_str(), by_hand.mountpoint), ("h:1/d", "/mnt".into()));

        let helper = mounted("/sbin/mount.fuse.dfs h:1 /mnt -s -f -n -v -o rw,never_heard");
        assert!(helper.fake && !helper.foreground && !helper.options.read_only);

        let by_fuse3 = mounted("/usr/bin/dfs-fuse h:1 /mnt -o rw,dev,suid");
        assert_eq!(by_fuse3.options.flags.dev, Some(true));
        assert_eq!(run("dfs-fuse --help"), Ok(Invocation::Help));
        assert_eq!(run("dfs-fuse --caches"), Ok(Invocation::Caches(None)));
        assert_eq!(run("dfs-fuse --caches --remove 30"), Ok(Invocation::Caches(Some(30))));
        assert_eq!(run("mount.fuse.dfs -V"), Ok(Invocation::Version));
    }

    #[test]
    fn cli_form_of_umount() {
        let args = UnmountArgs {
            mountpoint: "/mnt".into(),
            force: true,
            lazy: true,
            read_only: true,
            verbose: true,
            namespace: Some("/proc/7/fd/4".into()),
        };
        let line = "/sbin/umount.fuse.dfs /mnt -N /proc/7/fd/4 -n -l -f -v -r -t fuse.dfs";
        assert_eq!(run(line), Ok(Invocation::Unmount(args)));
    }

    #[test]
    fn cli_mistakes_are_named_in_one_line() {
        for (line, part) in [
            ("dfs-fuse", "give a source and a mount point"),
            ("dfs-fuse h:1", "give a source and a mount point"),
            ("dfs-fuse h:1 /a /b", "give a source and a mount point"),
            ("dfs-fuse h:1 /a -s", "'-s'"),
            ("dfs-fuse --caches --remove all", "write a number of days"),
            ("dfs-fuse h:1 /a --color", "'--color'"),
            ("dfs-fuse h:1 /a -o", "'-o'"),
            ("dfs-fuse :1 /a", "lacks a host"),
            ("dfs-fuse h:1 /a -o sofft", "did you mean 'soft'?"),
            ("mount.dfs h:1 /a -N /proc/1/ns/mnt", "nsenter"),
            ("umount.fuse.dfs", "give one mount point"),
            ("umount.fuse.dfs /a -x", "'-x'"),
        ] {
            let failure = run(line).unwrap_err();
            assert_eq!(failure.status, crate::exit::USAGE, "{line}");
            assert!(failure.message.contains(part), "{line}: {}", failure.message);
            assert!(!failure.message.contains('\n'));
        }
    }
}
