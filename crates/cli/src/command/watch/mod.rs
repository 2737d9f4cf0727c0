//! `dfs watch`: the changes of a tree, as they happen.

mod known;

use super::live::until_ended;
use super::stat::to_json;
use crate::client::{Client, Told};
use crate::failure::{Failure, Result};
use crate::output::Output;
use crate::path::TreePath;
use crate::progress::Progress;
use clap::Args;
use dfs_core::Code;
use dfs_core::attr::Kind;
use known::{Change, Known, What};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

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
    let dir = match is_dir {
        true => path.clone(),
        false => TreePath::new(here, &[args.path.as_bytes(), b"/.."].concat()),
    };
    let mut known = match is_dir {
        true => Known::default(),
        false => Known::of_one(path.name()),
    };
    let at = |below: &[u8]| if is_dir { path.below(below) } else { path.clone() };
    let mut out = Output::new();
    let show = |told| {
        for change in known.learn(told) {
            match args.json {
                true => out.json_line(&object(&change, at))?,
                false => out.name_line(&line(&change, at))?,
            }
        }
        out.flush()
    };
    until_ended(listen(client, (&dir, !is_dir), show)).await
}

/// Reads the watch stream, reconnecting after a server restart. `flat` excludes subdirectories.
async fn listen(
    client: &Client,
    (dir, flat): (&TreePath, bool),
    mut show: impl FnMut(Told) -> Result<()>,
) -> Result<()> {
    let (stderr, mut is_away) = (Progress::none(), false);
    loop {
        let mut watch = client.watch(dir, flat).await;
        let error = loop {
            let told = match &mut watch {
                Ok(watch) => watch.next().await,
                Err(error) => break error.clone(),
            };
            match told {
                Ok(told) => {
                    if told.complete && std::mem::take(&mut is_away) {
                        stderr.say(
                            "dfs: the server is back; reporting the changes since the disconnect\n",
                        );
                    }
                    show(told)?;
                }
                Err(error) => break error,
            }
        };
        if error.code != Code::Unavailable {
            return Err(Failure::of_server(dir, &error));
        }
        if !std::mem::replace(&mut is_away, true) {
            stderr.say("dfs: the server does not answer; waiting for it\n");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn line(change: &Change, at: impl Fn(&[u8]) -> TreePath) -> Vec<u8> {
    let word = format!("{:<8}", change.what.word());
    let path = at(&change.path).written;
    match &change.what {
        What::Moved { from } => [word.as_bytes(), &at(from).written, b" -> ", &path].concat(),
        _ => [word.as_bytes(), &path].concat(),
    }
}

fn object(change: &Change, at: impl Fn(&[u8]) -> TreePath) -> Value {
    let path = at(&change.path);
    let mut object = match &change.attr {
        Some(attr) => to_json(&path, attr),
        None => json!({ "path": String::from_utf8_lossy(&path.absolute()) }),
    };
    object["change"] = change.what.word().into();
    if let What::Moved { from } = &change.what {
        object["from"] = String::from_utf8_lossy(&at(from).absolute()).into();
    }
    object
}
