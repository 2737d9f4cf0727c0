//! `cp`, `mv`, `rm`, `mkdir`, `put` and `get` with random odd arguments, compared with coreutils.
//!
//! Each case has its own copy of a small tree. `DFS_SEED` selects a run, and `DFS_CASES` sets its
//! length. [`Case::reference`] adapts the coreutils command to each difference in docs/reference/cli.md.

use crate::world::{Outcome, World, run, serve_at};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

const CASES: u64 = 200;
/// A server imports the trees of its cases when it starts.
const CASES_PER_SERVER: usize = 40;
/// The current directory within the tree of a case. No argument leads further up than `..`.
const HERE: &str = "here";
const DIRECTORIES: [&str; 6] = ["d", "d/d", "e", "e/d", "e/g", "empty"];
const FILES: [&str; 9] = ["f", "g", "-x y", "d/f", "d/g", "d/d/f", "e/f", "e/d/f", "e/g/f"];
const LINKS: [(&str, &str); 5] =
    [("lf", "f"), ("ld", "d"), ("lost", "nowhere"), ("d/lf", "../g"), ("e/lf", "f")];
/// A socket stands for all special files: opening it fails, where opening a pipe would block.
/// It is on the local side only, because only a mount can create one on the server.
const SOCKET: &str = "socket";
/// A second name of `g`, on the server only.
const HARD_LINK: &str = "hard";
const OTHERS: [&str; 12] = [
    "", ".", "..", "new", "d/new", "new/new", "f/x", "ld/f", "d/../f", "new/../f", "f/../g", "d//f",
];
/// An argument that fails wherever it is used.
const IMPOSSIBLE: &str = "f/impossible/x";

type Tree = BTreeMap<PathBuf, String>;

/// Creates the tree of one side. Its files differ from all others in data and time.
fn create_tree(top: &Path, is_server: bool) {
    let here = top.join(HERE);
    for dir in DIRECTORIES {
        fs::create_dir_all(here.join(dir)).unwrap();
    }
    for (n, name) in (u64::from(is_server) * 100..).zip(FILES) {
        fs::write(here.join(name), format!("{n:03}")).unwrap();
        let file = File::open(here.join(name)).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000 + n)).unwrap();
        file.set_permissions(Permissions::from_mode([0o644, 0o600, 0o751][n as usize % 3]))
            .unwrap();
    }
    for (name, target) in LINKS {
        symlink(target, here.join(name)).unwrap();
    }
    if is_server {
        fs::hard_link(here.join("g"), here.join(HARD_LINK)).unwrap();
    } else {
        let (cwd, socket) = (rustix::fs::CWD, rustix::fs::FileType::Socket);
        rustix::fs::mknodat(cwd, here.join(SOCKET), socket, 0o644.into(), 0).unwrap();
    }
}

/// The type, data and permissions of everything below a directory.
fn tree(top: &Path) -> Tree {
    let (mut found, mut dirs) = (Tree::new(), vec![top.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for path in dir.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            let meta = path.symlink_metadata().unwrap();
            let state = if meta.is_dir() {
                dirs.push(path.clone());
                "directory".into()
            } else if meta.is_file() {
                format!("{:o} {} {}", meta.mode(), meta.mtime(), fs::read_to_string(&path).unwrap())
            } else {
                path.read_link().map_or(SOCKET.into(), |to| format!("-> {}", to.display()))
            };
            found.insert(path.strip_prefix(top).unwrap().into(), state);
        }
    }
    found
}

fn argument(random: &mut StdRng) -> String {
    let name = match random.random_range(0..10) {
        0..3 => *DIRECTORIES.choose(random).unwrap(),
        3..6 => *FILES.choose(random).unwrap(),
        6 => LINKS.choose(random).unwrap().0,
        7 => *[SOCKET, HARD_LINK, "new", "new"].choose(random).unwrap(),
        _ => *OTHERS.choose(random).unwrap(),
    };
    // A suffix would turn these into the root directory, or lead out of the tree.
    let suffixes: &[&str] =
        if matches!(name, "" | "..") { &[""] } else { &["/", "/.", "/..", "//"] };
    format!(
        "{name}{}",
        if random.random_bool(0.25) { suffixes.choose(random).unwrap() } else { "" }
    )
}

#[derive(Debug)]
struct Case {
    /// The command with its option.
    verb: &'static str,
    arguments: Vec<String>,
}

impl Case {
    fn random(random: &mut StdRng) -> Case {
        let verbs = ["cp", "cp -r", "mv", "mv", "rm", "rm -r", "mkdir", "mkdir -p", "put", "get"];
        let verb = *verbs.choose(random).unwrap();
        let count = *[1, 1, 1, 2, 2, 3].choose(random).unwrap();
        let mut arguments: Vec<String> = (0..count).map(|_| argument(random)).collect();
        if count > 1 && random.random_bool(0.3) {
            let twins = [["d/f", "e/f"], ["f", "f"], ["d/d", "e/d"], ["d/.", "e/."], ["g", "e/g"]];
            arguments.splice(..2, twins.choose(random).unwrap().map(String::from));
        }
        if !verb.starts_with('r') && !verb.starts_with("mkdir") {
            let is_directory = count > 1 && random.random_bool(0.8);
            let directory = DIRECTORIES.choose(random).unwrap().to_string();
            arguments.push(if is_directory { directory } else { argument(random) });
        }
        Case { verb, arguments }
    }

