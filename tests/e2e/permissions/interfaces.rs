//! One table of operations runs as three users through every interface. The outcomes, the data,
//! and the owners, groups, modes and ACLs must be those of the same calls on the local disk.

use super::LIMIT;
use super::team::{Team, USERS};
use dfs_tests::{shell, world};
use std::collections::BTreeSet;
use std::path::Path;

/// The kinds of directories in which each operation runs, and the commands that set them up.
const DIRECTORIES: [(&str, &str); 3] = [
    ("setgid", "chmod 2775 ."),
    ("sticky", "chmod 1777 ."),
    ("acl", "chmod 2775 .; setfacl -m u:carol:rwx,d:u:carol:rwx,d:g::rwx,d:o::- ."),
];

/// The entries of each directory. They belong to alice.
const ENTRIES: &str = "
    echo old | tee shared readonly >/dev/null; mkdir -m 2775 sub
    chown alice:lab . readonly sub; chown alice:grants shared
    chmod 664 shared; setfacl -m u:carol:rw shared";

/// An operation in each interface; empty if the interface lacks it. `$d` is its directory on the
/// server, and `$in/MODE` is a local file with that mode.
struct Operation {
    name: &'static str,
    /// Root's commands that prepare it.
    setup: &'static str,
    umask: &'static str,
    calls: &'static str,
    command: &'static str,
    /// A line for `dfs txn`.
    transaction: &'static str,
    http: &'static str,
    sync: InSync,
}

/// What sync does after the calls were made in its local directory.
#[derive(Clone, Copy, PartialEq)]
enum InSync {
    Repeats,
    /// It also succeeds if only the owner could repeat them.
    RepeatsOrSkips,
    /// It cannot recognize them.
    Unsupported,
}

const NONE: Operation = Operation {
    name: "",
    setup: ":",
    umask: "022",
    calls: "",
    command: "",
    transaction: "",
    http: "",
    sync: InSync::Repeats,
};

