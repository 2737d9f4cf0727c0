//! `dfs watch`: the changes of a tree, as they happen.

mod tracker;

use super::live::until_ended;
use super::stat::to_json;
use clap::Args;
use dfs_core::Code;
use dfs_core::attr::Kind;
use dfs_paths::client::{Client, WatchUpdate};
use dfs_paths::failure::{Failure, Result};
use dfs_paths::output::Output;
use dfs_paths::path::TreePath;
use dfs_paths::progress::Progress;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use tracker::{Change, ChangeKind, Tracker};

/// Delay before reconnecting to an unreachable server.
const PAUSE: Duration = Duration::from_millis(500);

/// `dfs watch`
#[derive(Debug, Args)]
pub struct Watch {
    /// Print each change as a JSON object on a line of its own
    #[arg(long)]
    pub json: bool,
    /// Directory tree or file to watch
    #[arg(default_value = ".", hide_default_value = true)]
    pub path: OsString,
}

/// Prints changes until it is stopped.
pub async fn run(client: &Client, here: &[u8], args: &Watch) -> Result<()> {
    let path = client.resolve(here, &args.path).await?.without_dot();
    let is_dir = client.stat(&path).await?.attr.kind == Kind::Directory;
    // The server only watches directories, so for a file, watch its parent.
    let parent = TreePath::new(here, &[args.path.as_bytes(), b"/.."].concat());
    let (dir, mut known) = match is_dir {
        true => (path.clone(), Tracker::default()),
        false => (parent, Tracker::of_one(path.name())),
    };
    let at = |below: &[u8]| if is_dir { path.below(below) } else { path.clone() };
    let mut out = Output::default();
    let show = |update| {
        for change in known.apply(update) {
            match args.json {
                true => out.line(&object(&change, at).to_string())?,
                false => out.name_line(&line(&change, at))?,
            }
        }
        out.flush()
    };
    until_ended(listen(client, &dir, !is_dir, show)).await
}

/// Reads the watch stream, reconnecting after a server restart. `flat` excludes subdirectories.
async fn listen(
    client: &Client,
    dir: &TreePath,
    flat: bool,
    mut show: impl FnMut(WatchUpdate) -> Result<()>,
) -> Result<()> {
    let (stderr, mut is_unreachable) = (Progress::none(), false);
    loop {
        let error = match client.watch(dir, flat).await {
            Ok(mut watch) => loop {
                let update = match watch.next().await {
                    Ok(update) => update,
                    Err(error) => break error,
                };
                if update.complete && std::mem::take(&mut is_unreachable) {
                    stderr.eprint(
                        "dfs: the server is back; reporting the changes since the disconnect\n",
                    );
                }
                show(update)?;
            },
            Err(error) => error,
        };
        if error.code != Code::Unavailable {
            return Err(Failure::of_server(dir, &error));
        }
        if !std::mem::replace(&mut is_unreachable, true) {
            stderr.eprint("dfs: the server does not answer; waiting for it\n");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn line(change: &Change, at: impl Fn(&[u8]) -> TreePath) -> Vec<u8> {
    let word = format!("{:<8}", change.kind.label());
    let path = at(&change.path).written;
    match &change.kind {
        ChangeKind::Moved { from } => [word.as_bytes(), &at(from).written, b" -> ", &path].concat(),
        _ => [word.as_bytes(), &path].concat(),
    }
}

fn object(change: &Change, at: impl Fn(&[u8]) -> TreePath) -> Value {
    let path = at(&change.path);
    let mut object = match &change.attr {
        Some(attr) => to_json(&path, attr),
        None => json!({ "path": String::from_utf8_lossy(&path.absolute()) }),
    };
    object["change"] = change.kind.label().into();
    if let ChangeKind::Moved { from } = &change.kind {
        object["from"] = String::from_utf8_lossy(&at(from).absolute()).into();
    }
    object
}
