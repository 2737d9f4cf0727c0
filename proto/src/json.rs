//! The JSON forms of server state, shared by `dfs --json` and the HTTP API.

use crate::v1::{
    GrantInfo, HealthCheck, LockInfo, MaintenanceWindow, RebalanceProgress, Rights, SessionInfo,
    StatusRep, StoreInfo, StoresRep,
};
use serde_json::{Value, json};

/// The access mode of a lease or lock.
pub fn access(write: bool) -> &'static str {
    if write { "write" } else { "read" }
}

/// The name of the durability mode.
pub fn durability(relaxed: bool) -> &'static str {
    if relaxed { "relaxed" } else { "strict" }
}

/// A session.
pub fn session(info: &SessionInfo) -> Value {
    json!({
        "session": info.sid,
        "state": info.state,
        "promises": info.promises,
        "unacked": info.unacked,
        "recovered": info.recovered,
        "client": info.description,
    })
}

/// A lease and the number of its waiters.
pub fn lease(info: &GrantInfo, client: Option<&str>) -> Value {
    let mut line = json!({
        "inode": info.ino,
        "session": info.sid,
        "client": client,
        "access": access(info.grant.as_ref().is_some_and(|grant| grant.write)),
        "state": info.state,
        "waiters": info.waiters,
    });
    if let Some((start, last)) = token_bytes(info) {
        line["token"] = json!({ "start": start, "end": last });
    }
    line
}

/// If the grant is a token: its first byte, and its last one unless it is unbounded.
pub fn token_bytes(info: &GrantInfo) -> Option<(u64, Option<u64>)> {
    let range = info.grant.filter(|grant| grant.token)?.range?;
    Some((range.off, range.len.checked_sub(1).map(|len| range.off.saturating_add(len))))
}

/// The file stores of a cluster.
pub fn stores(rep: &StoresRep) -> Value {
    let store = |store: &StoreInfo| {
        json!({
            "address": store.address,
            "group": store.group,
            "copies": store.copies,
            "stored_bytes": store.stored_bytes,
            "free_bytes": store.free_bytes,
            "draining": store.draining,
            "state": store_state_in(rep, store),
            "fault": store.fault,
        })
    };
    let stores: Vec<Value> = rep.stores.iter().map(store).collect();
    let window = |window: &MaintenanceWindow| {
        let is_up = rep.stores.iter().any(|store| store.address == window.store);
        json!({ "address": window.store, "until": window.until_s, "up": is_up })
    };
    json!({
        "stores": stores,
        "planned": rep.planned,
        "replicas": rep.replicas,
        "missing": rep.missing,
        "stripe_width": rep.width,
        "stripe_unit_bytes": rep.stripe_unit_bytes,
        "leader": rep.leader,
        "rebalance": rep.rebalance.as_ref().map(rebalance),
        "maintenance": rep.maintenance.iter().map(window).collect::<Vec<_>>(),
        "maintenance_overridden": rep.maintenance_overridden,
    })
}

fn rebalance(progress: &RebalanceProgress) -> Value {
    let state = match progress {
        RebalanceProgress { rate_bytes: 0, .. } => "off",
        RebalanceProgress { active: false, .. } => "idle",
        RebalanceProgress { paused, .. } if paused.is_empty() => "running",
        _ => "paused",
    };
    json!({
        "state": state,
        "reason": (state == "paused").then_some(&progress.paused),
        "moved_bytes": progress.moved_bytes,
        "remaining_bytes": progress.remaining_bytes,
        "rate_bytes_per_second": progress.rate_bytes,
    })
}

/// Like [`store_state`], with the state `maintenance`.
pub fn store_state_in(rep: &StoresRep, store: &StoreInfo) -> &'static str {
    let is_in_maintenance = rep.maintenance.iter().any(|window| window.store == store.address);
    if is_in_maintenance && !store.draining { "maintenance" } else { store_state(store) }
}

/// The state of a file store as one word.
pub fn store_state(store: &StoreInfo) -> &'static str {
    use crate::v1::StoreCondition::{Failed, ReadOnly, Unresponsive};
    match (store.draining, store.copies, store.weight) {
        _ if store.condition() == Failed => "failed",
        (false, ..) if store.condition() == ReadOnly => "read-only",
        (false, ..) if store.condition() == Unresponsive => "unresponsive",
        (true, 0, _) => "empty",
        (true, ..) => "draining",
        (false, _, 0) => "full",
        _ => "ok",
    }
}

/// A record lock, held or waiting.
pub fn lock(info: &LockInfo) -> Value {
    let lock = info.as_record_lock();
    json!({
        "inode": info.ino,
        "session": info.persistent.is_none().then_some(lock.sid),
        "client": info.client,
        "pid": info.lock.map(|lock| lock.pid),
        "uid": info.persistent.as_ref().map(|holder| holder.uid),
        "access": access(lock.exclusive),
        "kind": info.kind_name(),
        "first_byte": lock.start,
        "last_byte": lock.end,
        "waiting_ms": info.waiting_ms,
    })
}

/// The permissions of a member.
pub fn rights(rights: &Rights) -> Value {
    let Rights { user, root, path, read_only, admin, store } = rights;
    json!({
        "user": user,
        "root": root,
        "path": String::from_utf8_lossy(path),
        "read_only": read_only,
        "admin": admin,
        "store": store,
    })
}

/// Parses the output of [`rights`]. Fails with a description of the invalid field.
pub fn rights_from(value: &Value) -> Result<Rights, String> {
    let text = |key: &str| value[key].as_str().ok_or_else(|| format!("{key} must be text"));
    let flag = |key: &str| value[key].as_bool().ok_or_else(|| format!("{key} must be a boolean"));
    Ok(Rights {
        user: text("user")?.into(),
        root: flag("root")?,
        path: text("path")?.to_owned().into(),
        read_only: flag("read_only")?,
        admin: flag("admin")?,
        // Records of earlier releases lack this field.
        store: !value["store"].is_null() && flag("store")?,
    })
}

/// The result of a health check.
pub fn health_check(check: &HealthCheck) -> Value {
    let HealthCheck { name, ok, found, hint, paths, warning } = check;
    let paths: Vec<_> = paths.iter().map(|path| String::from_utf8_lossy(path)).collect();
    let hint = (!hint.is_empty()).then_some(hint);
    json!({"check": name, "ok": ok, "warning": warning, "found": found, "hint": hint, "paths": paths})
}

/// The status of a server. The client count is given only to operators.
pub fn status(status: &StatusRep, clients: Option<usize>) -> Value {
    json!({
        "version": status.version,
        "up_ms": status.up_ms,
        "starts": status.leader_epoch,
        "durability": durability(status.relaxed),
        "root_squash": status.root_squash,
        "recovering": status.recovering,
        "total_bytes": status.total_bytes,
        "available_bytes": status.available_bytes,
        "inodes": status.inodes,
        "clients": clients,
        "secured": status.secured,
    })
}
