//! `dfs snapshot diff`

use crate::args::Table;
use dfs_core::attr::{Attr, Kind};
use dfs_paths::client::{Client, Filter, Piece};
use dfs_paths::failure::{Context, ErrorReporter, Result};
use dfs_paths::output::Output;
use dfs_paths::path::TreePath;
use dfs_paths::xattrs::Xattrs;
use serde_json::json;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

/// Old trees do not show the set-ID bits of files.
const COMPARED_MODE: u32 = 0o1777;

/// A hash of the data and the holes of a file.
async fn digest(client: &Client, file: &TreePath) -> Result<u64> {
    let (mut content, mut hasher) = (client.transfers().fetch(file).await?, DefaultHasher::new());
    loop {
        match content.next().await? {
            Piece::Data(data) => hasher.write(&data),
            Piece::Hole(len) => hasher.write_u64(len),
            Piece::End => return Ok(hasher.finish()),
        }
    }
}

async fn xattrs(client: &Client, path: &TreePath) -> Result<Xattrs> {
    let mut all = client.xattrs_and_acls(path).await.about(path)?;
    all.sort();
    Ok(all)
}

async fn is_modified(
    client: &Client,
    files: [TreePath; 2],
    old: &Attr,
    new: &Attr,
) -> Result<bool> {
    let access = |attr: &Attr| (attr.kind, attr.mode & COMPARED_MODE, attr.uid, attr.gid);
    let shape = |attr: &Attr| (attr.size, attr.link_target.clone());
    if access(old) != access(new) || old.kind != Kind::Directory && shape(old) != shape(new) {
        return Ok(true);
    }
    // Every change of an extended attribute or an ACL sets the `ctime`.
    if old.has_xattrs != new.has_xattrs
        || old.has_xattrs
            && old.ctime != new.ctime
            && xattrs(client, &files[0]).await? != xattrs(client, &files[1]).await?
    {
        return Ok(true);
    }
    if old.kind == Kind::File && old.mtime != new.mtime {
        return Ok(true);
    }
    if old.kind != Kind::File || old.content_ver == new.content_ver {
        return Ok(false);
    }
    // A restore gives the same data a new version, with the old time.
    Ok(digest(client, &files[0]).await? != digest(client, &files[1]).await?)
}

/// Prints the differences between two `trees`, as paths below `dir`.
pub async fn print(
    client: &Client,
    dir: &TreePath,
    trees: [&TreePath; 2],
    table: Table,
) -> Result<()> {
    let (mut all, mut errors) = (BTreeMap::<_, [Option<Attr>; 2]>::new(), ErrorReporter::new());
    for (side, tree) in trees.into_iter().enumerate() {
        let mut pages = client.pages(tree, Filter { recursive: true, glob: "" });
        while let Some(page) = pages.next().await? {
            for entry in page.entries {
                all.entry(entry.path).or_default()[side] = Some(entry.attr);
            }
            errors.add_denied(tree, &page.inaccessible)?;
        }
    }
    let (mut out, mut documents) = (Output::default(), Vec::new());
    for (path, sides) in all {
        let (mark, change, attr) = match sides {
            [None, Some(new)] => ("+ ", "added", new),
            [Some(old), None] => ("- ", "removed", old),
            [Some(old), Some(new)] => {
                let files = trees.map(|tree| tree.below(&path));
                match Box::pin(is_modified(client, files, &old, &new)).await {
                    Ok(true) => ("M ", "modified", new),
                    compared => {
                        errors.take(compared.map(drop))?;
                        continue;
                    }
                }
            }
            [None, None] => continue,
        };
        let path = dir.below(&path);
        if table.json {
            let path = String::from_utf8_lossy(&path.absolute()).into_owned();
            documents.push(json!({"path": path, "change": change, "kind": attr.kind.name()}));
        } else {
            let slash: &[u8] = if attr.kind == Kind::Directory { b"/" } else { b"" };
            out.name_line(&[mark.as_bytes(), &path.written, slash].concat())?;
        }
    }
    if table.json {
        out.json(&documents.into())?;
    }
    out.flush()?;
    errors.end()
}
