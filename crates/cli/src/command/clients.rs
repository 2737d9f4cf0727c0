//! `dfs clients`

use crate::args::Table;
use clap::{Args, Subcommand};
use dfs_paths::client::Client;
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::row;
use dfs_proto::json;

/// `dfs clients`
#[derive(Debug, Args)]
pub struct Clients {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    table: Table,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Declare an unreachable client dead, and release its locks, leases and removed files
    Drop {
        /// Its number in `dfs clients`
        session: u64,
    },
}

/// Lists the clients, or drops one.
pub async fn run(client: &Client, args: &Clients) -> Result<()> {
    let mut out = Output::default();
    if let Some(Action::Drop { session }) = args.action {
        let description = client.admin().drop_session(session).await?;
        let line = format!("dropped {description}");
        out.name_line(&out.name(line.as_bytes()))?;
        return out.flush();
    }
    let sessions = client.admin().sessions().await?;
    if args.table.json {
        return out.json(&sessions.iter().map(json::session).collect());
    }
    let mut rows = vec![row!["SESSION", "STATE", "PROMISES", "UNACKED", "CLIENT"]];
    for session in &sessions {
        let mut client = out.name(session.description.as_bytes()).into_owned();
        if session.recovered > 0 {
            client.extend(format!(", {} in its recovery area", session.recovered).bytes());
        }
        rows.push(row![
            session.sid.to_string(),
            session.state.as_str(),
            session.promises.to_string(),
            session.unacked.to_string(),
            client,
        ]);
    }
    out.table(&[Right, Left, Right, Right, Left], &rows)?;
    out.flush()
}
