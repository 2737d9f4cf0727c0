//! The command line of `dfs-server`.
//!
//! `arguments` defines the syntax and the help, and turns it into a [`Command`]. `values` and
//! `cluster` validate single options and their combinations. Nothing here changes any file.

mod arguments;
mod bucket;
mod cluster;
mod list_files;
mod values;

pub use bucket::BucketOptions;
pub use cluster::{Cluster, Role};
#[doc(hidden)]
pub use list_files::list_files;

use crate::api::http::PublicUrl;
use crate::auth::{Authentication, TlsFiles, command};
use crate::identity::Abandon;
use crate::maintenance::bucket::{Action, Source};
use crate::nameserver::RootDir;
use crate::nameserver::committer::CopyPolicy;
use crate::storage::metadata::Durability;
use arguments::Arguments;
use clap::Parser;
use dfs_core::access::Credentials;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `--listen`.
pub const DEFAULT_LISTEN: &str = "127.0.0.1:7440";

/// The text of `--help`. A test keeps it equal to what the parser prints.
pub const HELP: &str = include_str!("cli/help.txt");

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listen {
    /// TCP.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
}

/// The options of a server process.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster options.
    pub cluster: Cluster,
    /// The data directory.
    pub data: PathBuf,
    /// The bucket that holds the file data.
    pub bucket: Option<BucketOptions>,
    /// A directory to import before serving.
    pub import: Option<PathBuf>,
    /// Where to listen.
    pub listen: Vec<Listen>,
    /// The first TCP address of `--listen` as it was written; `None` for the default.
    pub listen_text: Option<String>,
    /// Whether changes are flushed before the reply.
    pub durability: Durability,
    /// Whether `fsync` must survive the loss of the metadata's disk.
    pub copy: CopyPolicy,
    /// How long objects stay in quarantine.
    pub quarantine: Duration,
    /// The file system that this process may give up.
    pub abandon: Option<Abandon>,
    /// Concurrent calls of the lock service.
    pub lock_pool: usize,
    /// Threads that serve connections.
    pub threads: usize,
    /// Where to serve metrics.
    pub metrics: Option<SocketAddr>,
    /// Where to serve files over HTTP, encrypted unless that is a loopback address.
    pub http: Option<SocketAddr>,
    /// The URL under which a reverse proxy serves the HTTP listener.
    pub http_public_url: Option<PublicUrl>,
    /// The user of unauthenticated HTTP requests.
    pub http_user: Credentials,
    /// Treat root of clients as nobody.
    pub root_squash: bool,
    /// Enable history and quotas on a new file system.
    pub history: bool,
    /// The root directory of a new file system.
    pub root: RootDir,
    /// What to do if the data directory has no credentials.
    pub authentication: Authentication,
    /// The invitation with which this server joins its cluster.
    pub join: Option<dfs_tls::Invitation>,
    /// Certificates from an external CA.
    pub given: TlsFiles,
    /// The audit log.
    pub audit: Option<PathBuf>,
    /// Log filter.
    pub log: String,
    /// Where to log; none: stderr.
    pub log_file: Option<PathBuf>,
    /// The format of log lines.
    pub log_format: dfs_logs::Format,
}

/// The action that the command line selects.
#[derive(Clone, Debug)]
pub enum Command {
    /// Serve.
    Serve(Box<Options>),
    /// Check a backup.
    Verify(PathBuf),
    /// Create a data directory from a backup.
    Restore {
        /// The backup.
        from: PathBuf,
        /// The new data directory.
        to: PathBuf,
    },
    /// Copy one file or directory of a backup to local files.
    Extract {
        /// The backup.
        from: PathBuf,
        /// The path in the backed-up file system.
        path: PathBuf,
        /// The local path to create.
        to: PathBuf,
    },
    /// Restore, verify or extract from a bucket, or rotate its key.
    Bucket(Source, Action),
    /// Rebuild lost metadata from the file stores.
    Rebuild(crate::cluster::rebuild::Request),
    /// Let servers use the source of a move again: a data directory or a connection string.
    Reactivate(String),
    /// Move the metadata of a data directory to PostgreSQL, or back.
    Move {
        /// The data directory.
        data: PathBuf,
        /// The database.
        url: String,
        /// From the database to a new data directory.
        back: bool,
    },
    /// Manage authentication.
    Security(command::Command),
    /// Give up the corrupt metadata in a data directory.
    Salvage(PathBuf),
    /// Print a text and exit with 0.
    Print(String),
}

