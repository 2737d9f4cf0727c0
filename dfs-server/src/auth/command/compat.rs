//! The syntax that earlier releases exported. Its variants cannot get further options.

use super::Command;
use super::arguments::{Data, Invite, Scope, Syntax};
use clap::Subcommand;

/// A command as it was typed. [`Command::parse`] accepts all options.
#[derive(Subcommand)]
#[allow(missing_docs)]
pub enum Arguments {
    Secure(Data),
    Invite(Invite),
    Join {
        invitation: String,
        #[command(flatten)]
        data: Data,
    },
    Token {
        name: Option<String>,
        #[arg(long)]
        admin: bool,
        #[command(flatten)]
        scope: Scope,
        #[command(flatten)]
        data: Data,
    },
    Clients(Data),
    Revoke {
        name: String,
        #[command(flatten)]
        data: Data,
    },
    Readmit {
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        data: Data,
    },
}

impl Arguments {
    /// Validates the values and their combination.
    pub fn into_command(self) -> Result<Command, String> {
        let syntax = match self {
            Arguments::Secure(data) => Syntax::Secure(data),
            Arguments::Invite(invite) => Syntax::Invite(invite),
            Arguments::Join { invitation, data } => Syntax::Join { invitation, data },
            Arguments::Token { name, admin, scope, data } => {
                Syntax::Token { name, admin, history: false, scope, data }
            }
            Arguments::Clients(data) => Syntax::Clients(data),
            Arguments::Revoke { name, data } => {
                Syntax::Revoke { name: Some(name), user: None, data }
            }
            Arguments::Readmit { names, data } => Syntax::Readmit { names, all: false, data },
        };
        syntax.into_command()
    }
}
