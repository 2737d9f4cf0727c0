//! The test harness: an in-process server on a real socket, and a minimal protocol client.

pub mod calls;
pub mod clock;
pub mod process;
pub mod program;
pub mod site;

use dfs_proto::call::Reply as _;
use dfs_proto::call::Request;
use dfs_proto::v1::calls_client::CallsClient;
use dfs_proto::v1::coherence_client::CoherenceClient;
use dfs_proto::v1::file_store_client::FileStoreClient;
use dfs_proto::v1::meta_client::MetaClient;
use dfs_proto::v1::session_client::SessionClient;
use dfs_proto::v1::*;
use dfs_server::api::grpc::Services;
use dfs_server::clock::{Clock, SystemClock};
use dfs_server::gc::Collector;
use dfs_server::metrics::Metrics;
use dfs_server::nameserver::{NameServer, Settings};
use dfs_server::paths::Paths;
use dfs_server::storage::metadata::{self, Durability};
use dfs_server::storage::objects::{ObjectStore, Options};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::Streaming;
use tonic::transport::Channel;

/// Timeout for every wait.
pub const DEADLINE: Duration = Duration::from_secs(20);
/// Timeout for a whole test or a server start, which a busy machine slows down many times over.
pub const WORK_LIMIT: Duration = Duration::from_secs(240);

/// A running server.
pub struct Running {
    /// Where it listens.
    pub url: String,
    /// The name server, if it runs in this process.
    pub server: Option<Arc<NameServer>>,
    /// The path service, if it runs in this process.
    pub paths: Option<Paths>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
    /// The server stops accepting calls when this is dropped.
    _stop: Option<watch::Sender<bool>>,
}

impl Running {
    /// Serves `dir` until dropped or stopped.
    pub async fn start(dir: &Path) -> Running {
        Running::start_with(dir, |settings| settings).await
    }

    /// Like [`Running::start`], with modified settings.
    pub async fn start_with(dir: &Path, change: impl FnOnce(Settings) -> Settings) -> Running {
        Running::start_at(dir, Arc::new(SystemClock), change).await
    }

    /// Like [`Running::start`], with a clock on which nothing expires.
    pub async fn start_without_expiry(dir: &Path) -> Running {
        Running::start_at(dir, clock::StoppedClock::new(), |settings| settings).await
    }

    /// Like [`Running::start_with`], with its own clock.
    pub async fn start_at(
        dir: &Path,
        clock: Arc<dyn Clock>,
        change: impl FnOnce(Settings) -> Settings,
    ) -> Running {
        let store = Arc::new(metadata::open(&dir.join("meta.db")).unwrap());
        let objects = dir.join("objects");
        std::fs::create_dir_all(&objects).unwrap();
        let options = Options { durability: Durability::Strict, reserve: 0 };
        let (objects, _) = ObjectStore::open(&objects, options).unwrap();
        let settings = Settings {
            durability: Durability::Strict,
            lock_pool: 16,
            root_squash: false,
            reserve_bytes: 0,
            threads: Default::default(),
            root: Default::default(),
            followed: false,
        };
        let server = NameServer::start(store, Arc::new(objects), clock, change(settings)).unwrap();
        let collector = Collector::local(server.clone());
        let (stop, stopped) = watch::channel(false);
        let metrics = Arc::new(Metrics::new());
        let services = Services::new(server.clone(), metrics, collector, stopped);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let incoming = TcpListenerStream::new(listener);
        let routes = services.routes();
        let serve = tokio::spawn(async move {
            dfs_server::app::server::grpc()
                .add_routes(routes)
                .serve_with_incoming(incoming)
                .await
                .unwrap();
        });
        let tasks = vec![serve, tokio::spawn(server.clone().run_timers())];
        Running {
            url,
            server: Some(server),
            paths: Some(services.paths().clone()),
            tasks,
            _stop: Some(stop),
        }
    }

    /// A server of another process.
    pub fn at(url: String) -> Running {
        Running { url, server: None, paths: None, tasks: Vec::new(), _stop: None }
    }

    /// Stops the server abruptly, as a crash would.
    pub async fn kill(self) {
        for task in &self.tasks {
            task.abort();
        }
        for task in self.tasks {
            // The task was just cancelled.
            let _ = task.await;
        }
    }
}

