//! The command line of `dfs-server`.

mod cluster;

pub use cluster::{Cluster, Role};

use crate::collect::QUARANTINE_RETENTION;
use crate::datadir;
use crate::identity::Abandon;
use crate::metastore::Durability;
use crate::nameserver::RootDir;
use crate::security::{Given, command, machine};
use dfs_core::access::Credentials;
use nix::unistd::Group;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where to listen when nothing is said.
pub const DEFAULT_LISTEN: &str = "127.0.0.1:7440";

/// The text of `--help`.
pub const HELP: &str = "\
Serve one directory to many machines

Usage: dfs-server --data DIR [OPTIONS]
       dfs-server --restore BACKUP --data NEW_DIR
       dfs-server --verify BACKUP                       Check every byte of a backup
       dfs-server salvage --data DIR                    Give up corrupt metadata, keep the rest
       dfs-server metadata --data DIR --to URL          Move all names to PostgreSQL
       dfs-server metadata --data NEW_DIR --from URL    and back
       dfs-server metadata --reactivate DIR|URL         Serve the source of a move again
       dfs-server rebuild --from-stores HOST:PORT,... --data NEW_DIR
                                       Rebuild metadata from the file stores; one names the others
                  [--security DIR]     The lost name server's 'security' directory, if it had one
                  [--allow-partial]    Succeed although file stores or records are missing

Storage:
  --data DIR               Keep everything in this folder; it is made if it is missing
  --durability MODE        strict: answer after the flush (default);
                           relaxed: answer at once, flush within 10 ms and on every fsync
  --quarantine-days N      Days to keep objects that no record explains [default: 7]
  --abandon ID             Give up the file system with this ID if the metadata or the name server is of
                           another one; its objects are quarantined. The refusal names the ID
  --lock-pool N            Calls of the lock service that are carried out at once [default: 64]
  --threads N              Threads that serve connections [default: one for two processors]
  --import DIR             First take in all files of this directory, into a new data folder
  --restore BACKUP         Fill a new folder from this backup, check every byte of it, and end

Network:
  --listen ADDRESS         HOST:PORT or unix:/path; may be given more than once
                           [default: 127.0.0.1:7440]
  --advertise HOST[:PORT]  The address that clients and other servers use to reach this one
                           [default: that of --listen; for 0.0.0.0 or [::], the host name]
  --metrics-listen ADDRESS  Serve counters as Prometheus text over HTTP at HOST:PORT
  --http-listen ADDRESS    Serve files and a page for browsers over HTTP at HOST:PORT: a loopback
                           address such as 127.0.0.1:7480, or, if the server is secured, any, over TLS

Many machines:
  --role ROLE              all: everything in one process (default); name: names, but no content;
                           store: content only
  --name-server LIST       Of a store: HOST:PORT of the name servers, with commas between them
  --oracle URL             zookeeper://HOST:PORT,HOST:PORT[/PATH]: one name server leads, others stand by
                           [default: this one leads]; credentials and TLS files are read from
                           $DFS_ZOOKEEPER_DIR [default: /etc/dfs/zookeeper]
  --metadata URL           postgresql://...: keep names there, where the next name server finds them
                           [default: in the data folder]
  --num-file-servers N     File stores when all are there [default: 1, the one of this server]
  --replicas R             Copies of everything [default: 3]
  --min-write-replicas N   Write nothing if fewer stores than this have room [default: 1]
  --stripe-width W         Spread each file over so many places [default: 1]
  --stripe-unit SIZE       Bytes of a file that go to one place before the next one has its turn, a
                           multiple of 4M [default: 4M]
  --host-group NAME        What fails together with this store: copies go to different groups

Access:
  --http-user USER[:GROUP]   Who everybody acts as over HTTP, by name or number [default: nobody]
  --root-squash            Treat uid 0 of clients as nobody
  --root-owner USER[:GROUP]  Who owns the root directory of a new data folder, by name or number
                           [default: root:root; of a user, its login group]
  --root-mode MODE         Its permissions, octal [default: 755]
  --tls-cert FILE          Show this certificate to clients that were not invited, with the names of this
  --tls-key FILE           machine, and its key (PEM); both are read again when they change
  --client-ca FILE         Let in whom a certificate of this authority names (PEM), as the user of that
                           name, or as `dfs-server invite NAME --certified` says

Other:
  --log FILTER             error, warn, info, debug, or a tracing filter [default: info]
  --audit PATH             Add a line to this file for each login, refusal and act of an operator
  --log-file PATH          Log to the end of this file, not to stderr; SIGHUP opens it anew
  -h, --help               Print this help
  -V, --version            Print the version
";

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listen {
    /// TCP.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
}