    /// Reduces `cp -r d/. .`, which overwrites its own source `d/f`, to this one source. cp(1) reads
    /// in no fixed order, so the reference needs an untouched copy of it, which is returned.
    fn isolate_overlap(&mut self, server: &Path) -> Option<PathBuf> {
        let leads_to = |argument: &str, dir: &Path| {
            side_path(server, argument, true).canonicalize().ok() == dir.canonicalize().ok()
        };
        let (target, sources) = self.arguments.split_last().filter(|_| self.verb == "cp -r")?;
        let source = sources.iter().find(|source| {
            last_name(source.as_ref()).is_none() && leads_to(source, &server.join("d"))
        })?;
        if !leads_to(target, server) {
            return None;
        }
        self.arguments = vec![source.clone(), target.clone()];
        let copy = server.parent()?.with_extension("copy");
        create_tree(&copy, true);
        Some(copy.join(HERE).join("d/."))
    }

    /// Runs the coreutils command on the stand-ins for the two sides. Returns whether it succeeded.
    fn reference(&mut self, server: &Path, local: &Path) -> bool {
        let untouched = self.isolate_overlap(server);
        let (from, to) = match self.verb {
            "put" => (local, server),
            "get" => (server, local),
            _ => (server, server),
        };
        let has_target = !self.verb.starts_with('r') && !self.verb.starts_with("mkdir");
        let (sources, target) =
            self.arguments.split_at(self.arguments.len() - usize::from(has_target));
        // An empty local path is a usage error.
        if self.verb == "put" && sources.contains(&String::new()) {
            return false;
        }
        let mut command: Vec<&str> = match self.verb {
            "cp" => vec!["cp", "-P", "--preserve=mode,timestamps"],
            "cp -r" | "put" | "get" => vec!["cp", "-RP", "--preserve=mode,timestamps"],
            // `dfs rm` removes an empty directory.
            "rm" => vec!["rm", "-d"],
            verb => verb.split(' ').collect(),
        };
        let on = |side: &Path, argument: &str| side_path(side, argument, side == server);
        let mut sources: Vec<PathBuf> = sources.iter().map(|source| on(from, source)).collect();
        sources = untouched.map_or(sources, |source| vec![source]);
        let target = target.first().map(|target| on(to, target));
        if let Some(target) = &target {
            // A link on the server is only a name, and a directory is not copied into its namesake.
            let is_link = to == server && target.is_symlink();
            if is_link || command[0] == "cp" && has_same_name(&sources, target) {
                command.push("-T");
            }
            if command[0] == "cp" && !adapt_copy(&mut sources, target, is_link, server) {
                return false;
            }
        }
        if self.verb == "mkdir -p" {
            sources
                .iter_mut()
                .filter(|path| path.is_symlink())
                .for_each(|path| *path = server.join(IMPOSSIBLE));
        }
        let sockets =
            |top: &Path| tree(top.parent().unwrap()).into_iter().filter(|(_, kind)| kind == SOCKET);
        let before: Tree = sockets(to).collect();
        let succeeded = invoke(&command, &sources, target.as_deref());
        // Special files within a directory are skipped, and the exit code is 1.
        let copied: Vec<_> = sockets(to)
            .filter(|(path, _)| command[0] == "cp" && !before.contains_key(path))
            .collect();
        copied.iter().for_each(|(path, _)| fs::remove_file(to.with_file_name(path)).unwrap());
        succeeded && copied.is_empty()
    }

    fn dfs(&self, world: &World, number: usize, local: &Path) -> Outcome {
        let mut command = world.dfs(self.verb);
        let source = format!("unix:{}/s:/{number}/{HERE}", world.base_dir.display());
        run(command.arg("--").args(&self.arguments).env("DFS_SERVER", source).current_dir(local))
    }
}

/// Runs a coreutils command. cp(1) refuses a directory that contains an earlier source, because it
/// takes the second visit for a hard link; so such a source starts another invocation.
fn invoke(command: &[&str], sources: &[PathBuf], target: Option<&Path>) -> bool {
    let directory =
        |path: &PathBuf| path.canonicalize().ok().filter(|_| path.is_dir() && !path.is_symlink());
    let contains_earlier = |n: &usize| {
        let mut earlier = sources[..*n].iter().filter_map(directory);
        directory(&sources[*n]).is_some_and(|dir| earlier.any(|other| other.starts_with(&dir)))
    };
    let splits = command[0] == "cp" && !command.contains(&"-T") && target.is_some_and(Path::is_dir);
    let last = (1..sources.len()).filter(|_| splits).rfind(contains_earlier).unwrap_or(0);
    let earlier_succeeded = last == 0 || invoke(command, &sources[..last], target);
    let mut reference = Command::new(command[0]);
    reference.args(&command[1..]).arg("--").args(&sources[last..]).args(target);
    run(&mut reference).code == 0 && earlier_succeeded
}

