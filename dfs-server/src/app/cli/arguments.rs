//! The syntax and the help text of the command line.

use super::bucket::BucketArguments;
use super::values::{self, address, number, owner};
use super::{Cluster, Command, DEFAULT_LISTEN, Listen, Options, Role, cluster};
use crate::auth::{Authentication, TlsFiles, command};
use crate::cluster::rebuild;
use crate::gc::QUARANTINE_RETENTION;
use crate::maintenance::bucket::{Action, Source};
use crate::nameserver::RootDir;
use crate::nameserver::committer::CopyPolicy;
use clap::{Args, Parser, Subcommand};
use dfs_core::FsError;
use dfs_core::access::Credentials;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

const USAGE: &str = "dfs-server --data DIR [OPTIONS]
       dfs-server --restore BACKUP --data NEW_DIR
       dfs-server --verify BACKUP
       dfs-server COMMAND [OPTIONS]";
const MISSING_DATA: &str = "--data DIR is missing, see dfs-server --help";

/// Serve one directory to many machines
#[derive(Parser)]
#[command(name = "dfs-server", version = dfs_core::VERSION.as_str(), override_usage = USAGE)]
#[command(args_conflicts_with_subcommands = true, args_override_self = true)]
#[command(mut_args = command::allow_hyphens, disable_help_subcommand = true)]
pub struct Arguments {
    #[command(subcommand)]
    task: Option<Task>,
    #[command(flatten, next_help_heading = "Storage")]
    storage: Storage,
    #[command(flatten, next_help_heading = "Object storage")]
    bucket: BucketArguments,
    #[command(flatten, next_help_heading = "Network")]
    network: Network,
    #[command(flatten, next_help_heading = "Cluster")]
    cluster: ClusterArguments,
    #[command(flatten, next_help_heading = "Access control")]
    access: Access,
    #[command(flatten, next_help_heading = "Logging")]
    logging: Logging,
}

#[derive(Args)]
struct Storage {
    /// The data directory; it is created if it is missing
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// strict: reply after the flush; relaxed: flush within 10 ms and on every fsync
    #[arg(long, value_name = "MODE", default_value = "strict")]
    durability: String,
    /// Let fsync return before the file stores or the bucket have the metadata; the loss of one disk
    /// can then cost about 20 s of fsynced changes
    #[arg(long)]
    allow_asynchronous_copy: bool,
    /// Days to keep objects that no metadata explains [default: 7]
    #[arg(long, value_name = "N")]
    quarantine_days: Option<String>,
    /// Give up the file system with this ID, which a refusal names, and quarantine its objects
    #[arg(long, value_name = "ID")]
    abandon: Option<String>,
    /// Import all files of this directory into a new data directory before serving
    #[arg(long, value_name = "DIR")]
    import: Option<PathBuf>,
    /// Restore a backup into a new data directory, verify it, and exit
    #[arg(long, value_name = "BACKUP")]
    restore: Option<PathBuf>,
    /// With --restore: extract only this file or directory, as the new local path --data
    #[arg(long, value_name = "PATH", requires = "restore")]
    path: Option<PathBuf>,
    /// Verify every byte of a backup, and exit
    #[arg(long, value_name = "BACKUP")]
    #[arg(conflicts_with_all = ["data", "restore", "import", "Network", "ClusterArguments", "Access"])]
    verify: Option<PathBuf>,
}

#[derive(Args)]
struct Network {
    /// HOST:PORT or unix:/path; may be repeated [default: 127.0.0.1:7440]
    #[arg(long, value_name = "ADDRESS")]
    listen: Vec<String>,
    /// The address for clients and other servers [default: --listen; the host name for a wildcard]
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Serve Prometheus metrics at HOST:PORT
    #[arg(long, value_name = "ADDRESS")]
    metrics_listen: Option<String>,
    /// Serve the HTTP API and the console at HOST:PORT; only on loopback without authentication
    #[arg(long, value_name = "ADDRESS")]
    http_listen: Option<String>,
    /// The URL under which a reverse proxy serves --http-listen, such as https://example.com/dfs/
    #[arg(long, value_name = "URL")]
    http_public_url: Option<String>,
    /// Threads that serve connections [default: one per two processors]
    #[arg(long, value_name = "N")]
    threads: Option<String>,
    /// Concurrent calls of the lock service
    #[arg(long, value_name = "N", default_value = "64")]
    lock_pool: String,
}