const OPERATIONS: [Operation; 12] = [
    Operation { name: "create", calls: "echo new >f", http: "PUT files/$d/f -T $in/644", ..NONE },
    Operation {
        name: "copy",
        calls: "cp $in/640 f",
        command: "put $in/640 /$d/f",
        transaction: "put $in/640 /$d/f",
        ..NONE
    },
    Operation {
        name: "mkdir",
        calls: "mkdir new",
        command: "mkdir /$d/new",
        transaction: "mkdir /$d/new",
        http: "POST directories/$d/new",
        ..NONE
    },
    Operation {
        name: "umask",
        umask: "077",
        calls: "mkdir new",
        command: "mkdir /$d/new",
        transaction: "mkdir /$d/new",
        sync: InSync::Unsupported,
        ..NONE
    },
    Operation {
        name: "write",
        calls: "echo new >shared",
        command: "put $in/664 /$d/shared",
        transaction: "put $in/664 /$d/shared",
        http: "PUT files/$d/shared -T $in/664",
        ..NONE
    },
    Operation {
        name: "write-readonly",
        calls: "echo new >readonly",
        command: "put $in/644 /$d/readonly",
        transaction: "put $in/644 /$d/readonly",
        http: "PUT files/$d/readonly -T $in/644",
        ..NONE
    },
    Operation {
        name: "read",
        setup: "chmod 660 shared",
        calls: "cat shared",
        command: "cat /$d/shared",
        http: "GET files/$d/shared",
        ..NONE
    },
    Operation {
        name: "remove",
        calls: "rm -f readonly",
        command: "rm /$d/readonly",
        transaction: "rm /$d/readonly",
        http: "DELETE files/$d/readonly",
        ..NONE
    },
    Operation {
        name: "remove-closed",
        setup: "chmod 700 sub",
        calls: "rm -rf sub",
        command: "rm -r /$d/sub",
        http: "DELETE files/$d/sub?recursive=true",
        sync: InSync::Unsupported,
        ..NONE
    },
    Operation {
        name: "rename",
        calls: "mv shared moved",
        command: "mv /$d/shared /$d/moved",
        transaction: "mv /$d/shared /$d/moved",
        http: r#"POST move -H Content-Type:application/json \
            -d "{\"from\":\"/$d/shared\",\"to\":\"/$d/moved\"}""#,
        ..NONE
    },
    Operation {
        name: "replace",
        calls: "mv -f readonly shared",
        command: "mv /$d/readonly /$d/shared",
        transaction: "mv /$d/readonly /$d/shared",
        http: r#"POST move -H Content-Type:application/json \
            -d "{\"from\":\"/$d/readonly\",\"to\":\"/$d/shared\"}""#,
        sync: InSync::Unsupported,
        ..NONE
    },
    Operation {
        name: "chmod",
        calls: "chmod g-w sub",
        transaction: "chmod 2755 /$d/sub",
        http: r#"POST transactions -H Content-Type:application/json \
            -d "{\"changes\":[{\"do\":\"chmod\",\"path\":\"/$d/sub\",\"mode\":\"2755\"}]}""#,
        sync: InSync::RepeatsOrSkips,
        ..NONE
    },
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Interface {
    PersonalMount,
    HostMount,
    Command,
    Transaction,
    Http,
    Sync,
}

impl Interface {
    /// The shell command for an operation, if this interface has it.
    fn command(self, operation: &Operation) -> Option<String> {
        let (text, before, after) = match self {
            Interface::Sync if operation.sync == InSync::Unsupported => return None,
            Interface::Command => (operation.command, "dfs ", ""),
            Interface::Transaction => (operation.transaction, "echo ", " | dfs txn -"),
            Interface::Http => (operation.http, "http ", ""),
            _ => (operation.calls, "cd $cell; ", ""),
        };
        (!text.is_empty()).then(|| format!("umask {}; {before}{text}{after}", operation.umask))
    }

    /// Its rows of the table: their directories, the setup of those, and their operations.
    fn cells(self) -> Vec<(String, &'static str, &'static Operation)> {
        let operations = OPERATIONS.iter().filter(|it| self.command(it).is_some());
        let cells = |it: &'static Operation| {
            DIRECTORIES.map(|(kind, setup)| (format!("{}-in-{kind}", it.name), setup, it))
        };
        operations.flat_map(cells).collect()
    }

    /// A script that creates one tree for each user.
    fn seed(self) -> String {
        let mut script = format!("mkdir entries alice; (cd entries; {ENTRIES})\n");
        for (cell, setup, operation) in self.cells() {
            let setup = format!("cd alice/{cell}; {setup}; {}", operation.setup);
            script += &format!("cp -a entries alice/{cell}; ({setup})\n");
        }
        script + "cp -a alice bob; cp -a alice carol"
    }

    /// A script that runs the rows through the interface `how`, and prints their outcomes.
    fn script(self, how: Interface, user: &str, inputs: &Path) -> String {
        let mut script = format!("in={inputs:?}; test $(id -u) != 1000 || in=$in/laptop\n");
        for (cell, _, operation) in self.cells() {
            let command = how.command(operation).expect("it has this row");
            script += &format!(
                "cell={cell} d={user}/{cell}
                 if ({command}) >/dev/null 2>&1; then echo $d succeeds; else echo $d fails; fi\n"
            );
        }
        script
    }

    /// Runs the table as a user, and returns the outcomes.
    fn run(self, team: &Team<'_>, user: &str, inputs: &Path) -> String {
        let script = self.script(self, user, inputs);
        let script = match self {
            Interface::HostMount => return team.as_account(user, team.host.at(user), &script),
            Interface::PersonalMount => format!(
                "mkdir m; dfs-fuse $DFS_SERVER m; trap 'cd; fusermount3 -uz m' EXIT
                 cd m/{user}; {script}"
            ),
            Interface::Http => format!("{}\n{script}", team.http_function(user)),
            Interface::Command | Interface::Transaction => script,
            // An operation has failed if sync reports one of its paths.
            Interface::Sync => format!(
                "mkdir local; cd local; dfs sync . --remote /{user} --once >/dev/null 2>&1 || :
                 ({script}) >/dev/null; dfs sync . --once >/dev/null 2>../errors || :
                 for cell in *; do
                     if grep -v 'not copied' ../errors | grep -q \" $cell/\"
                     then echo {user}/$cell fails; else echo {user}/$cell succeeds; fi
                 done"
            ),
        };
        team.on_laptop(user, &script)
    }
}