/// A client with a session.
pub struct Client {
    /// The metadata service.
    pub meta: MetaClient<Channel>,
    /// The lease and lock service.
    pub coherence: CoherenceClient<Channel>,
    /// The session service.
    pub session: SessionClient<Channel>,
    channel: Channel,
    /// The session.
    pub rep: EstablishRep,
    /// The UUID and verifier with which to resume the session.
    pub identity: ([u8; 16], [u8; 16]),
    op: u64,
}

impl Client {
    /// Opens a session for mount number `n`.
    pub async fn connect(server: &Running, n: u8) -> Client {
        Client::connect_as(server, ([n; 16], [n; 16])).await
    }

    /// Opens or resumes a session under an identity.
    pub async fn connect_as(server: &Running, identity: ([u8; 16], [u8; 16])) -> Client {
        let channel = Channel::from_shared(server.url.clone()).unwrap().connect().await.unwrap();
        let mut session = SessionClient::new(channel.clone());
        let rep = session.establish(hello(identity)).await.unwrap().into_inner();
        assert_eq!(rep.fail, None);
        let meta = MetaClient::new(channel.clone());
        let coherence = CoherenceClient::new(channel.clone());
        Client { meta, coherence, session, channel, rep, identity, op: 0 }
    }

    /// Fills in the caller of a request, with the next operation ID.
    pub fn ask<R: Request>(&mut self, mut request: R) -> R {
        self.op += 1;
        request.set_caller(self.caller(self.op));
        request
    }

    /// The caller for the next request.
    pub fn next_caller(&mut self) -> Caller {
        self.op += 1;
        self.caller(self.op)
    }

    /// Sends a request as this client and returns its error code, if any.
    pub async fn ask_code(&mut self, request: impl Into<calls::Call>) -> Option<dfs_core::Code> {
        let caller = self.next_caller();
        self.send(request.into().by(caller)).await.unwrap()
    }

    /// The service that multiplexes calls over one stream.
    pub fn calls(&self) -> CallsClient<Channel> {
        CallsClient::new(self.channel.clone())
    }

    /// The file store service.
    pub fn objects(&self) -> FileStoreClient<Channel> {
        FileStoreClient::new(self.channel.clone())
    }

    /// The caller with this operation ID.
    pub fn caller(&self, op_id: u64) -> Caller {
        Caller { sid: self.rep.sid, epoch: self.rep.epoch, op_id, ..Caller::default() }
    }

    /// Opens the control stream.
    pub async fn attach(&mut self) -> Control {
        let (control, attached) = self.try_attach().await;
        assert_eq!(attached.fail, None);
        control
    }

    /// Opens the control stream, which may be refused.
    pub async fn try_attach(&mut self) -> (Control, Attached) {
        self.try_attach_knowing(None).await
    }

    /// The same for a client that was attached before.
    pub async fn try_attach_knowing(&mut self, known: Option<KnownInodes>) -> (Control, Attached) {
        let (tx, rx) = mpsc::channel(16);
        let features = self.rep.features.clone();
        let attach = Attach {
            sid: self.rep.sid,
            epoch: self.rep.epoch,
            features,
            known,
            ..Attach::default()
        };
        tx.send(FromClient { kind: Some(from_client::Kind::Attach(attach)) }).await.unwrap();
        let stream = self.session.control(ReceiverStream::new(rx)).await.unwrap().into_inner();
        let mut control = Control { tx, stream };
        match control.next().await {
            from_server::Kind::Attached(attached) => (control, attached),
            other => panic!("first message of a stream: {other:?}"),
        }
    }

    /// Creates a file in the root and takes its lease.
    pub async fn create(&mut self, name: &str) -> CreateRep {
        let request = CreateReq {
            dir: 1,
            name: name.to_owned().into(),
            mode: 0o644,
            lease: true,
            exclusive: true,
            ..CreateReq::default()
        };
        let request = self.ask(request);
        self.meta.create(request).await.unwrap().into_inner()
    }

    /// Looks a name up in the root.
    pub async fn lookup(&mut self, name: &str) -> EntryRep {
        let request = LookupReq { dir: 1, name: name.to_owned().into(), ..LookupReq::default() };
        let request = self.ask(request);
        self.meta.lookup(request).await.unwrap().into_inner()
    }