#[derive(Args)]
struct ClusterArguments {
    /// name: name server (metadata); store: file store (data); all: both [default: all]
    #[arg(long, value_name = "ROLE")]
    role: Option<String>,
    /// For a file store: HOST:PORT of the name servers, separated by commas
    #[arg(long, value_name = "LIST")]
    name_server: Option<String>,
    /// Elect the leader through zookeeper://HOST:PORT,HOST:PORT[/PATH]; credentials and TLS files
    /// are in $DFS_ZOOKEEPER_DIR or /etc/dfs/zookeeper
    #[arg(long, value_name = "URL")]
    oracle: Option<String>,
    /// Keep the metadata in postgresql://... instead of the data directory
    #[arg(long, value_name = "URL")]
    metadata: Option<String>,
    /// Start although PostgreSQL has only asynchronous standbys, whose promotion loses fsynced changes
    #[arg(long)]
    allow_asynchronous_standby: bool,
    /// File stores in the complete cluster [default: 1]
    #[arg(long, value_name = "N")]
    num_file_servers: Option<String>,
    /// Replicas of each object [default: 3]
    #[arg(long, value_name = "N")]
    replicas: Option<String>,
    /// Accept writes only while this many file stores are up and have space [default: 2 with three
    /// or more stores, otherwise 1]
    #[arg(long, value_name = "N")]
    min_write_replicas: Option<String>,
    /// Move at most this much data per second to emptier file stores; 0: none [default: 32M]
    #[arg(long, value_name = "SIZE")]
    rebalance_rate: Option<String>,
    /// Stripe each file over this many replica sets [default: 1]
    #[arg(long, value_name = "N")]
    stripe_width: Option<String>,
    /// Bytes in one stripe unit, a multiple of 4M [default: 4M]
    #[arg(long, value_name = "SIZE")]
    stripe_unit: Option<String>,
    /// The failure domain of this file store; replicas go to different domains
    #[arg(long, value_name = "NAME")]
    host_group: Option<String>,
}

#[derive(Args)]
struct Access {
    /// Enable TLS and authentication for an existing file system; a new one has them by default
    #[arg(long)]
    secure: bool,
    /// Let every client act as any user, as DFS_NO_AUTHENTICATION=1 does; has no effect with
    /// --secure or --join, or once the file system has authentication
    #[arg(long)]
    no_authentication: bool,
    /// Join a cluster first, unless that has been done; the invitation supplies --role, and
    /// --name-server or --oracle
    #[arg(long, value_name = "INVITATION", conflicts_with = "secure")]
    join: Option<String>,
    /// The user of HTTP requests without authentication, by name or ID [default: nobody]
    #[arg(long, value_name = "USER[:GROUP]")]
    http_user: Option<String>,
    /// Treat uid 0 of clients as nobody
    #[arg(long)]
    root_squash: bool,
    /// Create a new file system without history and quotas; `dfs history enable` adds them
    #[arg(long)]
    no_history: bool,
    /// The owner of the root directory of a new file system [default: root:root]
    #[arg(long, value_name = "USER[:GROUP]")]
    root_owner: Option<String>,
    /// The permissions of that directory, in octal
    #[arg(long, value_name = "MODE", default_value = "755")]
    root_mode: String,
    /// The server certificate (PEM) for clients without an invitation; reloaded when it changes
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// The private key of that certificate (PEM)
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Authenticate clients by certificates of this CA (PEM), as the user that they name or as set
    /// with `invite NAME --certified`
    #[arg(long, value_name = "FILE")]
    client_ca: Option<PathBuf>,
}

#[derive(Args)]
struct Logging {
    /// error, warn, info, debug, or a tracing filter
    #[arg(long, value_name = "FILTER", default_value = "info")]
    log: String,
    /// Append the log to this file instead of stderr; SIGHUP reopens it
    #[arg(long, value_name = "PATH")]
    log_file: Option<PathBuf>,
    /// text, or json for one object per line
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    log_format: dfs_logs::Format,
    /// Append each login, refusal and administrative action to this file
    #[arg(long, value_name = "PATH")]
    audit: Option<OsString>,
}

