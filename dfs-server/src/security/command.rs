//! What an administrator types: `dfs-server secure`, `invite`, `join`, `clients`, `token` and `revoke`.

use super::authority::Authority;
use super::{ADDRESS, AUDIT, Audit, Members, PAGE, check, invite, joined, machine, missing_path};
use super::{now, owner, tokens};
use crate::datadir::{self, DataDir};
use crate::disk;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::Rights;
use dfs_tls::{Invitation, Pin};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The text of `--help`, below that of the server.
pub const HELP: &str = "\
Security:
  dfs-server secure --data DIR          From now on let in only whom you invite
  dfs-server invite NAME --data DIR     Print a line that lets somebody in, once: `dfs login LINE`
      --as USER       He is this user of the server, whoever he says he is
      --host          He is a machine and speaks for its users; its superuser is nobody (default)
      --root          With --host: its superuser is that of the server
      --path /DIR     This directory is all he sees
      --read-only     He changes nothing
      --admin         He sees and does what operators do
      --store         It is a file store of this cluster, for `dfs-server join`
      --days N        The line counts so long [default: 7]
      --certified     No line: he has a certificate of --client-ca, or a Kerberos ticket, with this name
      --address HOST:PORT  Where he reaches the server, if it is not the address it listens on
  dfs-server join LINE --data DIR       Make this the folder of a file store, with such a line
  dfs-server token --data DIR           Print the link with the operator's HTTP token
  dfs-server token [NAME] --as USER --data DIR  Print a link with a new token for this user's files
                                        Also takes --path, --read-only and --days [default: 90]
  dfs-server clients --data DIR         Who is let in
  dfs-server revoke NAME --data DIR     Let him in no more, and end what he has under way
";

/// Where the package keeps its data.
const DEFAULT_DATA: &str = "/var/lib/dfs";

/// One of these commands.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    data: PathBuf,
    act: Act,
}

#[derive(Clone, Debug, PartialEq)]
enum Act {
    Secure,
    Invite { name: String, rights: Rights, days: u32, address: Option<String> },
    Expect { name: String, rights: Rights },
    Join(Invitation),
    Clients,
    Token,
    UserToken { name: Option<String>, rights: Rights, days: u32 },
    Revoke { name: String },
}

impl Command {
    /// Reads the arguments, if they begin with one of these words.
    pub fn parse(args: &[std::ffi::OsString]) -> Option<Result<Command, String>> {
        let verb = args.first()?.to_str()?;
        ["secure", "invite", "join", "clients", "token", "revoke"]
            .contains(&verb)
            .then(|| parse(verb, &args[1..]))
    }

    /// Carries it out; what is to be printed.
    pub fn run(&self) -> Result<String> {
        match &self.act {
            Act::Secure => secure(&self.data),
            Act::Invite { name, rights, days, address } => {
                let folder = self.folder()?;
                let pin = Pin::of(Authority::open(&folder)?.certificate());
                let address = address.clone().or_else(|| said(&folder, ADDRESS));
                let address = address.unwrap_or_else(|| format!("{}:7440", machine::host()));
                let members = Members::new(&folder);
                let invited = invite(&members, pin, &address, name, rights.clone(), *days);
                Ok(format!("{}\n", noted("invite", &folder, name, invited)?))
            }
            Act::Expect { name, rights } => {
                let folder = self.folder()?;
                let known =
                    check(rights).and_then(|()| Members::new(&folder).expect(name, rights.clone()));
                noted("invite", &folder, name, known)?;
                Ok(format!("{name} is let in when others say who he is\n"))
            }
            Act::Join(invitation) => joined::join(&self.data, invitation),
            Act::Clients => listed(&Members::new(&self.folder()?)),
            Act::Token => {
                let folder = self.folder()?;
                Ok(format!("{}{}\n", link(&folder)?, tokens::of_operator(&folder)?))
            }
            Act::UserToken { name, rights, days } => {
                let folder = self.folder()?;
                let link = link(&folder)?;
                let name = name.clone().map_or_else(tokens::random_name, Ok)?;
                let token = tokens::create(&Members::new(&folder), &name, rights.clone(), *days);
                Ok(format!("{link}{}\n", noted("token", &folder, &name, token)?))
            }
            Act::Revoke { name } => {
                let folder = self.folder()?;
                let revoked = Members::new(&folder).revoke(name);
                noted("revoke", &folder, name, revoked).map(|()| String::new())
            }
        }
    }

