//! A server process with authentication enabled, and clients with certificates.

use super::wire::Wire;
use crate::harness::DEADLINE;
use crate::harness::process::Process;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dfs_proto::call::Reply;
use dfs_proto::v1::auth_client::AuthClient;
use dfs_proto::v1::{CertificateRep, JoinReq, ObjectName};
use dfs_tls::Invitation;
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// A certificate with its key.
pub type Certified = (CertificateDer<'static>, PrivatePkcs8KeyDer<'static>);

/// The server and its directory.
pub struct Site {
    process: Process,
    stores: Vec<(Process, String)>,
    work_dir: tempfile::TempDir,
    /// `HOST:PORT`
    pub address: String,
    data: String,
}

impl Site {
    /// Starts a server.
    pub async fn start() -> Site {
        Site::start_with_page("127.0.0.1:0").await
    }

    /// Starts a server whose console listens on this address.
    pub async fn start_with_page(address: &str) -> Site {
        Site::start_with(&[&format!("--http-listen={address}")]).await
    }

    /// Starts a server with its own file store and a second one. Both hold every object.
    pub async fn with_store() -> Site {
        let mut site = Site::start_with(&["--num-file-servers=2"]).await;
        site.add_store("store").await;
        site
    }

    /// Invites a file store and starts it.
    pub async fn add_store(&mut self, name: &str) {
        let data = self.work_dir.path().join(name).display().to_string();
        let line = self.invite(name, &["--store"]).to_string();
        administer(&["join", &line, "--data", &data]);
        let args = ["--role=store".to_owned(), format!("--name-server={}", self.address)];
        let (process, running) = Process::start_with(Path::new(&data), args);
        let address = running.url.trim_start_matches("http://").to_owned();
        until_it_listens(&address).await;
        self.stores.push((process, address));
    }

    /// The client certificate of a store.
    pub fn certified_store(&self, store: &str) -> Certified {
        let work_dir = self.work_dir.path().join(store).join("security");
        let read = |name: &str| std::fs::read(work_dir.join(name)).unwrap();
        (read("client.crt").into(), read("client.key").into())
    }

    /// Whether the second store has a file of an object.
    pub fn has(&self, name: ObjectName) -> bool {
        let name = format!("{}.{}.{}", name.ino, name.born, name.n);
        let mut folders = vec![self.work_dir.path().join("store/objects")];
        while let Some(work_dir) = folders.pop() {
            for entry in std::fs::read_dir(work_dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.file_name().unwrap().to_string_lossy().starts_with(&name) {
                    return true;
                }
            }
        }
        false
    }

    /// A server with these options.
    pub async fn start_with(args: &[&str]) -> Site {
        let work_dir = tempfile::tempdir().unwrap();
        let data = work_dir.path().join("data").display().to_string();
        administer(&["secure", "--data", &data]);
        let args = args.iter().map(|arg| (*arg).to_owned());
        let (process, running) = Process::start_with(Path::new(&data), args);
        let address = running.url.trim_start_matches("http://").to_owned();
        until_it_listens(&address).await;
        Site { process, stores: Vec::new(), work_dir, address, data }
    }

    /// Kills a single server, and restarts it on another address.
    pub async fn restart(self) -> Site {
        self.process.kill();
        let (process, running) = Process::start(Path::new(&self.data));
        let address = running.url.trim_start_matches("http://").to_owned();
        until_it_listens(&address).await;
        Site { process, address, ..self }
    }

    /// Creates an invitation.
    pub fn invite(&self, name: &str, rights: &[&str]) -> Invitation {
        let line = administer(&[&["invite", name, "--data", &self.data], rights].concat());
        line.parse().unwrap()
    }

    /// Revokes a member.
    pub fn revoke(&self, name: &str) {
        administer(&["revoke", name, "--data", &self.data]);
    }

    /// The link to the console with the operator's token.
    pub fn link(&self) -> String {
        let read = |name| std::fs::read_to_string(format!("{}/security/{name}", self.data));
        format!("{}/?token={}", read("page").unwrap(), read("token").unwrap())
    }