/// One line for the permissions of each entry of the users' trees, and one for its data.
fn describe(top: &Path) -> Vec<String> {
    let script = "getfacl -RnE alice bob carol; grep -r '' alice bob carol | sed G";
    let text = shell::script(LIMIT, top, script);
    text.split_terminator("\n\n").map(|entry| entry.replace('\n', " ")).collect()
}

fn compare_with_the_local_disk(interface: Interface) {
    world::run(LIMIT, move |w| {
        let (team, inputs) = (Team::new(w, &interface.seed()), w.subdirectory("inputs"));
        let disk = w.dir().join("seed");
        let (mut expected, mut found) = (BTreeSet::new(), BTreeSet::new());
        // Each user must be able to read a file of mode 640. Those of the laptops are plain.
        let create =
            "chmod 755 .; for mode in 640 644 664; do echo new >$mode; chmod $mode $mode; done
                      mkdir -m 755 laptop; cp -p 6* laptop; chown 1000:1000 laptop/*
                      setfacl -m u:alice:r,u:bob:r,u:carol:r 640";
        shell::script(LIMIT, &inputs, create);
        std::thread::scope(|scope| {
            let (team, inputs) = (&team, &inputs);
            let runs = USERS.map(|user| scope.spawn(move || interface.run(team, user, inputs)));
            for (user, run) in USERS.into_iter().zip(runs) {
                let calls = interface.script(Interface::HostMount, user, inputs);
                let outcomes = team.as_account(user, disk.join(user), &calls);
                for (line, (_, _, operation)) in outcomes.lines().zip(interface.cells()) {
                    let skips =
                        interface == Interface::Sync && operation.sync == InSync::RepeatsOrSkips;
                    expected.insert(if skips {
                        line.replace("fails", "succeeds")
                    } else {
                        line.into()
                    });
                }
                found.extend(run.join().unwrap().lines().map(String::from));
            }
        });
        let (cells, failures) =
            (expected.len(), expected.iter().filter(|it| it.ends_with("fails")).count());
        assert!(
            0 < failures && failures < cells / 2,
            "{failures} of {cells} operations fail on the disk"
        );
        expected.extend(describe(&disk));
        found.extend(describe(team.host.path()));
        let [missing, wrong] =
            [expected.difference(&found), found.difference(&expected)].map(Vec::from_iter);
        assert!(expected == found, "on the disk: {missing:#?}\nthrough {interface:?}: {wrong:#?}");
        w.say(format_args!("{cells} operations, of which {failures} are refused"));
    });
}

#[test]
fn personal_mount_follows_the_permission_rule() {
    dfs_fixtures::require_program("fusermount3");
    compare_with_the_local_disk(Interface::PersonalMount);
}

#[test]
fn host_mount_follows_the_permission_rule() {
    compare_with_the_local_disk(Interface::HostMount);
}

#[test]
fn command_follows_the_permission_rule() {
    compare_with_the_local_disk(Interface::Command);
}

#[test]
fn transaction_follows_the_permission_rule() {
    compare_with_the_local_disk(Interface::Transaction);
}

#[test]
fn http_follows_the_permission_rule() {
    compare_with_the_local_disk(Interface::Http);
}

#[test]
fn sync_follows_the_permission_rule() {
    compare_with_the_local_disk(Interface::Sync);
}