/// Parses the arguments after the program name. An error is a single line.
pub fn parse<I>(args: I) -> Result<Command, String>
where
    I: IntoIterator,
    I::Item: Into<OsString>,
{
    let args = [OsString::from("dfs-server")].into_iter().chain(args.into_iter().map(Into::into));
    match Arguments::try_parse_from(args) {
        Ok(arguments) => arguments.into_command(),
        Err(error) if error.use_stderr() => Err(command::usage_error(&error)),
        Err(help_or_version) => Ok(Command::Print(help_or_version.render().to_string())),
    }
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
    fn cli_accepts_several_listen_addresses() {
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
    fn cli_takes_the_last_of_repeated_options_and_values_with_a_hyphen() {
        let options = serve(&["--data", "/a", "--root-squash", "--data", "-d", "--root-squash"]);
        assert_eq!((options.data, options.root_squash), ("-d".into(), true));
    }

    #[test]
    fn cli_has_help_for_each_subcommand() {
        for (args, wanted) in
            [(["invite", "--help"], "--read-only"), (["rebuild", "-h"], "--from-stores")]
        {
            let Ok(Command::Print(help)) = parse(args) else { panic!("{args:?}") };
            assert!(help.contains(wanted) && !help.contains("--listen"), "{help}");
        }
    }

    /// `DFS_WRITE_HELP=1` updates the file.
    #[test]
    fn cli_help_constant_is_current() {
        let Ok(Command::Print(help)) = parse(["--help"]) else { panic!("no help") };
        if std::env::var_os("DFS_WRITE_HELP").is_some() {
            return std::fs::write(
                concat!(env!("CARGO_MANIFEST_DIR"), "/src/app/cli/help.txt"),
                help,
            )
            .unwrap();
        }
        assert_eq!(help, HELP);
    }

    #[test]
    fn cli_errors_are_one_line_with_the_cause() {
        let cases: [(&[&str], &str); 21] = [
            (&["--data", "/d", "--bucket", "b/p"], "is written as s3://NAME/PREFIX"),
            (&["--data", "/d", "--key-file", "/k"], "--key-file requires --bucket"),
            (&["--data", "/d", "--bucket", "s3://b", "--replicas", "2"], "replaces file stores"),
            (&["--data", "/d", "--bucket", "s3://b", "--cache-size", "9"], "at least 16M, not '9'"),
            (&["--verify", "/b", "--key-file", "/k"], "a local backup is not encrypted"),
            (&["--verify", "/b", "--data", "/d"], "cannot be used with"),
            (&["--restore", "s3:/b", "--data", "/d"], "is written as s3://NAME/PREFIX"),
            (&["--data", "/d", "--http-public-url", "https://a.example"], "requires --http-listen"),
            (&["--data", "/d", "--http-public-url", "a.example"], "url a.example: it must begin"),
            (&["--data=/d", "--http-listen=0.0.0.0:1", "--no-authentication"], "be a loopback"),
            (&["--data", "/d", "--http-user", "no such"], "--http-user no such: no user"),
            (&["--data", "/d", "--root-owner", "no such"], "no user 'no such'"),
            (
                &["--data", "/d", "--tls-key", "/k"],
                "--tls-cert and --tls-key must be given together",
            ),
            (&["--data", "/d", "--root-owner", "61234"], "write USER:GROUP"),
            (&["--data", "/d", "--root-mode", "9"], "octal as in 775, not '9'"),
            (&[], "--data DIR is missing"),
            (&["--data"], "a value is required for '--data <DIR>'"),
            (&["--data", "/d", "--durability", "weak"], "strict or relaxed, not 'weak'"),
            (&["--data", "/d", "--listen", "nowhere"], "--listen nowhere"),
            (&["--data", "/d", "--listen", "unix:x"], "must begin with '/'"),
            (&["--data", "/d", "--frob"], "unexpected argument '--frob'"),
        ];
        for (args, wanted) in cases {
            let error = parse(args.iter().copied()).unwrap_err();
            assert!(error.contains(wanted), "{args:?}: {error}");
            assert!(!error.contains('\n'));
        }
    }
}