    /// Creates a file with these bytes in the root.
    pub async fn make(&mut self, name: &str, bytes: &[u8]) -> Attr {
        let created = self.create(name).await.into_result().unwrap();
        let (attr, grant) = (created.attr.unwrap(), created.grant.unwrap());
        let commit = self.inline(&attr, &grant, bytes);
        self.coherence.commit(commit).await.unwrap().into_inner().into_result().unwrap();
        attr
    }

    /// A commit of inline bytes as the whole content.
    pub fn inline(&mut self, attr: &Attr, grant: &Grant, bytes: &[u8]) -> CommitReq {
        let extent = Extent {
            off: 0,
            len: bytes.len() as u64,
            source: Some(extent::Source::Inline(bytes.to_vec().into())),
            object_off: 0,
        };
        self.ask(CommitReq {
            ino: attr.ino,
            grant: grant.id,
            fence: grant.fence,
            base_ver: attr.content_ver,
            size: bytes.len() as u64,
            extents: vec![extent],
            ..CommitReq::default()
        })
    }
}

/// The first message of a client.
pub fn hello((uuid, verifier): ([u8; 16], [u8; 16])) -> EstablishReq {
    EstablishReq {
        uuid: uuid.to_vec().into(),
        verifier: verifier.to_vec().into(),
        min_protocol: 1,
        max_protocol: 1,
        features: Vec::new(),
        description: "test".into(),
        required: Vec::new(),
    }
}

/// An attached control stream.
pub struct Control {
    tx: mpsc::Sender<FromClient>,
    stream: Streaming<FromServer>,
}

impl Control {
    /// The next message.
    pub async fn next(&mut self) -> from_server::Kind {
        self.message().await.kind.unwrap()
    }

    /// The next message, with its push number if it has one.
    pub async fn message(&mut self) -> FromServer {
        let message = tokio::time::timeout(DEADLINE, self.stream.message()).await;
        message.expect("a message in time").unwrap().expect("the stream stays open")
    }

    /// Whether the server ends the stream.
    pub async fn ended(&mut self) -> bool {
        let message = tokio::time::timeout(DEADLINE, self.stream.message()).await;
        matches!(message, Ok(Ok(None) | Err(_)))
    }

    /// Sends a message.
    pub async fn say(&self, kind: from_client::Kind) {
        self.tx.send(FromClient { kind: Some(kind) }).await.unwrap();
    }

    /// Renews the session and waits for the reply. Pushes are acknowledged meanwhile.
    pub async fn renew(&mut self) {
        self.say(from_client::Kind::Renew(Renew::default())).await;
        loop {
            match self.message().await {
                FromServer { kind: Some(from_server::Kind::RenewAck(_)), .. } => return,
                FromServer { push: 0, .. } => {}
                FromServer { push, .. } => self.ack(push).await,
            }
        }
    }

    /// Sends a message, unless the channel is full or closed.
    pub fn offer(&self, kind: from_client::Kind) {
        let _ = self.tx.try_send(FromClient { kind: Some(kind) });
    }

    /// The next invalidation and its push number. Other messages are skipped.
    pub async fn push(&mut self) -> (u64, Inval) {
        loop {
            if let FromServer { kind: Some(from_server::Kind::Inval(inval)), push } =
                self.message().await
            {
                return (push, inval);
            }
        }
    }

    /// Acknowledges a push.
    pub async fn ack(&self, number: u64) {
        let ack = Ack { number, open: Vec::new(), keep: Vec::new() };
        self.say(from_client::Kind::Ack(ack)).await;
    }
}

/// The seed of a random test: `DFS_SEED`, or else a fixed one.
pub fn seed() -> u64 {
    let seed = std::env::var("DFS_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    println!("replay with DFS_SEED={seed}");
    seed
}

/// Runs a test on its own runtime, with a deadline.
pub fn run<F: Future>(test: F) -> F::Output {
    run_within(WORK_LIMIT, test)
}

/// Like [`run`], with another deadline.
pub fn run_within<F: Future>(limit: Duration, test: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(limit, test).await.expect("in time") })
}