#[derive(Subcommand)]
enum Task {
    #[command(flatten)]
    Security(command::Syntax),
    /// Move the metadata to PostgreSQL or back
    #[command(mut_args = command::allow_hyphens)]
    Metadata {
        /// The data directory; a new one with --from
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        /// Move the metadata into this database
        #[arg(long, value_name = "URL")]
        to: Option<String>,
        /// Move the metadata out of this database
        #[arg(long, value_name = "URL")]
        from: Option<String>,
        /// Allow the source of a move to be served again
        #[arg(long, value_name = "DIR|URL")]
        reactivate: Option<String>,
    },
    /// Rebuild lost metadata from the file stores
    #[command(mut_args = command::allow_hyphens)]
    Rebuild {
        /// HOST:PORT of file stores, separated by commas; one is enough to find the others
        #[arg(long, value_name = "LIST")]
        from_stores: String,
        /// The new data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// The lost name server's 'security' directory, if it used authentication
        #[arg(long, value_name = "DIR")]
        security: Option<PathBuf>,
        /// Succeed although file stores or records are missing
        #[arg(long)]
        allow_partial: bool,
    },
    /// Replace the key of a backup in a bucket
    #[command(mut_args = command::allow_hyphens)]
    RotateKey {
        /// s3://NAME/PREFIX of the backup; a server takes --old-key-file instead
        #[arg(long, value_name = "URL")]
        bucket: String,
        /// The present key
        #[arg(long, value_name = "FILE")]
        key_file: PathBuf,
        /// The new key; several repeat rotations that the bucket has lost
        #[arg(long, value_name = "FILE", required = true)]
        new_key_file: Vec<PathBuf>,
    },
    /// Discard corrupt metadata and keep the rest
    #[command(mut_args = command::allow_hyphens)]
    Salvage {
        /// The data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
}

impl Arguments {
    /// Validates the values and their combination.
    pub fn into_command(mut self) -> Result<Command, String> {
        if let Some(task) = self.task.take() {
            return task.into_command();
        }
        if let Some(backup) = self.storage.verify.take() {
            let source = self.bucket.source(&backup)?;
            return Ok(
                source.map_or(Command::Verify(backup), |it| Command::Bucket(it, Action::Verify))
            );
        }
        let (backup, has_key) = (self.storage.restore.take(), self.access.tls_key.is_some());
        let has_certificate = self.access.tls_cert.is_some();
        let path = self.storage.path.take();
        let source = backup.as_deref().map(|it| self.bucket.source(it)).transpose()?.flatten();
        let mut options = self.into_options()?;
        if let Some(from) = backup {
            let to = options.data;
            return Ok(match (source, path) {
                (Some(source), Some(path)) => Command::Bucket(source, Action::Extract(path, to)),
                (Some(source), None) => Command::Bucket(source, Action::Restore(to)),
                (None, Some(path)) => Command::Extract { from, path, to },
                (None, None) => Command::Restore { from, to },
            });
        }
        if has_certificate != has_key {
            return Err("--tls-cert and --tls-key must be given together".into());
        }
        if options.http_public_url.is_some() && options.http.is_none() {
            return Err("--http-public-url requires --http-listen".into());
        }
        let is_open = options.authentication == Authentication::Disabled && options.join.is_none();
        let http = options.http.filter(|_| is_open);
        http.map_or(Ok(()), |address| values::check_http(address, &options.data))?;
        if options.authentication == Authentication::Enabled && options.cluster.role == Role::Store
        {
            return Err("--secure is for a name server: a file store uses --join".into());
        }
        // With an invitation, the role is known only after joining.
        if options.join.is_none() {
            options.cluster.check_with(options.bucket.is_some())?;
        }
        Ok(Command::Serve(Box::new(options)))
    }

