//! Name servers and file stores as separate processes on loopback ports.

use dfs_proto::call::Reply;
use dfs_proto::objects::{self, ObjectReader};
use dfs_proto::v1::file_store_client::FileStoreClient;
use dfs_proto::v1::name_server_client::NameServerClient;
use dfs_proto::v1::*;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tonic::transport::{Channel, Endpoint};

/// Timeout for every wait.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A server process that is killed when the test ends.
pub struct Server {
    pub address: String,
    pub args: Vec<String>,
    pub data_dir: PathBuf,
    /// The value of `DFS_TEST_TIMERS`.
    timers: Option<&'static str>,
    child: Option<Child>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// An unused address.
pub fn free_address() -> String {
    dfs_fixtures::free_address().to_string()
}

impl Server {
    /// Starts a server on the data directory `data_dir`, which may have been used before.
    pub fn start(data_dir: PathBuf, args: &[&str]) -> Server {
        Server::with_timers(data_dir, args, None)
    }

    /// Like [`Server::start`], with shortened timers.
    pub fn with_timers(data_dir: PathBuf, args: &[&str], timers: Option<&'static str>) -> Server {
        let args = args.iter().map(|arg| arg.to_string()).collect();
        let mut server = Server { address: free_address(), args, data_dir, timers, child: None };
        server.begin();
        server
    }

    /// Starts the process, with the same address and directory as before.
    pub fn begin(&mut self) {
        let log =
            File::options().create(true).append(true).open(self.data_dir.with_extension("log"));
        let child = Command::new(env!("CARGO_BIN_EXE_dfs-server"))
            .arg("--data")
            .arg(&self.data_dir)
            .args(["--listen", &self.address])
            // The tests use plain TCP, and state their users. A secured directory ignores this.
            .arg("--no-authentication")
            .args(&self.args)
            .envs(self.timers.map(|timers| ("DFS_TEST_TIMERS", timers)))
            .stdout(Stdio::null())
            .stderr(log.expect("a log file"))
            .spawn();
        self.child = Some(child.expect("the server starts"));
    }

    /// The ID of the running process.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the server runs").id()
    }

    /// Everything that it has logged.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.data_dir.with_extension("log")).unwrap_or_default()
    }

    /// Starts it again, requires that it exits with 1, and returns the last line of its log.
    pub async fn refusal(&mut self) -> String {
        self.begin();
        let child = self.child.as_mut().unwrap();
        let status = until("the server exits", || std::future::ready(child.try_wait().unwrap()));
        assert_eq!(status.await.code(), Some(1), "{}", self.log());
        self.log().lines().last().unwrap_or_default().to_owned()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn channel(&self) -> Channel {
        to(&self.address)
    }

    pub fn names(&self) -> NameServerClient<Channel> {
        NameServerClient::new(self.channel())
    }

    pub fn store(&self) -> FileStoreClient<Channel> {
        FileStoreClient::new(self.channel())
    }

    /// The replicas and tombstones of a store.
    pub async fn listed(&self) -> Vec<Copy> {
        let Ok(listed) = self.store().list_files_and_tombstones(ListCopiesReq::default()).await
        else {
            // The store is still starting.
            return Vec::new();
        };
        let (mut listed, mut all) = (listed.into_inner(), Vec::new());
        while let Some(page) = listed.message().await.unwrap() {
            all.extend(page.into_result().unwrap().copies);
        }
        all
    }
}

pub fn to(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy()
}

/// Polls until `ask` returns a value.
pub async fn until<T, A: Future<Output = Option<T>>>(what: &str, mut ask: impl FnMut() -> A) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(begun.elapsed() < DEADLINE, "{what}");
        // Polling interval.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Starts a name server that is configured for three stores, and `count` registered stores.
pub async fn site(dir: &std::path::Path, count: usize) -> (Server, Vec<Server>) {
    let names = Server::start(dir.join("names"), &["--role", "name", "--num-file-servers", "3"]);
    let store = |i| {
        let args = ["--role", "store", "--name-server", &names.address];
        Server::start(dir.join(format!("store{i}")), &args)
    };
    let stores: Vec<_> = (0..count).map(store).collect();
    until("all stores are registered", async || {
        let rep = names.names().stores(StoresReq {}).await.ok()?.into_inner();
        (rep.stores.len() == count).then_some(())
    })
    .await;
    (names, stores)
}

/// Writes a file using only the name server and file store services.
pub async fn put(names: &Server, path: &str, bytes: &[u8]) -> DoCreateRep {
    let place = names.names().do_create(DoCreateReq { path: path.into() }).await.unwrap();
    let place = place.into_inner().into_result().unwrap();
    let header = ObjectHeader {
        path: path.into(),
        version: place.version,
        chain: place.stores[1..].to_vec(),
        ..ObjectHeader::default()
    };
    let empty = bytes.is_empty().then(bytes::Bytes::new);
    let chunks = objects::chunks(bytes::Bytes::copy_from_slice(bytes)).chain(empty);
    let mut header = Some(header);
    let messages: Vec<_> =
        chunks.map(|data| CreateObjectReq { header: header.take(), data, crc: 0 }).collect();
    objects::send(to(&place.stores[0]), tokio_stream::iter(messages)).await.unwrap();
    place
}

/// Reads a file from the store at an address.
pub async fn get(store: &str, path: &str) -> dfs_core::Result<(CopyHeader, Vec<u8>)> {
    let request = ReadObjectReq { path: path.into(), ..ReadObjectReq::default() };
    let mut reading = ObjectReader::start(to(store), request).await?;
    let mut bytes = Vec::new();
    while let Some(piece) = reading.next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok((reading.header.expect("the reply has a header"), bytes))
}

/// Waits until the surviving stores have three replicas of the two-object file `/kept`, and reads
/// each.
pub async fn until_rereplicated(lost: &str, stores: &[Server], written: &[u8]) {
    let others: Vec<_> = stores.iter().filter(|store| store.address != lost).collect();
    until("three other stores have it", async || {
        let mut copies = 0;
        for store in &others {
            copies += store.listed().await.iter().filter(|copy| is_file_data(copy)).count();
        }
        // The file and its two objects, in each of them.
        (copies == 9).then_some(())
    })
    .await;
    for store in &others {
        assert_eq!(get(&store.address, "/kept").await.unwrap().1, written);
    }
}

/// False for a tombstone, and for a metadata record, which a new leader writes at any time.
fn is_file_data(copy: &Copy) -> bool {
    let ino = copy.name.split('.').next().and_then(|ino| ino.parse::<u64>().ok());
    !copy.tombstone && ino.is_none_or(|ino| ino >> 61 != 1)
}
