//! `dfs top`: the current activity of each client.

use super::live::until_ended;
use crate::args::Table;
use clap::Args;
use dfs_paths::client::Client;
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use dfs_proto::v1::{ClientTraffic, TrafficRep};
use serde_json::json;
use std::collections::HashMap;
use std::time::Duration;

/// The interval over which rates are averaged.
const SPAN: Duration = Duration::from_secs(1);
/// Number of clients shown on a terminal, busiest first. They fit a 24-line screen.
const ROWS_MAX: usize = 20;
/// Moves the cursor to the top left and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

/// `dfs top`
#[derive(Clone, Copy, Debug, Args)]
pub struct Top {
    /// Print one sample and exit; implied by --json
    #[arg(long)]
    pub once: bool,
    #[command(flatten)]
    pub table: Table,
}

/// A client's activity per second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Rate {
    client: String,
    calls: u64,
    read: u64,
    written: u64,
}

/// Shows the activity of clients, refreshing every second.
pub async fn run(client: &Client, server: &str, args: Top) -> Result<()> {
    let once = args.once || args.table.json;
    let work = async {
        let mut out = Output::default();
        let mut before = client.admin().traffic().await?;
        loop {
            tokio::time::sleep(SPAN).await;
            let now = client.admin().traffic().await?;
            let rates = rates(&before, &now);
            before = now;
            let is_live = out.is_terminal() && !once;
            if is_live {
                out.line(&format!("{CLEAR}{server}, per second"))?;
            }
            show(&mut out, &rates, args.table, if is_live { ROWS_MAX } else { usize::MAX })?;
            out.flush()?;
            if once {
                return Ok(());
            }
        }
    };
    until_ended(work).await
}

/// The busy clients, the busiest first.
fn rates(before: &TrafficRep, now: &TrafficRep) -> Vec<Rate> {
    let ms = now.up_ms.saturating_sub(before.up_ms).max(1);
    let key = |client: &ClientTraffic| (client.sid, client.client.clone());
    let before: HashMap<_, _> = before.clients.iter().map(|c| (key(c), c)).collect();
    let rate = |now: &ClientTraffic| {
        let before = before.get(&key(now));
        let per_second = |count: fn(&ClientTraffic) -> u64| {
            let (now, before) = (count(now), before.map_or(0, |client| count(client)));
            // The counters reset when the server restarts.
            let more = now.checked_sub(before).unwrap_or(now);
            // Round up, so that activity never shows as zero.
            (more * 1000).div_ceil(ms)
        };
        Rate {
            client: now.client.clone(),
            calls: per_second(|client| client.calls),
            read: per_second(|client| client.read_bytes),
            written: per_second(|client| client.written_bytes),
        }
    };
    let mut rates: Vec<_> = now.clients.iter().map(rate).collect();
    rates.retain(|rate| rate.calls + rate.read + rate.written > 0);
    rates.sort_by_key(|rate| (u64::MAX - rate.read - rate.written, u64::MAX - rate.calls));
    rates
}

fn show(out: &mut Output, rates: &[Rate], table: Table, most: usize) -> Result<()> {
    if table.json {
        let line = |rate: &Rate| {
            json!({
                "client": rate.client,
                "calls_per_second": rate.calls,
                "read_bytes_per_second": rate.read,
                "written_bytes_per_second": rate.written,
            })
        };
        return out.json(&rates.iter().map(line).collect());
    }
    let sum = |count: fn(&Rate) -> u64| rates.iter().map(count).sum();
    let all = Rate {
        client: "total".into(),
        calls: sum(|rate| rate.calls),
        read: sum(|rate| rate.read),
        written: sum(|rate| rate.written),
    };
    let mut rows = vec![row!["CALLS/S", "READ/S", "WRITTEN/S", "CLIENT"]];
    for rate in rates.iter().take(most).chain([&all]) {
        rows.push(row![
            rate.calls.to_string(),
            text::size(rate.read),
            text::size(rate.written),
            out.name(rate.client.as_bytes()),
        ]);
    }
    out.table(&[Right, Right, Right, Left], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(up_ms: u64, clients: &[(u64, &str, u64, u64)]) -> TrafficRep {
        let client = |(sid, client, calls, read_bytes): &(u64, &str, u64, u64)| ClientTraffic {
            sid: *sid,
            client: (*client).into(),
            calls: *calls,
            read_bytes: *read_bytes,
            written_bytes: 0,
        };
        TrafficRep { up_ms, clients: clients.iter().map(client).collect() }
    }

    #[test]
    fn rates_are_per_second_and_sorted_busiest_first() {
        let before = traffic(1000, &[(1, "a", 5, 0), (2, "b", 70, 4000), (3, "idle", 9, 9)]);
        let now = traffic(
            3000,
            &[(1, "a", 105, 0), (2, "b", 71, 6000), (3, "idle", 9, 9), (0, "c", 3, 0)],
        );
        let found = rates(&before, &now);
        let found: Vec<_> = found.iter().map(|r| (r.client.as_str(), r.calls, r.read)).collect();
        assert_eq!(found, [("b", 1, 1000), ("a", 50, 0), ("c", 2, 0)]);
        // The server has restarted.
        let found = rates(&now, &traffic(500, &[(1, "a", 4, 0)]));
        assert!(found.len() == 1 && found[0].calls >= 4, "{found:?}");
    }
}
