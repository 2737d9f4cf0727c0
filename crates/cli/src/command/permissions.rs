//! `dfs chown` and `dfs chmod`

use clap::Args;
use dfs_core::attr::{Attr, Kind, MODE_MASK, SetAttr};
use dfs_paths::client::{Client, Filter};
use dfs_paths::failure::{Context, ErrorReporter, Failure, Result};
use std::ffi::OsString;

/// The files that a command changes.
#[derive(Debug, Args)]
pub struct Targets {
    /// Also change everything below directories; symbolic links are not followed
    #[arg(short = 'R')]
    recursive: bool,
    /// Files and directories on the server
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<OsString>,
}

/// `dfs chown`
#[derive(Debug, Args)]
pub struct Chown {
    /// USER, USER:GROUP or :GROUP, as numbers or as the server's names
    #[arg(value_parser = owner)]
    owner: (Option<String>, Option<String>),
    #[command(flatten)]
    targets: Targets,
}

/// `dfs chmod`
#[derive(Debug, Args)]
pub struct Chmod {
    /// An octal mode such as 750, or changes such as g+w,o-rwx
    #[arg(value_parser = mode)]
    mode: String,
    #[command(flatten)]
    targets: Targets,
}

fn owner(typed: &str) -> std::result::Result<(Option<String>, Option<String>), &'static str> {
    match typed.split_once(':') {
        None if !typed.is_empty() => Ok((Some(typed.into()), None)),
        None | Some((_, "")) => Err("expected USER, USER:GROUP or :GROUP"),
        Some((user, group)) => Ok(((!user.is_empty()).then(|| user.into()), Some(group.into()))),
    }
}

fn mode(typed: &str) -> std::result::Result<String, &'static str> {
    let checked = changed_mode(typed, 0, false).map(|_| typed.to_owned());
    checked.ok_or("expected an octal mode such as 750, or changes such as u+x or g+w,o-rwx")
}

/// Applies a mode as chmod(1) writes it. A change must name its class of users.
fn changed_mode(typed: &str, mut mode: u32, is_dir: bool) -> Option<u32> {
    if typed.bytes().all(|byte| byte.is_ascii_digit()) {
        return u32::from_str_radix(typed, 8).ok().filter(|mode| *mode <= MODE_MASK);
    }
    let bits = |letters: &str, known: &[(char, u32)]| {
        let of = |letter| known.iter().find(|(name, _)| *name == letter).map(|(_, bits)| *bits);
        letters.chars().try_fold(0, |all, letter| Some(all | of(letter)?))
    };
    for change in typed.split(',') {
        let (class, rest) = change.split_at(change.find(['+', '-', '=']).filter(|at| *at > 0)?);
        let class = bits(class, &[('u', 0o4700), ('g', 0o2070), ('o', 0o1007), ('a', 0o7777)])?;
        let search = if is_dir || mode & 0o111 != 0 { 0o111 } else { 0 };
        let plain = [('r', 0o444), ('w', 0o222), ('x', 0o111), ('X', search)];
        let what =
            class & bits(&rest[1..], &[&plain[..], &[('s', 0o6000), ('t', 0o1000)]].concat())?;
        // As with chmod(1), a directory keeps its set-ID bits.
        let replaced = if is_dir { class & !0o6000 } else { class };
        mode = match rest.as_bytes()[0] {
            b'+' => mode | what,
            b'-' => mode & !what,
            _ => mode & !replaced | what,
        };
    }
    Some(mode)
}

/// Changes owners and groups.
pub async fn chown(client: &Client, here: &[u8], args: &Chown) -> Result<()> {
    let mut set = SetAttr { drop_suid: true, ..SetAttr::default() };
    if let Some(user) = &args.owner.0 {
        set.uid = Some(client.uid_of(user).await?);
    }
    if let Some(group) = &args.owner.1 {
        set.gid = Some(client.gid_of(group).await?);
    }
    args.targets.change(client, here, |_| Some(set)).await
}

/// Changes permissions.
pub async fn chmod(client: &Client, here: &[u8], args: &Chmod) -> Result<()> {
    let change = |attr: &Attr| {
        let mode = changed_mode(&args.mode, attr.mode, attr.kind == Kind::Directory);
        (attr.kind != Kind::Symlink).then_some(SetAttr { mode, ..SetAttr::default() })
    };
    args.targets.change(client, here, change).await
}

impl Targets {
    /// Applies `change` to each target. It returns `None` for a symbolic link that has no such
    /// attribute.
    async fn change(
        &self,
        client: &Client,
        here: &[u8],
        change: impl Fn(&Attr) -> Option<SetAttr>,
    ) -> Result<()> {
        let mut errors = ErrorReporter::new();
        for written in &self.paths {
            let mut found = Vec::new();
            let listed = async {
                let top = client.resolve(here, written).await?;
                let attr = client.stat(&top).await?.attr;
                if change(&attr).is_none() {
                    return Err(Failure::new(&top, "is a symbolic link, which is not followed"));
                }
                let is_tree = self.recursive && attr.kind == Kind::Directory;
                found.push((top.clone(), attr));
                if is_tree {
                    let all = Filter { recursive: true, glob: "" };
                    let page = client.pages(&top, all).remaining().await?;
                    found.extend(page.entries.into_iter().map(|it| (top.below(&it.path), it.attr)));
                    errors.add_denied(&top, &page.inaccessible)?;
                }
                Ok(())
            };
            let listed = Box::pin(listed).await;
            errors.take(listed)?;
            // Innermost first, because a change can close a directory to the caller.
            for (path, attr) in found.iter().rev() {
                let Some(set) = change(attr) else { continue };
                let done = Box::pin(client.set_attrs(attr, set)).await;
                errors.take(done.about(path))?;
            }
        }
        errors.end()
    }
}

#[test]
fn modes_are_read_as_chmod_reads_them() {
    for (typed, before, is_dir, after) in [
        ("750", 0o644, false, 0o750),
        ("g+w,o-rwx", 0o644, false, 0o660),
        ("a+X", 0o600, false, 0o600),
        ("go+rX", 0o700, true, 0o755),
        ("g=rx,o=", 0o2777, true, 0o2750),
        ("g+s,o+t", 0o777, true, 0o3777),
    ] {
        assert_eq!(changed_mode(typed, before, is_dir), Some(after), "{typed}");
    }
    for wrong in ["", "8", "17777", "+x", "u", "u+q", "u+x,", "z+x"] {
        assert_eq!(changed_mode(wrong, 0, false), None, "{wrong}");
    }
}