/// An argument as an absolute path. On the server, one that follows a symbolic link fails.
fn side_path(here: &Path, argument: &str, is_server: bool) -> PathBuf {
    let follows_link =
        argument.match_indices('/').any(|(at, _)| here.join(&argument[..at]).is_symlink());
    match argument {
        "" => PathBuf::new(),
        _ if is_server && follows_link => here.join(IMPOSSIBLE),
        _ => here.join(argument),
    }
}

/// The last name as it is written; none for `.` and `..`.
fn last_name(path: &Path) -> Option<&str> {
    let name = path.to_str()?.trim_end_matches('/').rsplit('/').next();
    name.filter(|name| !matches!(*name, "" | "." | ".."))
}

fn has_same_name(sources: &[PathBuf], target: &Path) -> bool {
    let [source] = sources else { return false };
    let is_directory = source.symlink_metadata().is_ok_and(|meta| meta.is_dir());
    is_directory && last_name(source).is_some() && last_name(source) == last_name(target)
}

/// Replaces the sources that `dfs` refuses before it copies anything. False: it refuses the target.
fn adapt_copy(sources: &mut [PathBuf], target: &Path, is_link: bool, server: &Path) -> bool {
    let existing = target.canonicalize().ok().or_else(|| target.parent()?.canonicalize().ok());
    let is_special = |path: &Path| {
        path.symlink_metadata()
            .is_ok_and(|meta| !meta.is_dir() && !meta.is_file() && !meta.is_symlink())
    };
    for source in sources.iter_mut().filter(|source| !source.is_symlink()) {
        let contains_target = source.is_dir()
            && existing.as_ref().is_some_and(|dir| dir.starts_with(source.canonicalize().unwrap()));
        if contains_target || is_special(source) || is_link {
            *source = server.join(IMPOSSIBLE);
        }
    }
    !is_special(target)
}

/// The tree of a case on the server.
fn served(world: &World, number: usize) -> Tree {
    let output = run(&mut world.dfs(&format!("get /{number} copy-{number}")));
    let has_only_notices = output.stderr.lines().all(|line| line.contains("its hard links"));
    assert!(output.code == 0 && has_only_notices, "{output:?}");
    tree(&world.base_dir.join(format!("copy-{number}")))
}

fn differences(expected: &Tree, found: &Tree) -> Vec<String> {
    let paths = expected.keys().chain(found.keys().filter(|path| !expected.contains_key(*path)));
    let differing = paths.filter(|path| expected.get(*path) != found.get(*path));
    differing
        .map(|path| format!("{path:?}: {:?}, not {:?}", found.get(path), expected.get(path)))
        .collect()
}

/// Runs cases on a new server, and describes those that differ. Counts those that must succeed.
fn compare(cases: &mut [Case], succeeded: &mut usize) -> Vec<String> {
    let base_dir = World::without_server().base_dir;
    for number in 0..cases.len() {
        create_tree(&base_dir.join(format!("import/{number}")), true);
    }
    let server = serve_at(
        &base_dir,
        &format!("unix:{}/s", base_dir.display()),
        "--import import --durability relaxed",
    );
    let world = World { base_dir, server };
    let mut wrong = Vec::new();
    for (number, case) in cases.iter_mut().enumerate() {
        let [server, model, local] = ["import", "model", "local"]
            .map(|side| world.base_dir.join(format!("{side}/{number}")));
        create_tree(&model, false);
        create_tree(&local, false);
        let expected = case.reference(&server.join(HERE), &model.join(HERE));
        let output = case.dfs(&world, number, &local.join(HERE));
        let mut found = differences(&tree(&server), &served(&world, number));
        found.extend(differences(&tree(&model), &tree(&local)));
        let codes: &[i32] = if expected { &[0] } else { &[1, 2] };
        let has_only_notices = output.stderr.lines().all(|line| line.contains("is now private"));
        if !found.is_empty() || !codes.contains(&output.code) || has_only_notices != expected {
            wrong.push(format!("{case:?}: must succeed: {expected}; {output:?}; {found:?}"));
        }
        *succeeded += usize::from(expected);
    }
    wrong
}

#[test]
fn commands_with_odd_arguments_do_what_coreutils_do() {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let seed = variable("DFS_SEED").unwrap_or(1);
    let count = variable("DFS_CASES").unwrap_or(CASES);
    println!("replay with DFS_SEED={seed} DFS_CASES={count}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut cases: Vec<Case> = (0..count).map(|_| Case::random(&mut random)).collect();
    let mut succeeded = 0;
    let wrong: Vec<String> = cases
        .chunks_mut(CASES_PER_SERVER)
        .flat_map(|cases| compare(cases, &mut succeeded))
        .collect();
    assert!(wrong.is_empty(), "seed {seed}:\n{}", wrong.join("\n"));
    assert!(succeeded >= cases.len() / 10, "too few cases have an effect: {succeeded}");
}
