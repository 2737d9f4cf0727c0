//! `dfs login`

use clap::Args;
use dfs_client::config::Address;
use dfs_client::transport;
use dfs_core::text::quote;
use dfs_core::{Code, FsError, source};
use dfs_paths::address::Source;
use dfs_paths::client::{Client, waiting_connector};
use dfs_paths::failure::{Failure, Result};
use dfs_paths::local;
use dfs_paths::output::Output;
use dfs_paths::path::TreePath;
use dfs_tls::{Files, Identities, Invitation};
use std::io::Write;
use std::path::PathBuf;

/// `dfs login`
#[derive(Debug, Args)]
pub struct Login {
    /// Invitation code printed by `dfs-server invite`
    #[arg(value_name = "INVITATION", required_unless_present_any = ["krb5", "cert"])]
    pub line: Option<String>,
    /// Authenticate with the Kerberos ticket from `kinit` instead
    #[arg(long, conflicts_with = "line")]
    pub krb5: bool,
    /// Authenticate with a certificate instead, signed by a CA in the server's --client-ca (PEM,
    /// followed by its intermediates)
    #[arg(long, value_name = "FILE", requires_all = ["key", "ca"], conflicts_with_all = ["line", "krb5"])]
    pub cert: Option<PathBuf>,
    /// The private key of --cert (PEM: PKCS #8, EC or RSA)
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// The CA that signed the server's certificate, or a bundle that contains it (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub ca: Option<PathBuf>,
}

/// Logs in with an invitation, a certificate or a ticket, and prints the resulting identity. An
/// invitation supplies the server address unless the user `named` a server.
pub async fn run(args: &Login, server: &str, named: bool) -> Result<()> {
    let is_set = std::env::var_os("DFS_IDENTITIES").is_some_and(|dir| !dir.is_empty());
    if is_set && Identities::selected().is_none() {
        // There is nowhere to report a failure to write to stderr.
        let _ = writeln!(std::io::stderr(), "dfs: ignoring DFS_IDENTITIES: not an absolute path");
    }
    if let (Some(certificate), Some(key), Some(authority)) = (&args.cert, &args.key, &args.ca) {
        let (certificate, key, authority) = (certificate.clone(), key.clone(), authority.clone());
        let files = Files { certificate, key, authority };
        let name = with_wait(server, || transport::present(server, &files)).await?;
        return known(server, &name.map_err(|error| Failure::line(error.message))?);
    }
    let Some(line) = &args.line else {
        let name = with_wait(server, || transport::ticket(server)).await?;
        return known(server, &name.map_err(|error| Failure::line(error.message))?);
    };
    let broken = |error: FsError| {
        let hint = "copy the whole line that `dfs-server invite` printed";
        Failure::line(error.message).hint(hint)
    };
    let invitation: Invitation = line.parse().map_err(broken)?;
    let named = if named { server } else { &invitation.server };
    let server = source::parse(named)
        .map_err(|why| Failure::new(format_args!("server '{named}'"), why))?
        .server;
    let name = with_wait(&server, || transport::join(&server, &invitation, false)).await?;
    let name = name.map_err(|error| {
        let failure = Failure::line(&error.message);
        match error.code {
            Code::Unavailable => {
                failure.hint("is dfs-server running there, and can it be reached?")
            }
            Code::NotPermitted => failure.hint("`dfs-server invite` creates a new invitation"),
            _ => failure,
        }
    })?;
    known(&server, &name.unwrap_or_default())
}

/// Repeats a login once the server is back. It reuses its key, so a lost reply costs no invitation.
async fn with_wait<T, F>(server: &str, login: impl Fn() -> F) -> Result<dfs_core::Result<T>>
where
    F: Future<Output = dfs_core::Result<T>>,
{
    let connector = waiting_connector(Address::Tcp(server.to_owned()))?;
    let first = Box::pin(login()).await;
    let is_down = first.as_ref().is_err_and(|error| error.code == Code::Unavailable);
    Ok(if is_down && connector.is_reachable().await { Box::pin(login()).await } else { first })
}

/// The `default` source, or if that cannot be used, the server of the user's only login.
pub async fn default_source(default: Source) -> Source {
    let Ok([server]) = <[String; 1]>::try_from(Identities::of_caller().servers()) else {
        return default;
    };
    let works = async || {
        let client = Client::connect(&default.server, "stat").await.ok()?;
        client.stat(&TreePath::new(b"", b"/")).await.ok()
    };
    if server == default.server || Box::pin(works()).await.is_some() {
        return default;
    }
    // There is nowhere to report a failure to write to stderr.
    let _ =
        writeln!(std::io::stderr(), "dfs: using {server}, the only server you have logged in to");
    Source { server, ..default }
}

fn known(server: &str, name: &str) -> Result<()> {
    let mount = match local::is_root() {
        true => format!("mount -t dfs {} /mnt", quote(format!("{server}:/"))),
        false => format!("dfs-fuse {} DIR", quote(server)),
    };
    let mut output = Output::default();
    output.line(&format!(
        "logged in to {server} as {name}; try `{mount}` or `dfs ls --server {}`",
        quote(server)
    ))?;
    output.flush()
}