    /// What to print on stderr after it has succeeded: a problem with `--path`.
    pub fn warning(&self) -> Option<String> {
        let (Act::Invite { rights, .. }
        | Act::Expect { rights, .. }
        | Act::UserToken { rights, .. }) = &self.act
        else {
            return None;
        };
        let path = Some(&rights.path[..]).filter(|path| path.iter().any(|byte| *byte != b'/'))?;
        match self.folder().and_then(|folder| owner::is_directory(&folder, path)) {
            Ok(exists) => (!exists).then(|| missing_path(path)),
            Err(error) => {
                let path = String::from_utf8_lossy(path);
                Some(format!("cannot check whether '{path}' exists: {}", error.message))
            }
        }
    }

    /// The folder that says whom the server lets in. Fails if that is everybody.
    fn folder(&self) -> Result<PathBuf> {
        let (folder, data) = (self.data.join(datadir::SECURITY), self.data.display());
        let text = || {
            format!(
                "{data} is not secured, everybody is let in: `dfs-server secure --data {data}` changes that"
            )
        };
        folder.is_dir().then_some(folder).ok_or_else(|| FsError::new(Code::Invalid, text()))
    }
}

fn parse(verb: &str, args: &[std::ffi::OsString]) -> Result<Command, String> {
    use lexopt::prelude::*;
    let failed = |e: lexopt::Error| e.to_string();
    let mut parser = lexopt::Parser::from_args(args);
    let (mut data, mut name, mut days, mut address) = (None, None, 0, None);
    let (mut rights, mut host, mut certified) = (Rights::default(), false, false);
    let (invites, grants) = (verb == "invite", ["invite", "token"].contains(&verb));
    while let Some(arg) = parser.next().map_err(failed)? {
        match arg {
            Long("data") => data = Some(PathBuf::from(parser.value().map_err(failed)?)),
            Value(value)
                if name.is_none() && ["invite", "join", "revoke", "token"].contains(&verb) =>
            {
                name = Some(value.string().map_err(failed)?);
            }
            Long("as") if grants => rights.user = text(&mut parser, "--as")?,
            Long("host") if invites => host = true,
            Long("certified") if invites => certified = true,
            Long("root") if invites => rights.root = true,
            Long("path") if grants => rights.path = text(&mut parser, "--path")?.into(),
            Long("read-only") if grants => rights.read_only = true,
            Long("admin") if invites => rights.admin = true,
            Long("store") if invites => rights.store = true,
            Long("address") if invites => address = Some(text(&mut parser, "--address")?),
            Long("days") if grants => {
                let value = text(&mut parser, "--days")?;
                let whole = value.parse().ok().filter(|days| (1..=3650).contains(days));
                days =
                    whole.ok_or_else(|| format!("--days is a number up to 3650, not '{value}'"))?;
            }
            _ => return Err(format!("{} for {verb}, see dfs-server --help", arg.unexpected())),
        }
    }
    if !rights.user.is_empty() && (host || rights.root) {
        return Err("--as is for a user, --host and --root are for a machine: choose one".into());
    }
    if certified && (days > 0 || address.is_some()) {
        return Err("--certified makes no line that counts for --days or has an --address".into());
    }
    if certified && rights.store {
        return Err("a file store joins with a line: leave out --certified".into());
    }
    let is_limited = name.is_some() || days > 0 || rights != Rights::default();
    if verb == "token" && is_limited && rights.user.is_empty() {
        return Err("only a user's token has a name or limits: add --as USER".into());
    }
    let name = name.ok_or_else(|| match verb {
        "join" => "join with which line? `dfs-server invite NAME --store` prints one".to_owned(),
        _ => format!("{verb} whom? A name is missing, see dfs-server --help"),
    });
    let act = match verb {
        "secure" => Act::Secure,
        "invite" if certified => Act::Expect { name: name?, rights },
        "invite" => Act::Invite { name: name?, rights, days, address },
        "join" => Act::Join(name?.parse().map_err(|error: FsError| error.message)?),
        "clients" => Act::Clients,
        "token" if is_limited => Act::UserToken { name: name.ok(), rights, days },
        "token" => Act::Token,
        _ => Act::Revoke { name: name? },
    };
    let data = data.or_else(|| Some(PathBuf::from(DEFAULT_DATA)).filter(|path| path.is_dir()));
    Ok(Command { data: data.ok_or("--data DIR is missing, see dfs-server --help")?, act })
}

/// The value of an option. An empty one, as from an unset variable, would mean "no restriction".
fn text(parser: &mut lexopt::Parser, option: &str) -> Result<String, String> {
    use lexopt::ValueExt;
    let value = parser.value().and_then(|value| value.string()).map_err(|e| e.to_string())?;
    match value.trim().is_empty() {
        true => Err(format!("the value of {option} is empty")),
        false => Ok(value),
    }
}

