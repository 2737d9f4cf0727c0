//! The top-level help, which lists the commands in groups.

use clap::Command;
use std::fmt::Write;

/// Headings and their commands.
const GROUPS: &[(&str, &[&str])] = &[
    ("Files", &["ls", "find", "stat", "cat", "cp", "mv", "rm", "mkdir", "txn", "du", "df"]),
    ("Permissions", &["chown", "chmod"]),
    ("Undo", &["trash", "versions", "snapshot", "history"]),
    ("Transfers", &["get", "put", "sync", "watch"]),
    ("This machine", &["login", "status", "why", "cache", "recovered"]),
    ("Monitoring", &["health", "top", "clients", "leases", "locks", "who-has"]),
    ("Maintenance", &["backup", "restore", "fsck", "scrub", "gc", "stores", "quota"]),
];

/// Replaces the flat list of commands, which is all that clap can print.
pub fn grouped(definition: Command) -> Command {
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        // Writing to a `String` cannot fail.
        let _ = writeln!(template, "\n{heading}:");
        for command in names.iter().filter_map(|name| definition.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            let _ = writeln!(template, "  {name:<10} {about}");
        }
    }
    definition.help_template(template + "\nOptions:\n{options}{after-help}")
}

#[test]
fn every_command_is_in_one_group() {
    let definition = <crate::cli::Cli as clap::CommandFactory>::command();
    let shown = definition.get_subcommands().filter(|command| !command.is_hide_set());
    let mut commands: Vec<_> = shown.map(Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}
