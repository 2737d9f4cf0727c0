//! Adds the names of users and groups to JSON objects that have their numbers. A caller thus learns
//! only the names of accounts that appear in what it may see.

use super::Http;
use crate::storage::disk::AccountKey;
use serde_json::Value;

/// The key of a number, the key of its name, and the kind of account.
pub type NameField = (&'static str, &'static str, fn(u32) -> AccountKey);

/// The name for `uid`.
pub const USER: NameField = ("uid", "user", AccountKey::Uid);
/// The names of an inode's owner and group.
pub const OWNERS: [NameField; 2] = [USER, ("gid", "group", AccountKey::Gid)];

/// Adds `fields` to the objects that have their numbers. An unknown name is null.
pub async fn add_names(http: &Http, objects: &mut [Value], fields: &[NameField]) {
    let key = |object: &Value, (number, _, kind): &NameField| {
        Some(kind(object[*number].as_u64()?.try_into().ok()?))
    };
    let keys = objects.iter().flat_map(|it| fields.iter().filter_map(move |field| key(it, field)));
    let keys = keys.collect();
    let names = Box::pin(http.paths.account_names(keys)).await;
    for object in objects {
        for field in fields {
            if let Some(key) = key(object, field) {
                object[field.1] = names.get(&key).cloned().into();
            }
        }
    }
}

/// The objects as an array, with `fields`.
pub async fn named(http: &Http, mut objects: Vec<Value>, fields: &[NameField]) -> Value {
    add_names(http, &mut objects, fields).await;
    objects.into()
}
