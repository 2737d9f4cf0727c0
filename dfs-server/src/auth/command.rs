//! The commands that manage authentication: `dfs-server secure`, `invite`, `join`, `clients`,
//! `token`, `revoke` and `readmit`. They work on the data directory, also while the server runs.

mod arguments;
mod compat;

use super::authority::CertificateAuthority;
use super::failover::{self, Access};
use super::members::RestoreMarker;
use super::{ADDRESS, AUDIT, Audit, Members, PAGE, check, enrollment, invitation, invite, machine};
use super::{missing_path, now, owner, tokens};
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use dfs_core::text::{escape, quote, quote_path};
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Rights;
use dfs_tls::{Invitation, Pin};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(crate) use arguments::Syntax;
pub use arguments::{allow_hyphens, usage_error};
#[doc(hidden)]
pub use compat::Arguments;

/// The text of `dfs-server --help`.
#[deprecated = "use `cli::HELP`"]
#[doc(hidden)]
pub const HELP: &str = include_str!("../app/cli/help.txt");

/// One of these commands.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    data: PathBuf,
    act: Action,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Secure,
    Invite {
        name: String,
        rights: Rights,
        days: u32,
        address: Option<String>,
        home: Option<String>,
    },
    InviteNameServer {
        name: String,
        days: u32,
        address: Option<String>,
    },
    Expect {
        name: String,
        rights: Rights,
    },
    Join(Invitation),
    Clients,
    Token {
        name: Option<String>,
        rights: Rights,
        days: u32,
        history: bool,
    },
    Revoke {
        name: String,
    },
    RevokeUser(String),
    Readmit(Vec<String>),
    ReadmitAll,
}

impl Command {
    /// Parses the arguments after the program name, if they begin with one of these commands.
    pub fn parse(args: &[std::ffi::OsString]) -> Option<Result<Command, String>> {
        Some(Syntax::parse(args)?.and_then(Syntax::into_command))
    }

    /// Executes the command and returns its output.
    pub fn run(&self) -> Result<String> {
        match &self.act {
            Action::Secure => secure(&self.data),
            Action::Invite { name, rights, days, address, home } => {
                let directory = self.directory()?;
                self.invite(name, address.as_deref(), |members, pin, address| {
                    if let Some(home) = home {
                        check(rights)?;
                        let reason = "only the leader creates directories";
                        failover::require_leader(&self.data, &directory, reason)?;
                        owner::make_home(&directory, home, &machine::user(&rights.user)?)?;
                    }
                    invite(members, pin, address, name, rights.clone(), *days)
                })
            }
            Action::InviteNameServer { name, days, address } => {
                self.invite(name, address.as_deref(), |members, pin, address| {
                    invitation(pin, address, *days, |secret, until| {
                        members.invite_name_server(secret, name, until)
                    })
                })
            }
            Action::Expect { name, rights } => {
                let access = self.access()?;
                let known =
                    check(rights).and_then(|()| access.members.expect(name, rights.clone()));
                audited("invite", &self.directory()?, name, known)?;
                Ok(format!("{name} can now authenticate with a certificate or a Kerberos ticket\n"))
            }
            Action::Join(invitation) => join(&self.data, invitation),
            Action::Clients => listed(&self.access()?.members),
            Action::Token { name, rights, days, history } => {
                let directory = self.directory()?;
                let link = self.link(&directory)?;
                let name = name.clone().map_or_else(tokens::random_name, Ok)?;
                let access = self.access()?;
                let token = tokens::create(&access.members, &name, rights.clone(), *days, *history);
                Ok(format!("{link}{}\n", audited("token", &directory, &name, token)?))
            }
            Action::Revoke { name } => {
                let directory = self.directory()?;
                let revoked = self.access()?.members.revoke(name);
                audited("revoke", &directory, name, revoked)?;
                failover::wait_for_single_server(&self.data, &directory);
                Ok(String::new())
            }
            Action::RevokeUser(user) => self.revoke_user(user),
            Action::Readmit(names) => self.readmit(Some(names)),
            Action::ReadmitAll => self.readmit(None),
        }
    }