/// What the command line asks for.
#[derive(Clone, Debug)]
pub struct Options {
    /// What is said about other machines.
    pub cluster: Cluster,
    /// The data folder.
    pub data: PathBuf,
    /// A plain directory whose files come first.
    pub import: Option<PathBuf>,
    /// Where to listen.
    pub listen: Vec<Listen>,
    /// The first TCP address of `--listen` as it was written; `None` for the default.
    pub listen_text: Option<String>,
    /// When changes are answered.
    pub durability: Durability,
    /// How long objects stay in quarantine.
    pub quarantine: Duration,
    /// The file system that this process may give up.
    pub abandon: Option<Abandon>,
    /// Calls of the lock service that are carried out at once.
    pub lock_pool: usize,
    /// Threads that serve connections.
    pub threads: usize,
    /// Where to serve metrics.
    pub metrics: Option<SocketAddr>,
    /// Where to serve files over HTTP, encrypted unless that is a loopback address.
    pub http: Option<SocketAddr>,
    /// As whom everybody acts there.
    pub http_user: Credentials,
    /// Treat root of clients as nobody.
    pub root_squash: bool,
    /// The root directory of a new data folder.
    pub root: RootDir,
    /// Certificates of another authority.
    pub given: Given,
    /// Where to note who comes in.
    pub audit: Option<PathBuf>,
    /// Log filter.
    pub log: String,
    /// Where to log; none: stderr.
    pub log_file: Option<PathBuf>,
}

/// What to do.
#[derive(Clone, Debug)]
pub enum Command {
    /// Serve.
    Serve(Box<Options>),
    /// Check a backup.
    Verify(PathBuf),
    /// Make a data folder from a backup.
    Restore {
        /// The backup.
        from: PathBuf,
        /// The new folder.
        to: PathBuf,
    },
    /// Rebuild lost metadata from the file stores.
    Rebuild(crate::cluster::rebuild::Request),
    /// Let servers use the source of a move again: a data directory or a connection string.
    Reactivate(String),
    /// Move the metadata of a data folder to PostgreSQL, or back.
    Move {
        /// The data folder.
        data: PathBuf,
        /// The database.
        url: String,
        /// From the database to a new folder.
        back: bool,
    },
    /// Change or show whom the server lets in.
    Security(command::Command),
    /// Give up the corrupt metadata in a data directory.
    Salvage(PathBuf),
    /// Print a text and end well.
    Print(String),
}

impl Options {
    /// Those without any argument.
    fn new() -> Options {
        Options {
            cluster: Cluster::default(),
            data: PathBuf::new(),
            import: None,
            listen: Vec::new(),
            listen_text: None,
            durability: Durability::Strict,
            quarantine: QUARANTINE_RETENTION,
            abandon: None,
            lock_pool: 64,
            threads: threads(),
            metrics: None,
            http: None,
            http_user: Credentials::nobody(),
            root_squash: false,
            root: RootDir::default(),
            given: Given::default(),
            audit: None,
            log: "info".into(),
            log_file: None,
        }
    }

    fn add_listen(&mut self, text: String) -> Result<(), String> {
        let listen = listen(&text)?;
        if matches!(listen, Listen::Tcp(_)) {
            self.listen_text.get_or_insert(text);
        }
        self.listen.push(listen);
        Ok(())
    }
}

/// Reads the arguments behind the program name. An error is one line that names what is wrong.
pub fn parse<I>(args: I) -> Result<Command, String>
where
    I: IntoIterator,
    I::Item: Into<std::ffi::OsString>,
{
    let args: Vec<_> = args.into_iter().map(Into::into).collect();
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        return Ok(Command::Print(format!("{HELP}\n{}", command::HELP)));
    }
    if let Some(command) = command::Command::parse(&args) {
        return command.map(Command::Security);
    }
    if let Some(command) = cluster::command(&args) {
        return command;
    }
    if let [flag, backup] = &args[..]
        && flag == "--verify"
    {
        return Ok(Command::Verify(backup.into()));
    }
    parse_options(args)
}

