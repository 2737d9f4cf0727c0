//! `dfs status`

mod mount;

use super::health::blocks_queries;
use crate::args::Table;
use crate::mount_request::request_all;
use crate::same_server::{select_mounts, server_to_query};
use clap::Args;
use dfs_paths::client::Client;
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output};
use dfs_paths::{row, text};
use dfs_proto::json::{self, durability};
use dfs_proto::v1::{MountStatusReq, StatusRep};
use std::path::PathBuf;

/// `dfs status`
#[derive(Debug, Args)]
pub struct Status {
    /// Show the mount that contains this path [default: the current directory's mount, or all]
    pub path: Option<PathBuf>,
    #[command(flatten)]
    table: Table,
}

/// Shows the status of the server and the selected mounts. `named` is the server that the user
/// specified, if any. If the server is unreachable, shows the mounts and then fails.
pub async fn status(server: &str, args: &Status, named: Option<&str>) -> Result<()> {
    let mounts = Box::pin(select_mounts(args.path.as_deref(), named)).await;
    let (server, must_answer) =
        Box::pin(server_to_query(&mounts, server, args.path.as_deref(), named)).await;
    let (replies, mounts) =
        tokio::join!(query(server), request_all(mounts.clone(), MountStatusReq {}));
    let replies = match replies {
        Err(_) if !must_answer => None,
        replies => Some(replies),
    };
    let mut out = Output::default();
    if args.table.json {
        let mut status = match &replies {
            Some(Ok(Replies { status, clients, blocker })) => {
                let mut json = json::status(status, *clients);
                json["blocked_by"] = blocker.as_deref().into();
                json
            }
            _ => serde_json::json!({}),
        };
        status["server"] = replies.is_some().then_some(server).into();
        status["mounts"] = mounts.iter().map(mount::json).collect();
        out.json(&status)?;
    } else {
        let mut sections = Vec::new();
        if let Some(Ok(replies)) = &replies {
            sections.push(rows(server, replies));
        }
        sections.extend(mounts.iter().map(|mount| mount::rows(&out, mount)));
        for (at, rows) in sections.iter().enumerate() {
            if at > 0 {
                out.line("")?;
            }
            out.table(&[Left, Left], rows)?;
        }
    }
    out.flush()?;
    replies.transpose().map(drop)
}

/// The server's replies to the status queries.
struct Replies {
    status: StatusRep,
    /// The number of clients; only for operators.
    clients: Option<usize>,
    /// The failure of the database or the disk for which all calls wait.
    blocker: Option<String>,
}

async fn query(server: &str) -> Result<Replies> {
    let client = Client::connect(server, "status").await?;
    let clients = client.admin().sessions_if_permitted().await?.map(|sessions| sessions.len());
    let obstacles = client.admin().obstacles().await.unwrap_or_default();
    let blocker = obstacles.into_iter().find(blocks_queries).map(|check| check.found);
    Ok(Replies { status: client.admin().status().await?, clients, blocker })
}

fn rows(server: &str, Replies { status, clients, blocker }: &Replies) -> Vec<Vec<Vec<u8>>> {
    let state = match blocker {
        Some(cause) => format!("blocked: {}", text::safe(cause.as_bytes())),
        None if status.recovering => "waiting for clients to reconnect".into(),
        None => "ready".into(),
    };
    let up = text::millis(status.up_ms);
    let squash = if status.root_squash { "is nobody (--root-squash)" } else { "is root" };
    let (free, total) = (text::size(status.available_bytes), text::size(status.total_bytes));
    let mut rows = vec![
        row!["server", server],
        row!["state", state],
        row!["version", status.version.as_str()],
        row!["up", format!("{up}, start {} on this data", status.leader_epoch)],
        row!["durability", durability(status.relaxed)],
        row!["root of clients", squash],
        row!["space", format!("{free} free of {total}")],
        row!["inodes", status.inodes.to_string()],
    ];
    rows.extend(clients.map(|clients| row!["clients", clients.to_string()]));
    rows
}
