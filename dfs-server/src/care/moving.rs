//! Moves all names between a data folder and PostgreSQL, while no server has them. Clients begin anew afterwards: what
//! they had not saved is on their disks.

use crate::datadir::DataDir;
use crate::metastore::{self, Batch, Durability, MetaStore, PostgresStore, Row, SqliteStore};
use crate::nameserver::op::EVER_STOOD;
use dfs_core::{Code, FsError, Result, Seq};
use std::path::Path;

/// Rows that are written together.
const RUN: usize = 2000;
/// Numbers that are not used again (`nameserver::numbers`).
const NUMBERS: [&str; 3] = ["ino_limit", "maxver", EVER_STOOD];

/// From the data folder to the database, and says so. Fails with `NotEmpty` if there are names already.
pub fn to_database(data: &Path, url: &str) -> Result<String> {
    let data = DataDir::open(data)?;
    let from = metastore::open(&data.meta_db())?;
    let to = PostgresStore::open(url)?;
    let inodes = copy(&from, &to, |key| to.set_cookie_key(key))?;
    Ok(format!(
        "{inodes} files and directories are in the database: start `dfs-server --role name --metadata`, and \
         `--role store` with this data folder\n"
    ))
}

/// From the database to a new data folder. Fails with `NotEmpty` if there is something in the folder.
pub fn from_database(url: &str, data: &Path) -> Result<String> {
    let data = DataDir::begin(data)?;
    let from = PostgresStore::open(url)?;
    let path = data.meta_db();
    SqliteStore::open(&path)?.set_cookie_key(from.recover()?.cookie_key)?;
    let to = metastore::open(&path)?;
    let inodes = copy(&from, &to, |_| Ok(()))?;
    drop(to);
    data.complete()?;
    Ok(format!("{inodes} files and directories are in {}\n", data.path().display()))
}

fn copy(
    from: &dyn MetaStore,
    to: &dyn MetaStore,
    set_key: impl FnOnce([u8; 16]) -> Result<()>,
) -> Result<u64> {
    if to.inodes()? > 0 {
        return Err(FsError::new(Code::NotEmpty, "there are names already: nothing was changed"));
    }
    set_key(from.recover()?.cookie_key)?;
    let epoch = to.raise_epoch()?;
    let may_be_locked = from.number(EVER_STOOD)?.is_some();
    let (mut batch, mut rows, mut seq, mut failure) = (Batch::default(), 0, 0, None);
    let mut write = |batch: &mut Batch| {
        seq += 1;
        to.commit(epoch, Seq(seq), &std::mem::take(batch), Durability::Relaxed)
    };
    from.each_row(&mut |row| {
        if failure.is_some() {
            return;
        }
        let added = row.and_then(|row| {
            add((from, may_be_locked), &mut batch, row)?;
            rows += 1;
            if rows % RUN == 0 { write(&mut batch) } else { Ok(()) }
        });
        failure = added.err();
    })?;
    failure.map_or(Ok(()), Err)?;
    for name in NUMBERS {
        if let Some(number) = from.number(name)? {
            batch.numbers.insert(name.into(), number);
        }
    }
    write(&mut batch)?;
    to.finish()?;
    to.inodes()
}

fn add((from, may_be_locked): (&dyn MetaStore, bool), batch: &mut Batch, row: Row) -> Result<()> {
    match row {
        Row::Inode(row) => {
            let ino = row.attr.ino;
            // It says nothing of standing locks.
            if row.attr.has_xattrs || may_be_locked {
                let xattrs = from.xattrs(ino)?.into_iter();
                batch.xattrs.extend(xattrs.map(|(name, value)| ((ino, name), Some(value))));
            }
            batch.inodes.insert(ino, Some(row));
        }
        Row::Name(row) => {
            batch.dentries.insert((row.dir, row.cookie), Some(row));
        }
        Row::Stripe(ino, index, stripe) => {
            batch.stripes.insert((ino, index), Some(stripe));
        }
    }
    Ok(())
}

#[test]
fn names_are_the_same_after_a_way_there_and_back() {
    use crate::metastore::Read;
    use crate::metastore::postgres::server::Server;
    use dfs_core::Ino;
    let server = Server::start();
    let folder = tempfile::tempdir().unwrap();
    let (old, new, url) = (folder.path().join("old"), folder.path().join("new"), server.database());
    {
        let data = DataDir::open(&old).unwrap();
        let store = metastore::open(&data.meta_db()).unwrap();
        let epoch = store.raise_epoch().unwrap();
        let mut batch = metastore::suite::whole_tree();
        batch.numbers.insert("ino_limit".into(), 77);
        store.commit(epoch, Seq(1), &batch, Durability::Strict).unwrap();
    }
    assert!(to_database(&old, &url).unwrap().contains("files and directories"));
    assert_eq!(to_database(&old, &url).unwrap_err().code, Code::NotEmpty);
    from_database(&url, &new).unwrap();
    let open = |folder: &Path| metastore::open(&DataDir::open(folder).unwrap().meta_db()).unwrap();
    let (before, after) = (open(&old), open(&new));
    metastore::suite::assert_equal(&before, &after);
    assert_eq!(before.recover().unwrap().cookie_key, after.recover().unwrap().cookie_key);
    assert!(
        after.number("ino_limit").unwrap() == Some(77) && after.inode(Ino(5)).unwrap().is_some()
    );
}
