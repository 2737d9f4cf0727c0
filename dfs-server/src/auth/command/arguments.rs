//! The syntax and the help text of the commands that manage authentication.

use super::{Action, Command};
use crate::auth::has_kind;
use clap::{Arg, Args, FromArgMatches, Subcommand};
use dfs_core::FsError;
use dfs_proto::v1::Rights;
use std::ffi::OsString;
use std::path::PathBuf;

/// The data directory of the Debian package.
const DEFAULT_DATA: &str = "/var/lib/dfs";

/// There is no default, because a host reaches the files of all users.
const KINDS: &str = "An invitation needs a kind: --as, --host, --root, --store or --name-server.";

/// A command as it was typed.
#[derive(Subcommand)]
pub enum Syntax {
    /// Enable TLS and authentication
    Secure(Data),
    /// Print a single-use invitation for `dfs login`
    #[command(after_help = KINDS)]
    Invite(Invite),
    /// Join a cluster as a file store or name server, with an invitation
    Join {
        /// The output of `dfs-server invite NAME` with --store or --name-server
        invitation: String,
        /// The data directory.
        #[command(flatten)]
        data: Data,
    },
    /// Print a link to the console, with a new HTTP token for an administrator or a user
    Token {
        /// The name of a new token [default: a random one]
        name: Option<String>,
        /// Allow the administrative routes, and act as root unless --as is given
        #[arg(long)]
        admin: bool,
        /// With --path and --read-only: also show the trash, versions and snapshots
        #[arg(long)]
        history: bool,
        /// The limits of a user's token.
        #[command(flatten)]
        scope: Scope,
        /// The data directory.
        #[command(flatten)]
        data: Data,
    },
    /// List the clients that may authenticate
    Clients(Data),
    /// Revoke a client's access and close its connections
    Revoke {
        /// The name of a client or token
        #[arg(required_unless_present = "user")]
        name: Option<String>,
        /// Revoke all machines, invitations, tokens and Kerberos principals of this user
        #[arg(long, conflicts_with = "name")]
        user: Option<String>,
        /// The data directory.
        #[command(flatten)]
        data: Data,
    },
    /// Restore the access of suspended members
    Readmit {
        /// The suspended members to readmit [default: only list them]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Readmit all of them
        #[arg(long, conflicts_with = "names")]
        all: bool,
        /// The data directory.
        #[command(flatten)]
        data: Data,
    },
}

#[derive(Args)]
pub struct Data {
    /// The data directory [default: /var/lib/dfs, if it exists]
    #[arg(long, value_name = "DIR", allow_hyphen_values = true)]
    data: Option<PathBuf>,
}

#[derive(Args)]
pub struct Scope {
    /// Act as this user of the server, whichever user the client claims to be
    #[arg(long = "as", value_name = "USER")]
    user: Option<String>,
    /// Confine the client to this directory
    #[arg(long, value_name = "/DIR")]
    path: Option<String>,
    /// Allow no changes
    #[arg(long)]
    read_only: bool,
    /// Days until it expires [default: 7 for an invitation, 90 for a token]
    #[arg(long, value_name = "N")]
    days: Option<String>,
}

#[derive(Args)]
pub struct Invite {
    /// The name of the new client
    name: String,
    #[command(flatten)]
    scope: Scope,
    /// With --as: also create this private directory for the user, on the running server
    #[arg(long, value_name = "/DIR", requires = "user", conflicts_with = "certified")]
    home: Option<String>,
    /// The client is a host that you administer: it may act as any user except root
    #[arg(long)]
    host: bool,
    /// Like --host, and it may also act as root
    #[arg(long)]
    root: bool,
    /// Allow administrative commands
    #[arg(long)]
    admin: bool,
    /// Invite a file store, which starts with --join
    #[arg(long)]
    store: bool,
    /// Invite a standby name server, which starts with --join and gets the key of the CA
    #[arg(long, conflicts_with_all = ["user", "path", "read_only", "host", "root", "admin", "store", "certified"])]
    name_server: bool,
    /// Print no invitation: the client has a --client-ca certificate or a Kerberos ticket for NAME
    #[arg(long)]
    certified: bool,
    /// The address at which the client reaches the server [default: the listen address]
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    #[command(flatten)]
    data: Data,
}