    fn revoke_user(&self, user: &str) -> Result<String> {
        let directory = self.directory()?;
        let done = self.access()?.members.revoke_user(user)?;
        failover::wait_for_single_server(&self.data, &directory);
        let (audit, by) = audit_of(&directory);
        let done = done.audited(&audit, &by)?;
        let user = escape(done.user.as_bytes());
        Ok(match &done.revoked[..] {
            [] => format!("revoked {user}, who has no machine, invitation or link\n"),
            names => names.iter().map(|name| format!("revoked {name}\n")).collect(),
        })
    }

    /// Names the access that a revocation has left.
    fn remaining_access(&self) -> Result<Option<String>> {
        let members = Members::new(&self.directory()?);
        Ok(match &self.act {
            Action::Revoke { name } => members.remaining_after(name)?.map(|(user, names)| {
                let (user, names) = (quote(user), names.join(", "));
                format!(
                    "{user} still has access through: {names}; \
                     `dfs-server revoke --user {user}` revokes all"
                )
            }),
            _ => {
                let hosts = [members.hosts()?, vec!["this one (root's mounts)".into()]];
                let text = "these hosts can act as any user, so disable the account there too";
                Some(format!("{text}: {}", hosts.concat().join(", ")))
            }
        })
    }

    /// Readmits these members, or all for `None`. Without names, lists the suspended ones.
    fn readmit(&self, names: Option<&[String]>) -> Result<String> {
        let (directory, access) = (self.directory()?, self.access()?);
        require!(
            datadir::is_in_use(&self.data) || RestoreMarker::of(&directory).read()?.is_none(),
            Invalid,
            "the first start after a restore suspends all members: start the server first"
        );
        let suspended = access.members.suspended()?;
        if names.is_some_and(<[_]>::is_empty) {
            return Ok(suspended.into_iter().map(|name| name + "\n").collect());
        }
        let names = names.unwrap_or(&suspended);
        if let Some(name) = names.iter().find(|name| !access.members.is_suspended(name)) {
            fail!(NotFound, "'{name}' is not suspended; nothing was changed");
        }
        for name in BTreeSet::from_iter(names) {
            audited("readmit", &directory, name, access.members.readmit(name))?;
        }
        Ok(String::new())
    }

    /// What to print on stderr after it has succeeded: remaining access, suspended members, or a
    /// problem with `--path`.
    pub fn warning(&self) -> Option<String> {
        if let Action::Revoke { .. } | Action::RevokeUser(_) = self.act {
            let unknown =
                |error: FsError| format!("cannot list the remaining access: {}", error.message);
            return self.remaining_access().unwrap_or_else(|error| Some(unknown(error)));
        }
        if self.act == Action::Clients || self.act == Action::Readmit(Vec::new()) {
            let names = Members::new(&self.directory().ok()?).suspended().ok()?;
            let text = "they may have been revoked, and a restore or lost files hide that";
            let text = format!("suspended: {}; {text}", names.join(", "));
            return (!names.is_empty())
                .then(|| text + "; `dfs-server readmit NAME` restores access");
        }
        let (Action::Invite { rights, .. }
        | Action::Expect { rights, .. }
        | Action::Token { rights, .. }) = &self.act
        else {
            return None;
        };
        let path = Some(&rights.path[..]).filter(|path| path.iter().any(|byte| *byte != b'/'))?;
        match self.directory().and_then(|directory| owner::is_directory(&directory, path)) {
            Ok(exists) => (!exists).then(|| missing_path(path)),
            Err(error) => {
                let path = escape(path);
                Some(format!("cannot check whether '{path}' exists: {}", error.message))
            }
        }
    }

