//! Makes the server's own entries of a data directory private. Earlier releases created some of
//! them for everybody to read, and a copy of the directory can have any modes.

use super::{
    BUCKET_INVENTORY, BUCKET_VOLUME, COPIES, DELEGATIONS, FORMAT_FILE, IMPORT, META, NEW, OBJECTS,
    RESTORED, SECURITY, STORE_ID,
};
use dfs_core::data_dir::{BACKUP, LOCK};
use std::path::Path;

/// The names in `docs/internals/formats.md`, section 2.
const NAMES: &[&str] = &[
    BACKUP,
    BUCKET_INVENTORY,
    BUCKET_VOLUME,
    COPIES,
    DELEGATIONS,
    FORMAT_FILE,
    IMPORT,
    LOCK,
    META,
    OBJECTS,
    RESTORED,
    SECURITY,
    STORE_ID,
    "absent",
    "corrupt-objects",
    "draining",
    "former-security",
    "free-space.reserve",
    "identity",
    "maintenance",
    "maxver",
    "meta.db.log-a",
    "meta.db.log-b",
    "meta.db.partial",
    "meta.db.salvaged",
    "minver",
    "nameservers",
    "oracle",
    "roster",
    "security.ca",
];

fn is_own(name: &str) -> bool {
    let name = dfs_private::database_of(name.strip_suffix(NEW).unwrap_or(name));
    let is_salvaged = name.strip_prefix("corrupt.").is_some_and(|n| n.parse::<u32>().is_ok());
    NAMES.contains(&name) || is_salvaged || name.starts_with("revoked.")
}

/// A failure is only logged, because some file systems have no modes.
pub(super) fn restrict(path: &Path) {
    if let Err(error) = dfs_private::restrict_entries(path, is_own) {
        tracing::warn!(%error, "other users may be able to read the data directory");
    }
}

#[test]
fn regression_start_makes_only_the_own_files_private() {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let entries = || dir.path().read_dir().unwrap().map(|entry| entry.unwrap());
    let shared = || {
        let shared = entries().filter(|it| it.metadata().unwrap().permissions().mode() & 0o77 != 0);
        std::collections::BTreeSet::from_iter(shared.map(|it| it.file_name()))
    };
    let data = super::DataDir::open(dir.path()).unwrap();
    let store = crate::metadata::open(&data.meta_db()).unwrap();
    data.note_import(b"done /a\n").unwrap();
    assert!(shared().is_empty(), "{:?}", shared());
    drop((store, data));

    for name in ["lost+found", "corrupt.1"] {
        fs::create_dir(dir.path().join(name)).unwrap();
    }
    for name in ["notes", "copies.db-wal", "minver.new"] {
        fs::write(dir.path().join(name), "").unwrap();
    }
    entries().for_each(|it| fs::set_permissions(it.path(), Permissions::from_mode(0o755)).unwrap());
    super::DataDir::open(dir.path()).unwrap();
    assert_eq!(Vec::from_iter(shared()), ["lost+found", "notes"]);
}