    fn into_options(self) -> Result<Options, String> {
        let Arguments { storage, bucket, network, cluster, access, logging, .. } = self;
        let listen = network.listen.iter().map(|text| values::listen(text));
        let mut listen = listen.collect::<Result<Vec<_>, _>>()?;
        let first_tcp = listen.iter().position(|listen| matches!(listen, Listen::Tcp(_)));
        if listen.is_empty() {
            listen.push(values::listen(DEFAULT_LISTEN)?);
        }
        let days = optional(&storage.quarantine_days, |n| number("--quarantine-days", 36_500, n))?;
        let http_user = optional(&access.http_user, |user| owner("--http-user", user))?;
        let mut root = RootDir { mode: values::mode(&access.root_mode)?, ..RootDir::default() };
        if let Some(user) = &access.root_owner {
            (root.uid, root.gid) = owner("--root-owner", user)?;
        }
        let threads = optional(&network.threads, |n| number("--threads", 1024, n))?;
        let copy = CopyPolicy {
            is_synchronous: !storage.allow_asynchronous_copy,
            allows_asynchronous_standby: cluster.allow_asynchronous_standby,
        };
        Ok(Options {
            copy,
            cluster: cluster.into_cluster(network.advertise)?,
            bucket: bucket.into_options()?,
            import: storage.import,
            listen,
            listen_text: first_tcp.map(|index| network.listen[index].clone()),
            durability: values::durability(&storage.durability)?,
            quarantine: days
                .map_or(QUARANTINE_RETENTION, |days| Duration::from_hours(24 * days as u64)),
            abandon: optional(&storage.abandon, str::parse)?,
            lock_pool: number("--lock-pool", 65_536, &network.lock_pool)?,
            threads: threads.unwrap_or_else(default_threads),
            metrics: optional(&network.metrics_listen, |text| address("--metrics-listen", text))?,
            http: optional(&network.http_listen, |text| address("--http-listen", text))?,
            http_public_url: optional(&network.http_public_url, values::public_url)?,
            http_user: http_user
                .map_or_else(Credentials::nobody, |(uid, gid)| Credentials::new(uid, gid, vec![])),
            root_squash: access.root_squash,
            history: !access.no_history,
            root,
            authentication: values::authentication(
                access.secure,
                access.no_authentication,
                std::env::var_os(values::NO_AUTHENTICATION).as_deref(),
            )?,
            join: optional(&access.join, |line| line.parse().map_err(|e: FsError| e.message))?,
            given: TlsFiles {
                server: access.tls_cert.zip(access.tls_key),
                clients: access.client_ca,
            },
            audit: logging.audit.map(PathBuf::from),
            log: logging.log,
            log_file: logging.log_file,
            log_format: logging.log_format,
            data: storage.data.ok_or(MISSING_DATA)?,
        })
    }
}

impl ClusterArguments {
    fn into_cluster(self, advertise: Option<String>) -> Result<Cluster, String> {
        let mut cluster = Cluster::default();
        for (name, value) in [
            ("advertise", advertise),
            ("role", self.role),
            ("name-server", self.name_server),
            ("oracle", self.oracle),
            ("metadata", self.metadata),
            ("num-file-servers", self.num_file_servers),
            ("replicas", self.replicas),
            ("min-write-replicas", self.min_write_replicas),
            ("rebalance-rate", self.rebalance_rate),
            ("stripe-width", self.stripe_width),
            ("stripe-unit", self.stripe_unit),
            ("host-group", self.host_group),
        ] {
            optional(&value, |value| cluster.set(name, value))?;
        }
        Ok(cluster)
    }
}

impl Task {
    fn into_command(self) -> Result<Command, String> {
        match self {
            Task::Security(arguments) => arguments.into_command().map(Command::Security),
            Task::Metadata { data, to, from, reactivate } => match (data, to, from, reactivate) {
                (Some(data), Some(url), None, None) => Ok(Command::Move { data, url, back: false }),
                (Some(data), None, Some(url), None) => Ok(Command::Move { data, url, back: true }),
                (None, None, None, Some(source)) => Ok(Command::Reactivate(source)),
                _ => Err("metadata needs --data with --to or --from, or only --reactivate".into()),
            },
            Task::Rebuild { from_stores, data: to, security, allow_partial } => {
                let stores = cluster::stores(&from_stores)?;
                Ok(Command::Rebuild(rebuild::Request { stores, to, security, allow_partial }))
            }
            Task::RotateKey { bucket, key_file, new_key_file } => {
                let source = Source {
                    location: bucket.parse()?,
                    key_file: Some(key_file),
                    generation: None,
                };
                Ok(Command::Bucket(source, Action::RotateKey(new_key_file)))
            }
            Task::Salvage { data } => Ok(Command::Salvage(data)),
        }
    }
}

fn optional<T>(
    value: &Option<String>,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    value.as_deref().map(parse).transpose()
}

/// One per two processors, because disk work, commits and checksums have their own threads.
fn default_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get() / 2).max(1)
}
