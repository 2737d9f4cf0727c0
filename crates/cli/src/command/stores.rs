//! `dfs stores`: the file stores of a cluster.

use crate::args::Table;
use crate::same_server::overlap;
use clap::{Args, Subcommand};
use dfs_core::stores::MAINTENANCE_MAX;
use dfs_core::time::Timestamp;
use dfs_paths::client::Client;
use dfs_paths::failure::Result;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::{row, text};
use dfs_proto::json;
use dfs_proto::v1::{RebalanceProgress, StoresRep};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// `dfs stores`
#[derive(Debug, Args)]
pub struct Stores {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    table: Table,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Move all data off a store so that it can be shut down
    Drain {
        /// HOST:PORT of the store
        store: String,
        /// Stop draining, and let the store accept new data again
        #[arg(long)]
        undo: bool,
    },
    /// Let a store be down for a limited time without recreating its replicas elsewhere
    Maintenance {
        /// HOST:PORT of the store
        store: String,
        /// End the maintenance after this time, such as 90s, 10m or 2h; at most 24h
        #[arg(long = "for", value_name = "TIME", default_value = "30m", value_parser = downtime)]
        time: Duration,
        /// End the maintenance now
        #[arg(long, conflicts_with = "time")]
        undo: bool,
    },
}

fn downtime(typed: &str) -> std::result::Result<Duration, String> {
    let time = dfs_core::time::parse_duration(typed, &["s", "m", "min", "h"]);
    let time = time.filter(|time| !time.is_zero() && *time <= MAINTENANCE_MAX);
    time.ok_or_else(|| "expected a time from 1s to 24h, such as 10m".into())
}

/// Lists the stores, drains one, or sets its maintenance.
pub async fn run(client: &Client, args: &Stores) -> Result<()> {
    if let Some(Action::Drain { store, undo }) = &args.action {
        return drain(client, &Box::pin(registered(client, store)).await, *undo).await;
    }
    if let Some(Action::Maintenance { store, time, undo }) = &args.action {
        let store = Box::pin(registered(client, store)).await;
        client.admin().set_maintenance(&store, (!undo).then_some(*time)).await?;
        if !undo && client.admin().stores().await.is_ok_and(|stores| stores.replicas == 1) {
            eprintln!(
                "dfs: warning: with one replica, the data of a store is unavailable while it is down"
            );
        }
        return Ok(());
    }
    let stores = client.admin().stores().await?;
    let mut out = Output::default();
    if args.table.json {
        return out.json(&json::stores(&stores));
    }
    let mut rows = vec![row!["STATE", "COPIES", "STORED", "FREE", "GROUP", "STORE"]];
    for store in &stores.stores {
        rows.push(row![
            json::store_state_in(&stores, store),
            store.copies.to_string(),
            text::size(store.stored_bytes),
            text::size(store.free_bytes),
            out.name(store.group.as_bytes()),
            out.name(store.address.as_bytes()),
        ]);
    }
    out.table(&[Left, Right, Right, Right, Left, Left], &rows)?;
    match (stores.stores.is_empty(), stores.missing) {
        (true, _) if stores.planned > 0 => out.line("no file store is registered")?,
        (true, _) => out.line("the server stores all data locally")?,
        (_, 0) => {}
        (_, missing) => out.line(&format!(
            "{missing} objects or metadata records have fewer than {} replicas",
            stores.replicas
        ))?,
    }
    for window in &stores.maintenance {
        let is_up = stores.stores.iter().any(|store| store.address == window.store);
        let (store, state) =
            (text::safe(window.store.as_bytes()), if is_up { "registered" } else { "down" });
        let until = text::minute(Timestamp { seconds: window.until_s, ..Timestamp::default() });
        out.line(&format!("{store} is in maintenance until {until}, and is {state}"))?;
    }
    if stores.maintenance_overridden {
        out.line(
            "another store has failed, so replicas are recreated in spite of the maintenance",
        )?;
    }
    if let Some(line) = stores.rebalance.as_ref().and_then(rebalancing) {
        out.line(&line)?;
    }
    out.flush()
}

/// The address under which a store is registered. If not exactly one store has the same IP address
/// and port, `typed` is returned for the server to judge.
async fn registered(client: &Client, typed: &str) -> String {
    let stores = client.admin().stores().await.unwrap_or_default();
    let up = stores.stores.into_iter().map(|store| store.address);
    let known = BTreeSet::from_iter(up.chain(stores.maintenance.into_iter().map(|it| it.store)));
    if known.contains(typed) || typed.contains(',') {
        return typed.to_owned();
    }
    let matches = join_all(known.iter().map(|address| overlap(typed, address))).await;
    let mut same = known.into_iter().zip(matches).filter(|(_, is_same)| *is_same);
    match (same.next(), same.next()) {
        (Some((address, _)), None) => address,
        _ => typed.to_owned(),
    }
}