impl Syntax {
    /// `None` unless the first argument is one of these commands.
    pub(super) fn parse(args: &[OsString]) -> Option<Result<Syntax, String>> {
        args.first()?.to_str().filter(|name| Syntax::has_subcommand(name))?;
        let parser = clap::Command::new("dfs-server").no_binary_name(true).args_override_self(true);
        let matches = Syntax::augment_subcommands(parser).try_get_matches_from(args);
        let arguments = matches.and_then(|matches| Syntax::from_arg_matches(&matches));
        Some(arguments.map_err(|error| usage_error(&error)))
    }

    /// Validates the values and their combination.
    pub fn into_command(self) -> Result<Command, String> {
        let (act, Data { data }) = match self {
            Syntax::Secure(data) => (Action::Secure, data),
            Syntax::Invite(invite) => (invite.act()?, invite.data),
            Syntax::Join { invitation, data } => {
                (Action::Join(invitation.parse().map_err(|error: FsError| error.message)?), data)
            }
            Syntax::Token { name, admin, history, scope, data } => {
                (token(name, admin, history, &scope)?, data)
            }
            Syntax::Clients(data) => (Action::Clients, data),
            Syntax::Revoke { name, user, data } => match non_empty("--user", &user)? {
                Some(user) => (Action::RevokeUser(user), data),
                None => (Action::Revoke { name: name.unwrap_or_default() }, data),
            },
            Syntax::Readmit { all: true, data, .. } => (Action::ReadmitAll, data),
            Syntax::Readmit { names, data, .. } => (Action::Readmit(names), data),
        };
        let data = data.or_else(|| Some(PathBuf::from(DEFAULT_DATA)).filter(|path| path.is_dir()));
        Ok(Command { data: data.ok_or("--data DIR is missing, see dfs-server --help")?, act })
    }
}

impl Scope {
    /// The rights, and the days of validity; 0 for the default.
    fn validate(&self) -> Result<(Rights, u32), String> {
        let user = non_empty("--as", &self.user)?.unwrap_or_default();
        let path = non_empty("--path", &self.path)?.unwrap_or_default().into();
        let days = self.days.as_ref().map_or(Ok(0), |value| {
            let days = value.parse().ok().filter(|days| (1..=3650).contains(days));
            days.ok_or_else(|| format!("--days is a number from 1 to 3650, not '{value}'"))
        })?;
        Ok((Rights { user, path, read_only: self.read_only, ..Rights::default() }, days))
    }
}

impl Invite {
    fn act(&self) -> Result<Action, String> {
        let Invite { host, root, admin, store, certified, .. } = *self;
        let (rights, days) = self.scope.validate()?;
        let (name, address) = (self.name.clone(), non_empty("--address", &self.address)?);
        if self.name_server {
            return Ok(Action::InviteNameServer { name, days, address });
        }
        let (rights, home) =
            (Rights { root, admin, store, ..rights }, non_empty("--home", &self.home)?);
        let conflict = match certified {
            _ if !rights.user.is_empty() && (host || root) => {
                "--as is for a user, --host and --root are for a machine: choose one"
            }
            _ if !has_kind(&rights, host) => {
                "an invitation needs a kind: --as USER for one person's machine, --host or --root \
                 for a machine that may act as any user, --store or --name-server for a server"
            }
            true if days > 0 || address.is_some() => {
                "--days and --address apply to an invitation, which --certified does not create"
            }
            true if store => "a file store joins with an invitation: leave out --certified",
            true => return Ok(Action::Expect { name, rights }),
            false => return Ok(Action::Invite { name, rights, days, address, home }),
        };
        Err(conflict.into())
    }
}

fn token(
    name: Option<String>,
    admin: bool,
    history: bool,
    scope: &Scope,
) -> Result<Action, String> {
    let (mut rights, days) = scope.validate()?;
    rights.admin = admin;
    if admin && rights.user.is_empty() {
        rights.user = "root".into();
    }
    if rights.user.is_empty() {
        return Err("a token needs a kind: add --as USER or --admin".into());
    }
    Ok(Action::Token { name, rights, days, history })
}

/// An empty value, as from an unset variable, would mean "no restriction".
fn non_empty(option: &str, value: &Option<String>) -> Result<Option<String>, String> {
    match value {
        Some(value) if value.trim().is_empty() => Err(format!("the value of {option} is empty")),
        _ => Ok(value.clone()),
    }
}

/// Lets the value of an option begin with a hyphen.
pub fn allow_hyphens(arg: Arg) -> Arg {
    let has_value = arg.get_action().takes_values();
    arg.allow_hyphen_values(has_value)
}

/// The first paragraph of a parser's error, in one line.
pub fn usage_error(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let lines: Vec<_> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    format!("{}, see dfs-server --help", lines.join(" ").trim_start_matches("error: "))
}
