//! The encoding of a file's persistent lock holders, stored as a row of the xattr table.

use dfs_core::persistent_lock::{Holder, Holders, Owner};
use dfs_core::{Code, FsError, Result};
use prost::Message;

#[derive(Message)]
struct StoredHolders {
    #[prost(message, repeated, tag = "1")]
    holders: Vec<StoredHolder>,
}

#[derive(Message)]
struct StoredHolder {
    #[prost(uint32, tag = "1")]
    uid: u32,
    #[prost(string, tag = "2")]
    client: String,
    #[prost(bool, tag = "3")]
    write: bool,
    #[prost(uint32, tag = "4")]
    count: u32,
}

/// Encodes the holders.
pub fn store(holders: Holders) -> Vec<u8> {
    let holders = holders.0.into_iter().map(|Holder { owner, write, count }| StoredHolder {
        uid: owner.uid,
        client: owner.client,
        write,
        count,
    });
    StoredHolders { holders: holders.collect() }.encode_to_vec()
}

/// The inverse of [`store`]. Fails with `Io` if the bytes are malformed.
pub fn load(row: &[u8]) -> Result<Holders> {
    let row = StoredHolders::decode(row)
        .map_err(|error| FsError::new(Code::Io, format!("cannot decode lock holders: {error}")))?;
    let holder = |StoredHolder { uid, client, write, count }| Holder {
        owner: Owner { uid, client },
        write,
        count,
    };
    Ok(Holders(row.holders.into_iter().map(holder).collect()))
}

#[test]
fn lock_holders_round_trip() {
    let mut holders = Holders::default();
    for (uid, client) in [(0, ""), (7, "a"), (7, "b")] {
        let owner = Owner { uid, client: client.into() };
        holders.take(&owner, false).unwrap();
        holders.take(&owner, false).unwrap();
    }
    assert_eq!(load(&store(holders.clone())).unwrap(), holders);
    assert!(load(&[1, 2, 3]).is_err());
}