    /// Runs `dfs-server` on its data directory.
    pub fn command(&self, args: &[&str]) -> std::process::Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dfs-server"));
        command.args(args).args(["--data", &self.data]).output().unwrap()
    }

    /// Writes the CA certificate as PEM, for external tools.
    pub fn authority(&self) -> PathBuf {
        let read = std::fs::read(format!("{}/security/authority.crt", self.data)).unwrap();
        let text = BASE64_STANDARD.encode(read);
        let lines: Vec<_> = text.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
        let pem = Path::new(&self.data).with_extension("pem");
        let (head, tail) = ("-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----");
        std::fs::write(&pem, format!("{head}\n{}\n{tail}\n", lines.join("\n"))).unwrap();
        pem
    }

    /// Connects as a new member.
    pub async fn member(&self, name: &str, rights: &[&str]) -> Wire {
        let certified = self.certified(name, rights).await;
        Wire(self.connect(Some(certified)).await.unwrap())
    }

    /// Invites a member, joins with the invitation, and returns the certificate.
    pub async fn certified(&self, name: &str, rights: &[&str]) -> Certified {
        let secret = self.invite(name, rights).secret;
        let key = KeyPair::generate().unwrap();
        let request = CertificateParams::default().serialize_request(&key).unwrap();
        let (secret, request) = (secret.0.to_vec().into(), request.der().to_vec().into());
        let request = JoinReq { secret, request, ..JoinReq::default() };
        let stranger = self.connect(None).await.unwrap();
        let joined = AuthClient::new(stranger).join(request).await.unwrap().into_inner();
        let CertificateRep { certificate, .. } = joined.into_result().unwrap();
        (certificate.to_vec().into(), key.serialize_der().into())
    }

    /// A certificate signed with the key of the server's CA.
    pub fn forged(&self, change: impl FnOnce(&mut CertificateParams)) -> Certified {
        let authority = PrivatePkcs8KeyDer::from(self.read("authority.key"));
        let authority = KeyPair::try_from(&authority).unwrap();
        let issuer = CertificateDer::from(self.read("authority.crt"));
        let issuer = rcgen::Issuer::from_ca_cert_der(&issuer, authority).unwrap();
        signed(&issuer, change)
    }

    /// Reads a file in the server's `security` directory.
    pub fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(format!("{}/security/{name}", self.data)).unwrap()
    }

    /// Connects over TLS.
    pub async fn connect(
        &self,
        identity: Option<Certified>,
    ) -> Result<Channel, tonic::transport::Error> {
        self.connect_to((&self.address, dfs_tls::SERVER_NAME), identity).await
    }

    /// Connects to the second file store over TLS.
    pub async fn connect_to_store(
        &self,
        identity: Option<Certified>,
    ) -> Result<Channel, tonic::transport::Error> {
        self.connect_to((self.store(), dfs_tls::STORE_NAME), identity).await
    }

    /// The address of the second file store.
    pub fn store(&self) -> &str {
        &self.stores[0].1
    }

    async fn connect_to(
        &self,
        (address, name): (&str, &'static str),
        identity: Option<Certified>,
    ) -> Result<Channel, tonic::transport::Error> {
        let mut roots = RootCertStore::empty();
        roots.add(self.read("authority.crt").into()).unwrap();
        let config = ClientConfig::builder_with_provider(dfs_tls::provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match identity {
            Some((certificate, key)) => {
                config.with_client_auth_cert(vec![certificate], key.into()).unwrap()
            }
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = vec![dfs_tls::PROTOCOL.to_vec()];
        let connector = TlsConnector::from(Arc::new(config));
        let address = address.to_owned();
        let connect = service_fn(move |_: Uri| {
            let (connector, address) = (connector.clone(), address.clone());
            async move {
                let stream = TcpStream::connect(address).await?;
                let name = ServerName::try_from(name).unwrap();
                std::io::Result::Ok(TokioIo::new(connector.connect(name, stream).await?))
            }
        });
        Endpoint::from_static("http://dfs").connect_with_connector(connect).await
    }

    /// Connects without TLS.
    pub async fn connect_plainly(&self) -> Channel {
        plainly(&self.address).await
    }
}

/// A connection without TLS.
pub async fn plainly(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

async fn until_it_listens(address: &str) {
    let started = Instant::now();
    while TcpStream::connect(address).await.is_err() {
        assert!(started.elapsed() < DEADLINE, "the server listens");
        // Poll, because there is no notification when a port opens.
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

/// A certificate of this issuer.
pub fn signed(
    issuer: &rcgen::Issuer<'_, KeyPair>,
    change: impl FnOnce(&mut CertificateParams),
) -> Certified {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    change(&mut params);
    let certificate = params.signed_by(&key, issuer).unwrap();
    (certificate.der().clone(), key.serialize_der().into())
}

fn administer(args: &[&str]) -> String {
    let message = Command::new(env!("CARGO_BIN_EXE_dfs-server")).args(args).output().unwrap();
    assert!(message.status.success(), "{args:?}: {}", String::from_utf8_lossy(&message.stderr));
    String::from_utf8(message.stdout).unwrap()
}

/// Sends an HTTP/1.1 request and reads the whole response.
pub async fn ask(address: &str, request: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}
