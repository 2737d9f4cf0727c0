//! A client of the path API.

use super::Running;
use dfs_proto::call::Reply;
use dfs_proto::v1::admin_client::AdminClient;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::*;
use tonic::Streaming;
use tonic::transport::Channel;

/// Bytes in a MiB.
pub const MIB: usize = 1 << 20;

/// A path API client that acts as root.
pub struct Program {
    /// The path service.
    pub paths: PathsClient<Channel>,
    /// The admin service.
    pub admin: AdminClient<Channel>,
}

/// The superuser.
pub fn root() -> Option<User> {
    Some(User { client: "test".into(), ..User::default() })
}

/// A path.
pub fn at(path: &str) -> Option<Place> {
    Some(Place { at: Some(place::At::Path(path.into())) })
}

/// The header of an upload to a path.
pub fn header(path: &str) -> StoreHeader {
    StoreHeader { user: root(), place: at(path), ..StoreHeader::default() }
}

/// The messages of an upload of `bytes`, followed by a hole of `hole` bytes.
pub fn pieces(header: StoreHeader, bytes: &[u8], hole: u64) -> Vec<StoreReq> {
    let data = |piece: &[u8]| StoreReq {
        data: piece.to_vec().into(),
        crc: Some(crc32c::crc32c(piece)),
        ..StoreReq::default()
    };
    let mut all = vec![StoreReq { header: Some(header), ..StoreReq::default() }];
    all.extend(bytes.chunks(MIB).map(data));
    all.push(StoreReq { hole_bytes: hole, ..StoreReq::default() });
    all.push(StoreReq { end: true, ..StoreReq::default() });
    all
}

impl Program {
    /// Connects to a server.
    pub async fn new(server: &Running) -> Program {
        let channel = Channel::from_shared(server.url.clone()).unwrap().connect().await.unwrap();
        Program { paths: PathsClient::new(channel.clone()), admin: AdminClient::new(channel) }
    }

    /// Stores a file.
    pub async fn store(&mut self, pieces: Vec<StoreReq>) -> dfs_core::Result<Node> {
        let stored = self.paths.store(tokio_stream::iter(pieces)).await.unwrap().into_inner();
        stored.into_result().map(|rep| rep.node.unwrap())
    }

    /// Stores these bytes.
    pub async fn put(&mut self, path: &str, bytes: &[u8]) -> Node {
        self.store(pieces(header(path), bytes, 0)).await.unwrap()
    }

    /// Begins to fetch a file.
    pub async fn fetching(&mut self, path: &str, range: Option<Range>) -> Streaming<FetchRep> {
        let request = FetchReq { user: root(), place: at(path), range, ..FetchReq::default() };
        self.paths.fetch(request).await.unwrap().into_inner()
    }

    /// Fetches a file, or a part of it.
    pub async fn get(&mut self, path: &str, range: Option<Range>) -> dfs_core::Result<Vec<u8>> {
        rest(&mut self.fetching(path, range).await).await
    }

    /// The attributes of a path.
    pub async fn stat(&mut self, path: &str) -> dfs_core::Result<Attr> {
        let request = StatReq { user: root(), place: at(path) };
        let found = self.paths.stat(request).await.unwrap().into_inner().into_result()?;
        Ok(found.node.unwrap().attr.unwrap())
    }

    /// Creates a directory and its parents.
    pub async fn make_dir(&mut self, path: &str) {
        let request =
            MakeDirReq { user: root(), place: at(path), parents: true, ..MakeDirReq::default() };
        self.paths.make_dir(request).await.unwrap().into_inner().into_result().unwrap();
    }

    /// Removes a path.
    pub async fn delete(&mut self, path: &str, recursive: bool) -> dfs_core::Result<u64> {
        let request =
            DeleteReq { user: root(), place: at(path), recursive, ..DeleteReq::default() };
        let deleted = self.paths.delete(request).await.unwrap().into_inner();
        deleted.into_result().map(|rep| rep.removed)
    }
}

/// Reads the rest of a download.
pub async fn rest(stream: &mut Streaming<FetchRep>) -> dfs_core::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let rep =
            stream.message().await.unwrap().expect("the stream has an end marker").into_result()?;
        assert_eq!(rep.crc, crc32c::crc32c(&rep.data));
        bytes.extend_from_slice(&rep.data);
        bytes.resize(bytes.len() + rep.hole_bytes as usize, 0);
        if rep.end {
            return Ok(bytes);
        }
    }
}