    /// Has `record` create an invitation to `address`, or else to the server or its cluster.
    fn invite(
        &self,
        name: &str,
        address: Option<&str>,
        record: impl FnOnce(&Members, Pin, &str) -> Result<Invitation>,
    ) -> Result<String> {
        let (directory, access) = (self.directory()?, self.access()?);
        let pin = Pin::of(CertificateAuthority::open(&directory)?.certificate());
        let address = address.map(str::to_owned).or(access.address.clone());
        let address = address.or_else(|| recorded(&directory, ADDRESS));
        let address = address.unwrap_or_else(|| format!("{}:7440", machine::host()));
        let invited = record(&access.members, pin, &address);
        Ok(format!("{}\n", audited("invite", &directory, name, invited)?))
    }

    /// The link of a former leader can still work, through a proxy that follows the leader.
    fn link(&self, directory: &Path) -> Result<String> {
        let leads = failover::require_leader(&self.data, directory, "only the leader serves HTTP");
        match (link(directory), leads) {
            (Ok(link), Err(error)) => {
                eprintln!("dfs-server: warning: the link may not work: {}", error.message);
                Ok(link)
            }
            (link, leads) => leads.and(link),
        }
    }

    fn access(&self) -> Result<Access> {
        let directory = self.directory()?;
        check_owners(&directory)?;
        Access::open(&self.data, &directory)
    }

    /// The security directory. Fails if authentication is not enabled.
    fn directory(&self) -> Result<PathBuf> {
        let (directory, data) = (self.data.join(datadir::SECURITY), self.data.display());
        let text = match fs::read_dir(&directory) {
            Ok(_) if enrollment::is_store(&directory) => {
                format!("{data} belongs to a file store: use the data directory of a name server")
            }
            Ok(_) => return Ok(directory),
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(disk::failed(format_args!("read {}", directory.display()), &error));
            }
            Err(_) if self.data.is_dir() => format!(
                "{data} is not secured: `dfs-server secure --data {}` enables authentication",
                quote_path(&self.data)
            ),
            Err(_) => format!("the data directory {data} does not exist"),
        };
        Err(FsError::new(Code::Invalid, text))
    }
}

/// Fails if the server cannot keep its copy of the member list current, which commands read.
fn check_owners(directory: &Path) -> Result<()> {
    let members = directory.join("members");
    match (directory.metadata(), members.metadata()) {
        (Ok(outer), Ok(inner)) if outer.uid() != 0 && inner.uid() != outer.uid() => {
            let (user, members) = (outer.uid(), quote_path(&members));
            let text =
                format!("the server cannot write {members}: run `chown -R {user} {members}`");
            Err(FsError::new(Code::Invalid, text))
        }
        _ => Ok(()),
    }
}

/// The URL of the console, without the token.
fn link(directory: &Path) -> Result<String> {
    let text = "the server was never started with --http-listen";
    let page = recorded(directory, PAGE).ok_or_else(|| FsError::new(Code::NotFound, text))?;
    // An earlier release recorded a loopback address without a scheme.
    let scheme = if page.contains("://") { "" } else { "http://" };
    Ok(format!("{scheme}{page}/?token="))
}

/// Joins a cluster, and says how to start the server.
fn join(data: &Path, invitation: &Invitation) -> Result<String> {
    let (joined, name) = match enrollment::joined(data, invitation) {
        Some(joined) if !joined.is_name_server => (joined, "a file store already".into()),
        _ => enrollment::join(data, invitation)?,
    };
    let (names, data) = (quote(&invitation.server), quote_path(data));
    let role = match (joined.is_name_server, joined.oracle) {
        (true, oracle) => {
            let oracle = oracle.map_or("HOST:PORT".into(), quote);
            format!("name --data {data} --oracle zookeeper://{oracle} --metadata URL")
        }
        (false, Some(oracle)) => {
            format!("store --data {data} --oracle zookeeper://{}", quote(oracle))
        }
        (false, None) => format!("store --data {data} --name-server {names}"),
    };
    Ok(format!("joined as {name}; start with: dfs-server --role {role} --listen HOST:PORT\n"))
}