/// The link that opens the page, up to the token.
fn link(folder: &Path) -> Result<String> {
    let text = "the server was never started with --http-listen";
    let page = said(folder, PAGE).ok_or_else(|| FsError::new(Code::NotFound, text))?;
    // An older server has noted an address of this machine alone.
    let scheme = if page.contains("://") { "" } else { "http://" };
    Ok(format!("{scheme}{page}/?token="))
}

/// Gives a data folder an authority. The folder appears whole or not at all.
fn secure(path: &Path) -> Result<String> {
    let data = DataDir::open(path)?;
    super::remove_backup_marker(&data)?;
    let folder = data.security();
    if folder.is_dir() {
        return Ok(format!("{} is secured already\n", path.display()));
    }
    let new = folder.with_extension("new");
    let failed = |e| disk::failed(format_args!("make {}", folder.display()), &e);
    if new.exists() {
        fs::remove_dir_all(&new).map_err(failed)?;
    }
    DirBuilder::new().mode(0o700).create(&new).map_err(failed)?;
    Authority::make(&new)?;
    Members::new(&new).make()?;
    data.set_secured()?;
    fs::rename(&new, &folder).map_err(failed)?;
    disk::sync_folder(path)?;
    Ok(format!(
        "{0} lets in only whom you invite: `dfs-server invite NAME --data {0}`\n",
        path.display()
    ))
}

/// Adds a line where the server does, which sees only what has become of it.
fn noted<T>(event: &'static str, folder: &Path, name: &str, done: Result<T>) -> Result<T> {
    let audit = Audit::at(said(folder, AUDIT).unwrap_or_default().into());
    audit.outcome(event, &format!("uid:{}", disk::own_user()), done, |_| name.into())
}

/// What the server has said about itself.
fn said(folder: &Path, what: &str) -> Option<String> {
    fs::read_to_string(folder.join(what)).ok().filter(|address| !address.is_empty())
}

fn listed(members: &Members) -> Result<String> {
    let mut text = String::new();
    for member in members.all()? {
        let Rights { user, root, path, read_only, admin, store } = &member.rights;
        let mut words = vec![match (user.as_str(), root) {
            _ if *store => "file store".to_owned(),
            ("", false) => "host".to_owned(),
            ("", true) => "host with root".to_owned(),
            (user, _) => format!("user {user}"),
        }];
        if !path.is_empty() {
            words.push(format!("only {}", String::from_utf8_lossy(path)));
        }
        words.extend(read_only.then(|| "read-only".to_owned()));
        words.extend(admin.then(|| "admin".to_owned()));
        let left = match member.until().saturating_sub(now()) {
            0 => "ended".to_owned(),
            seconds => format!("{} days left", seconds / (24 * 3600)),
        };
        let state = match (member.is_invited(), member.is_vouched_for()) {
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
    fn folder_is_secured_and_somebody_invited() {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().join("data");
        let data = data.to_str().unwrap();
        assert!(run(&["secure", "--data", data]).unwrap().contains("only whom you invite"));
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
            (["--admin", "--path=/d"], "cannot be combined with --path"),
            (["--as", "no such"], "no user 'no such'"),
            (["--path", "/a/../b"], "not a plain path"),
        ] {
            let said = run(&[&["invite", "b", "--data", data][..], &rights].concat()).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
    }

    #[test]
    fn folder_that_is_not_secured_invites_nobody() {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().to_str().unwrap();
        assert!(run(&["invite", "a", "--data", data]).unwrap_err().contains("is not secured"));
    }

    #[test]
    fn command_says_what_is_wrong() {
        for (args, wanted) in [
            (&["invite", "--data", "/d"][..], "invite whom?"),
            (&["invite", "a", "--as", "b", "--host", "--data", "/d"], "choose one"),
            (&["invite", "a", "--days", "0", "--data", "/d"], "not '0'"),
            (&["invite", "a", "--as", "", "--data", "/d"], "--as is empty"),
            (&["invite", "a", "--certified", "--path=", "--data", "/d"], "--path is empty"),
            (&["token", "--as", "", "--data", "/d"], "--as is empty"),
            (&["token", "--path", "/a", "--data", "/d"], "add --as USER"),
            (&["token", "--as", "a", "--admin", "--data", "/d"], "invalid option '--admin'"),
            (&["clients", "a", "--data", "/d"], "unexpected argument"),
            (&["revoke", "a", "--admin", "--data", "/d"], "invalid option '--admin' for revoke"),
        ] {
            let error = run(args).unwrap_err();
            assert!(error.contains(wanted), "{args:?}: {error}");
        }
        assert!(Command::parse(&["--data".into()]).is_none());
    }
}
