//! What `dfs-fuse --help` prints.

use crate::options::table::{Row, SECTIONS};

/// The text before the mount options.
const HEAD: &str = "\
Mount a dfs file system

Usage:
  dfs-fuse SOURCE MOUNTPOINT [-o OPTIONS] [-f]
  mount -t dfs SOURCE MOUNTPOINT [-o OPTIONS]
  umount MOUNTPOINT
  dfs-fuse --upgrade MOUNTPOINT [PROGRAM]
  dfs-fuse --caches [--remove DAYS]
  dfs-fuse --install-helpers

SOURCE is HOST[:PORT][/DIR] or unix:/SOCKET[:/DIR]; IPv6 addresses go in brackets, and a colon may
precede /DIR. The default port is 7440.

Arguments:
  -o, --options OPTIONS  options separated by commas, see below
  -f, --foreground       stay in the foreground and log to stderr
  --upgrade              move a running mount to this program, or to PROGRAM
  --caches               list unused caches in the default directory; with --remove DAYS, remove
                         those unused for that long, unless they may hold unsaved data
  --install-helpers      create the helper links in /sbin for mount(8) and umount(8)
  -V, --version          print the version
  -h, --help             print this help
";

/// The text after them.
const TAIL: &str = "
SIZE is in bytes, or as in 20G. TIME is in seconds, or as in 30s, 5m or 1h.
Exit status as in mount(8): 0 success, 1 usage, 2 system error, 4 internal error, 32 mount failed.
";

/// The columns before a description, and those of a line.
const INDENT: usize = 24;
const WIDTH: usize = 100;

/// The help text.
pub fn text() -> String {
    let sections = SECTIONS.iter().map(|(heading, rows)| {
        format!("\n{heading}:\n{}", rows.iter().map(describe).collect::<String>())
    });
    format!("{HEAD}{}{TAIL}", sections.collect::<String>())
}

/// The lines of one row. Its description starts a new line if the spellings leave no room.
fn describe(row: &Row) -> String {
    let mut spellings = Vec::<String>::new();
    for &(spelling, _) in row.spellings {
        // A flag that may also have a value is shown once.
        match (spellings.last_mut(), spelling.split_once('=')) {
            (Some(flag), Some((key, value))) if flag == key => *flag += &format!("[={value}]"),
            _ => spellings.push(spelling.into()),
        }
    }
    let mut lines = vec![format!("  {:<1$} ", spellings.join(", "), INDENT - 3)];
    let mut room = if lines[0].len() > INDENT { 0 } else { WIDTH - INDENT };
    for word in row.description.split_whitespace().map(without_markup) {
        if word.len() >= room {
            lines.push(" ".repeat(INDENT));
            room = WIDTH - INDENT;
        }
        room = room.saturating_sub(word.len() + 1);
        *lines.last_mut().expect("the first line") += &format!(" {word}");
    }
    lines.iter().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// A word of Markdown without backticks, link brackets and a link target.
fn without_markup(word: &str) -> String {
    let (text, target) = word.split_once("](").unwrap_or((word, ""));
    let after = target.split_once(')').map_or("", |(_, after)| after);
    text.replace(['[', '`'], "") + after
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_is_wrapped_plain_text() {
        let help = text();
        assert!(help.lines().all(|line| line.len() <= WIDTH), "{help}");
        assert!(!help.contains('`') && !help.contains(".md"), "{help}");
        assert!(help.contains("\n  ro, rw                 Read-only or read-write. Default: rw\n"));
        assert!(help.contains("(sequential consistency)."), "{help}");
    }
}