/// Reads the options of a server, or of `--restore`.
fn parse_options(args: Vec<std::ffi::OsString>) -> Result<Command, String> {
    use lexopt::prelude::*;
    let mut parser = lexopt::Parser::from_args(args);
    let (mut data, mut backup, mut certificate, mut key) = (None, None, None, None);
    let mut options = Options::new();
    while let Some(arg) = parser.next().map_err(said)? {
        match arg {
            Long("data") => data = Some(path(&mut parser)?),
            Long("import") => options.import = Some(path(&mut parser)?),
            Long("restore") => backup = Some(path(&mut parser)?),
            Long("listen") => options.add_listen(text(&mut parser)?)?,
            Long("durability") => options.durability = durability(&text(&mut parser)?)?,
            Long("quarantine-days") => options.quarantine = days("--quarantine-days", &mut parser)?,
            Long("abandon") => options.abandon = Some(text(&mut parser)?.parse()?),
            Long("lock-pool") => options.lock_pool = number("--lock-pool", 65_536, &mut parser)?,
            Long("threads") => options.threads = number("--threads", 1024, &mut parser)?,
            Long("metrics-listen") => {
                options.metrics = Some(place("--metrics-listen", &mut parser)?)
            }
            Long("http-listen") => options.http = Some(place("--http-listen", &mut parser)?),
            Long("http-user") => options.http_user = user(&text(&mut parser)?)?,
            Long(name) if let Some(name) = Cluster::option(name) => {
                options.cluster.set(name, &text(&mut parser)?)?;
            }
            Long("root-squash") => options.root_squash = true,
            Long("log") => options.log = text(&mut parser)?,
            Long("root-owner") => {
                let value = text(&mut parser)?;
                (options.root.uid, options.root.gid) = owner("--root-owner", &value)?;
            }
            Long("root-mode") => options.root.mode = mode(&text(&mut parser)?)?,
            Long("tls-cert") => certificate = Some(path(&mut parser)?),
            Long("tls-key") => key = Some(path(&mut parser)?),
            Long("client-ca") => options.given.clients = Some(path(&mut parser)?),
            Long("audit") => options.audit = Some(path(&mut parser)?),
            Long("log-file") => options.log_file = Some(path(&mut parser)?),
            Short('V') | Long("version") => {
                return Ok(Command::Print(format!("dfs-server {}\n", *dfs_core::VERSION)));
            }
            _ => return Err(format!("{}, see dfs-server --help", arg.unexpected())),
        }
    }
    options.data = data.ok_or("--data DIR is missing, see dfs-server --help")?;
    if let Some(from) = backup {
        return Ok(Command::Restore { from, to: options.data });
    }
    if certificate.is_some() != key.is_some() {
        return Err("--tls-cert and --tls-key belong together".into());
    }
    options.given.server = certificate.zip(key);
    options.http.map_or(Ok(()), |address| reached(address, &options.data))?;
    options.cluster.check()?;
    if options.listen.is_empty() {
        options.listen.push(listen(DEFAULT_LISTEN)?);
    }
    Ok(Command::Serve(Box::new(options)))
}

fn user(value: &str) -> Result<Credentials, String> {
    owner("--http-user", value).map(|(uid, gid)| Credentials::new(uid, gid, Vec::new()))
}

/// One for two processors: disks, commits and checksums have threads of their own.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get() / 2).max(1)
}

fn number(flag: &str, max: usize, parser: &mut lexopt::Parser) -> Result<usize, String> {
    let value = text(parser)?;
    let found = value.parse().ok().filter(|number| (1..=max).contains(number));
    found.ok_or_else(|| format!("{flag} is a number from 1 to {max}, not '{value}'"))
}

fn days(flag: &str, parser: &mut lexopt::Parser) -> Result<Duration, String> {
    number(flag, 36_500, parser).map(|days| Duration::from_secs(days as u64 * 24 * 3600))
}

fn durability(value: &str) -> Result<Durability, String> {
    match value {
        "strict" => Ok(Durability::Strict),
        "relaxed" => Ok(Durability::Relaxed),
        _ => Err(format!("--durability is strict or relaxed, not '{value}'")),
    }
}

fn said(error: lexopt::Error) -> String {
    error.to_string()
}

fn path(parser: &mut lexopt::Parser) -> Result<PathBuf, String> {
    parser.value().map(PathBuf::from).map_err(said)
}

fn text(parser: &mut lexopt::Parser) -> Result<String, String> {
    use lexopt::ValueExt;
    parser.value().and_then(|value| value.string()).map_err(said)
}

/// User and group of `USER[:GROUP]`. Numbers need not be known here.
fn owner(flag: &str, value: &str) -> Result<(u32, u32), String> {
    let (name, group) = value.split_once(':').map_or((value, None), |(u, g)| (u, Some(g)));
    let user = machine::find(name);
    let uid = name.parse().ok().or_else(|| user.as_ref().map(|user| user.uid.as_raw()));
    let gid = match group {
        None => user.as_ref().map(|user| user.gid.as_raw()),
        Some(group) => group
            .parse()
            .ok()
            .or_else(|| Group::from_name(group).ok().flatten().map(|group| group.gid.as_raw())),
    };
    let uid = uid.ok_or_else(|| format!("{flag} {value}: no user '{name}' here"))?;
    let gid = gid.ok_or_else(|| format!("{flag} {value}: which group? write USER:GROUP"))?;
    Ok((uid, gid))
}

/// Permissions as chmod(1) takes them.
fn mode(value: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
    mode.ok_or_else(|| format!("--root-mode is octal as in 775, not '{value}'"))
}

