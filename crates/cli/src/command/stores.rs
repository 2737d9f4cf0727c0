//! `dfs stores`: the file stores of a cluster.

use crate::client::Client;
use crate::failure::Result;
use crate::output::{Align, Output, Table};
use crate::{row, text};
use clap::{Args, Subcommand};
use dfs_proto::json;
use dfs_proto::v1::StoresRep;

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
}

/// Lists the stores, or drains one.
pub async fn run(client: &Client, args: &Stores) -> Result<()> {
    if let Some(Action::Drain { store, undo }) = &args.action {
        client.drain(store, *undo).await?;
        if let Some(warning) = client.stores().await.ok().as_ref().and_then(shortage) {
            eprintln!("dfs: warning: {warning}");
        }
        return Ok(());
    }
    let stores = client.stores().await?;
    let mut out = Output::new();
    if args.table.json {
        out.json(&json::stores(&stores))?;
        return out.flush();
    }
    let mut rows = vec![row!["STATE", "COPIES", "STORED", "FREE", "GROUP", "STORE"]];
    for store in &stores.stores {
        rows.push(row![
            json::store_state(store),
            store.copies.to_string(),
            text::size(store.stored_bytes),
            text::size(store.free_bytes),
            out.name(store.group.as_bytes()),
            out.name(store.address.as_bytes()),
        ]);
    }
    use Align::{Left, Right};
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
    out.flush()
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