async fn drain(client: &Client, store: &str, undo: bool) -> Result<()> {
    client.admin().drain(store, undo).await?;
    let warnings = match client.admin().stores().await {
        Ok(stores) if undo => [None, shortage(&stores)],
        Ok(stores) => [down_store_warning(&stores, store), shortage(&stores)],
        // The drain has taken effect, so the command must not fail.
        Err(_) => [Some("cannot check the remaining stores; run `dfs health`".into()), None],
    };
    for warning in warnings.into_iter().flatten() {
        eprintln!("dfs: warning: {warning}");
    }
    Ok(())
}

/// The progress of rebalancing, if there is any to report.
fn rebalancing(progress: &RebalanceProgress) -> Option<String> {
    let [moved, left, rate] =
        [progress.moved_bytes, progress.remaining_bytes, progress.rate_bytes].map(text::size);
    if !progress.active {
        return (progress.moved_bytes > 0).then(|| format!("rebalancing finished: {moved} moved"));
    }
    let state = match progress.paused.as_str() {
        "" => format!("at up to {rate}/s"),
        why => format!("paused ({})", text::safe(why.as_bytes())),
    };
    Some(format!("rebalancing {state}: {moved} moved, about {left} left"))
}

/// A warning if the drained store is down, so that no data can be moved off it.
fn down_store_warning(stores: &StoresRep, drained: &str) -> Option<String> {
    stores.stores.iter().all(|store| store.address != drained).then(|| {
        format!(
            "{drained} is down, so data with no other replica can count as lost; keep its disk \
             until `dfs health` passes, and start it again to recover such data"
        )
    })
}

/// A warning if drains leave fewer stores than replicas.
fn shortage(stores: &StoresRep) -> Option<String> {
    let remaining = stores.stores.iter().filter(|store| !store.draining).count();
    let effect =
        if remaining == 0 { "large files cannot be written" } else { "data has fewer replicas" };
    (remaining < stores.stores.len() && remaining < stores.replicas as usize).then(|| {
        format!(
            "stores in service: {remaining}, replicas configured: {}; {effect} until you add a \
             store or run `dfs stores drain --undo STORE`",
            stores.replicas
        )
    })
}

#[test]
fn drain_warns_only_if_too_few_stores_remain() {
    let warning = |draining: &[bool]| {
        let store = |&draining| dfs_proto::v1::StoreInfo { draining, ..Default::default() };
        let stores = draining.iter().map(store).collect();
        shortage(&StoresRep { stores, replicas: 2, ..StoresRep::default() })
    };
    assert_eq!((warning(&[true, false, false]), warning(&[false])), (None, None));
    assert!(warning(&[true, false]).unwrap().contains("fewer replicas"));
    assert!(warning(&[true, true]).unwrap().contains("cannot be written"));
}

#[test]
fn drain_of_a_store_that_is_down_warns() {
    let store = dfs_proto::v1::StoreInfo { address: "up:1".into(), ..Default::default() };
    let stores = StoresRep { stores: vec![store], ..StoresRep::default() };
    assert_eq!(down_store_warning(&stores, "up:1"), None);
    assert!(down_store_warning(&stores, "down:1").unwrap().starts_with("down:1 is down"));
}

#[test]
fn rebalancing_is_shown_while_it_runs_and_after_it_has_moved_data() {
    let mut progress = RebalanceProgress { rate_bytes: 32 << 20, ..Default::default() };
    assert_eq!(rebalancing(&progress), None);
    (progress.moved_bytes, progress.remaining_bytes) = (3 << 20, 5 << 30);
    assert_eq!(rebalancing(&progress).unwrap(), "rebalancing finished: 3.0 MiB moved");
    progress.active = true;
    let running = "rebalancing at up to 32.0 MiB/s: 3.0 MiB moved, about 5.0 GiB left";
    assert_eq!(rebalancing(&progress).unwrap(), running);
    progress.paused = "a reason".into();
    assert!(rebalancing(&progress).unwrap().starts_with("rebalancing paused (a reason): 3.0"));
}

#[test]
fn maintenance_time_needs_a_unit_and_is_bounded() {
    assert_eq!(downtime("10m"), Ok(Duration::from_secs(600)));
    assert!(["", "30", "0s", "25h", "1d"].into_iter().all(|typed| downtime(typed).is_err()));
}