fn listen(value: &str) -> Result<Listen, String> {
    match value.strip_prefix("unix:") {
        Some(path) if path.starts_with('/') => Ok(Listen::Unix(path.into())),
        Some(path) => Err(format!("--listen unix:{path}: the path must begin with '/'")),
        None => address("--listen", value).map(Listen::Tcp),
    }
}

fn place(flag: &str, parser: &mut lexopt::Parser) -> Result<SocketAddr, String> {
    address(flag, &text(parser)?)
}

fn address(flag: &str, value: &str) -> Result<SocketAddr, String> {
    let found = value.to_socket_addrs().map_err(|e| {
        format!("{flag} {value}: {e} (HOST:PORT is wanted, such as {DEFAULT_LISTEN})")
    })?;
    found.into_iter().next().ok_or_else(|| format!("{flag} {value}: no address found"))
}

/// Refuses to serve files over HTTP to others than this machine where nobody has to say who he is.
fn reached(http: SocketAddr, data: &Path) -> Result<(), String> {
    if http.ip().is_loopback() || datadir::is_secured(data).unwrap_or(false) {
        return Ok(());
    }
    let data = data.display();
    Err(format!(
        "--http-listen {http}: a loopback address is wanted, such as 127.0.0.1:{}, because nobody has to say who he \
         is there: `dfs-server secure --data {data}` changes that",
        http.port()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serve(args: &[&str]) -> Options {
        match parse(args.iter().copied()).unwrap() {
            Command::Serve(options) => *options,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn cli_defaults_to_loopback_and_strict() {
        let options = serve(&["--data", "/d"]);
        assert_eq!(options.listen, [Listen::Tcp(DEFAULT_LISTEN.parse().unwrap())]);
        assert_eq!(options.durability, Durability::Strict);
        assert!(!options.root_squash);
    }

    #[test]
    fn cli_listens_where_it_is_told() {
        let args = ["--data=/d", "--listen", "unix:/run/x", "--listen", "127.0.0.1:1"];
        let options = serve(&args);
        let tcp = Listen::Tcp("127.0.0.1:1".parse().unwrap());
        assert_eq!(options.listen, [Listen::Unix("/run/x".into()), tcp]);
    }

    #[test]
    fn cli_chooses_the_root_of_a_new_tree() {
        let root =
            |owner, mode| serve(&["--data", "/d", "--root-owner", owner, "--root-mode", mode]).root;
        assert_eq!(serve(&["--data", "/d"]).root, RootDir { uid: 0, gid: 0, mode: 0o755 });
        assert_eq!(root("root", "1777"), RootDir { uid: 0, gid: 0, mode: 0o1777 });
        assert_eq!(root("61234:61235", "770"), RootDir { uid: 61234, gid: 61235, mode: 0o770 });
        assert_eq!(root("61234:root", "770").gid, 0);
    }

    #[test]
    fn cli_serves_http_to_this_machine_as_nobody() {
        assert_eq!(serve(&["--data", "/d"]).http, None);
        let options = serve(&["--data", "/d", "--http-listen", "[::1]:7480"]);
        assert_eq!(options.http, Some("[::1]:7480".parse().unwrap()));
        assert_eq!(options.http_user, Credentials::nobody());
        let options = serve(&["--data", "/d", "--http-user", "61234:61235"]);
        assert_eq!(options.http_user, Credentials::new(61234, 61235, Vec::new()));
    }

    #[test]
    fn cli_names_what_is_wrong() {
        let cases: [(&[&str], &str); 12] = [
            (&["--data", "/d", "--http-listen", "0.0.0.0:7480"], "a loopback address is wanted"),
            (&["--data", "/d", "--http-user", "no such"], "--http-user no such: no user"),
            (&["--data", "/d", "--root-owner", "no such"], "no user 'no such'"),
            (&["--data", "/d", "--tls-key", "/k"], "--tls-cert and --tls-key belong together"),
            (&["--data", "/d", "--root-owner", "61234"], "write USER:GROUP"),
            (&["--data", "/d", "--root-mode", "9"], "octal as in 775, not '9'"),
            (&[], "--data DIR is missing"),
            (&["--data"], "missing argument for option '--data'"),
            (&["--data", "/d", "--durability", "weak"], "strict or relaxed, not 'weak'"),
            (&["--data", "/d", "--listen", "nowhere"], "--listen nowhere"),
            (&["--data", "/d", "--listen", "unix:x"], "must begin with '/'"),
            (&["--data", "/d", "--frob"], "invalid option '--frob'"),
        ];
        for (args, wanted) in cases {
            let error = parse(args.iter().copied()).unwrap_err();
            assert!(error.contains(wanted), "{args:?}: {error}");
            assert!(!error.contains('\n'));
        }
    }
}
