//! What operators see, as JSON: the same from `dfs --json` and over HTTP.

use crate::v1::{GrantInfo, LockInfo, Rights, SessionInfo, StatusRep, StoreInfo, StoresRep};
use serde_json::{Value, json};

/// What a lease or a lock gives.
pub fn access(write: bool) -> &'static str {
    if write { "write" } else { "read" }
}

/// When changes are answered.
pub fn durability(relaxed: bool) -> &'static str {
    if relaxed { "relaxed" } else { "strict" }
}

/// A client.
pub fn session(info: &SessionInfo) -> Value {
    json!({
        "session": info.sid,
        "state": info.state,
        "promises": info.promises,
        "unacked": info.unacked,
        "client": info.description,
    })
}

/// Who may write which file, and how many wait for it.
pub fn lease(info: &GrantInfo, client: Option<&str>) -> Value {
    json!({
        "inode": info.ino,
        "session": info.sid,
        "client": client,
        "access": access(info.grant.as_ref().is_some_and(|grant| grant.write)),
        "state": info.state,
        "waiters": info.waiters,
    })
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
            "state": store_state(store),
        })
    };
    let stores: Vec<Value> = rep.stores.iter().map(store).collect();
    json!({
        "stores": stores,
        "planned": rep.planned,
        "replicas": rep.replicas,
        "missing": rep.missing,
        "stripe_width": rep.width,
        "stripe_unit_bytes": rep.stripe_unit_bytes,
        "leader": rep.leader,
    })
}

/// How a file store is, in a word.
pub fn store_state(store: &StoreInfo) -> &'static str {
    match (store.draining, store.copies, store.weight) {
        (true, 0, _) => "empty",
        (true, ..) => "draining",
        (false, _, 0) => "full",
        _ => "ok",
    }
}

/// A record lock, or who waits for one.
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

/// What somebody may do.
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

/// The same read again, all of it. Fails with what is wrong.
pub fn rights_from(value: &Value) -> Result<Rights, String> {
    let text = |key: &str| value[key].as_str().ok_or_else(|| format!("{key} is a text"));
    let flag = |key: &str| value[key].as_bool().ok_or_else(|| format!("{key} is true or false"));
    Ok(Rights {
        user: text("user")?.into(),
        root: flag("root")?,
        path: text("path")?.to_owned().into(),
        read_only: flag("read_only")?,
        admin: flag("admin")?,
        // Those that were noted before there were any have no word of it.
        store: !value["store"].is_null() && flag("store")?,
    })
}

/// How a server is; the number of its clients is for operators.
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