/// Creates the CA of a data directory.
fn secure(path: &Path) -> Result<String> {
    if !enrollment::secure(&DataDir::open(path)?)? {
        return Ok(format!("{} is secured already\n", path.display()));
    }
    Ok(format!(
        "{0} now requires authentication; add a client with \
         `dfs-server invite NAME --as USER --data {0}`\n",
        quote_path(path)
    ))
}

/// Appends to the server's audit log. The server itself sees only the result of a command.
fn audited<T>(event: &'static str, directory: &Path, name: &str, done: Result<T>) -> Result<T> {
    let (audit, by) = audit_of(directory);
    audit.outcome(event, &by, done, |_| name.into())
}

/// The server's audit log, and the name of this process in it.
fn audit_of(directory: &Path) -> (Audit, String) {
    let audit = Audit::at(recorded(directory, AUDIT).unwrap_or_default().into());
    // The outcome reports a file that cannot be written.
    let _ = audit.create_for_owner_of(directory);
    (audit, format!("uid:{}", disk::own_user()))
}

/// A setting that the server has recorded in the security directory.
fn recorded(directory: &Path, what: &str) -> Option<String> {
    fs::read_to_string(directory.join(what)).ok().filter(|address| !address.is_empty())
}

fn listed(members: &Members) -> Result<String> {
    let mut text = String::new();
    for member in members.all()? {
        let Rights { user, root, path, read_only, admin, store } = &member.rights;
        let mut words = vec![match (user.as_str(), root) {
            _ if member.is_name_server() => "name server".to_owned(),
            _ if *store => "file store".to_owned(),
            ("", false) => "host".to_owned(),
            ("", true) => "host with root".to_owned(),
            (user, _) => format!("user {}", escape(user.as_bytes())),
        }];
        if !path.is_empty() {
            words.push(format!("only {}", escape(path)));
        }
        words.extend(read_only.then(|| "read-only".to_owned()));
        words.extend(member.present_only.then(|| "no history".to_owned()));
        words.extend(admin.then(|| "admin".to_owned()));
        let left = match member.until().saturating_sub(now()) {
            0 => "ended".to_owned(),
            seconds => format!("{} days left", seconds / (24 * 3600)),
        };
        let state = match (member.is_invited(), member.is_external()) {
            _ if member.is_token() => format!("HTTP token, {left}"),
            (true, true) => "expected".to_owned(),
            (true, false) => format!("invited, {left}"),
            (false, _) => format!("certified, {left}"),
        };
        text += &format!("{:<24} {:<40} {state}\n", member.name, words.join(", "));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(args: &[&str]) -> Result<String, String> {
        let args: Vec<_> = args.iter().map(Into::into).collect();
        Command::parse(&args).unwrap()?.run().map_err(|error| error.message)
    }

    #[test]
    fn client_is_invited_and_revoked() {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().join("data");
        let data = data.to_str().unwrap();
        assert!(run(&["secure", "--data", data]).unwrap().contains("requires authentication"));
        assert!(run(&["secure", "--data", data]).unwrap().contains("already"));
        let line =
            run(&["invite", "a", "--data", data, "--as", "root", "--address", "h:1"]).unwrap();
        let invitation: dfs_tls::Invitation = line.parse().unwrap();
        assert_eq!(invitation.server, "h:1");
        assert!(run(&["clients", "--data", data]).unwrap().starts_with("a "));
        run(&["revoke", "a", "--data", data]).unwrap();
        assert_eq!(run(&["clients", "--data", data]).unwrap(), "");
        assert!(run(&["revoke", "a", "--data", data]).unwrap_err().contains("unknown member 'a'"));
        for (rights, why) in [
            (["--root", "--admin", "--path=/d"], "cannot be combined with --path"),
            (["--admin", "--as", "no such"], "no user 'no such'"),
            (["--host", "--path", "/a/../b"], "not a plain path"),
        ] {
            let response =
                run(&[&["invite", "b", "--data", data][..], &rights].concat()).unwrap_err();
            assert!(response.contains(why), "{response}");
        }
    }

    #[test]
    fn regression_member_list_escapes_control_characters() {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().to_str().unwrap();
        run(&["secure", "--data", data]).unwrap();
        run(&["invite", "a", "--host", "--path", "/a\x1b[31m\nb", "--data", data]).unwrap();
        assert!(run(&["clients", "--data", data]).unwrap().contains(r"only /a\033[31m\nb "));
    }

    #[test]
    fn readmit_changes_nothing_if_a_name_is_wrong() {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().to_str().unwrap();
        run(&["secure", "--data", data]).unwrap();
        run(&["invite", "a", "--host", "--data", data]).unwrap();
        let file = temp.path().join("security/members/a");
        let record: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let mut suspended = record.clone();
        (suspended["revoked"], suspended["suspended"]) = (true.into(), record);
        fs::write(&file, suspended.to_string()).unwrap();
        assert!(run(&["readmit", "a", "b", "--data", data]).unwrap_err().contains("'b' is not"));
        assert_eq!(run(&["readmit", "--data", data]).unwrap(), "a\n");
        run(&["readmit", "a", "a", "--data", data]).unwrap();
        assert!(run(&["clients", "--data", data]).unwrap().starts_with("a "));
    }

    #[test]
    fn invitation_needs_authentication_to_be_enabled() {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().to_str().unwrap();
        assert!(
            run(&["invite", "a", "--host", "--data", data]).unwrap_err().contains("is not secured")
        );
    }

    #[test]
    fn invalid_arguments_are_named() {
        for (args, wanted) in [
            (&["invite", "--data", "/d"][..], "not provided: <NAME>"),
            (&["invite", "a", "--as", "b", "--host", "--data", "/d"], "choose one"),
            (&["invite", "a", "--data", "/d"], "needs a kind: --as USER"),
            (&["invite", "a", "--admin", "--data", "/d"], "needs a kind"),
            (&["invite", "a", "--path=/a", "--read-only", "--data", "/d"], "needs a kind"),
            (&["invite", "a@ONE", "--certified", "--data", "/d"], "needs a kind"),
            (&["token", "--data", "/d"], "add --as USER or --admin"),
            (&["invite", "a", "--days", "0", "--data", "/d"], "not '0'"),
            (&["invite", "a", "--as", "", "--data", "/d"], "--as is empty"),
            (&["invite", "a", "--certified", "--path=", "--data", "/d"], "--path is empty"),
            (&["token", "--as", "", "--data", "/d"], "--as is empty"),
            (&["token", "--path", "/a", "--data", "/d"], "add --as USER"),
            (&["invite", "a", "--home", "/a", "--data", "/d"], "--as"),
            (&["token", "--history", "--data", "/d"], "add --as USER"),
            (&["revoke", "--user", "", "--data", "/d"], "--user is empty"),
            (&["revoke", "a", "--user", "b", "--data", "/d"], "cannot be used with"),
            (&["revoke", "--data", "/d"], "<NAME>"),
            (&["clients", "a", "--data", "/d"], "unexpected argument"),
            (&["revoke", "a", "--admin", "--data", "/d"], "unexpected argument '--admin'"),
        ] {
            let error = run(args).unwrap_err();
            assert!(error.contains(wanted), "{args:?}: {error}");
        }
        assert!(Command::parse(&["--data".into()]).is_none());
    }

    #[test]
    fn regression_commands_refuse_a_member_list_that_the_server_cannot_write() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("members")).unwrap();
        check_owners(directory.path()).unwrap();
        if disk::own_user() == 0 {
            std::os::unix::fs::chown(directory.path(), Some(4001), None).unwrap();
            assert!(check_owners(directory.path()).unwrap_err().message.contains("chown -R 4001"));
        }
    }
}
