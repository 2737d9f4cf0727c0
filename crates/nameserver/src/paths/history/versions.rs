//! The versions of a path. They belong to the path and not to the inode, because editors save by
//! rename.

use super::Request;
use crate::nameserver::NameServer;
use crate::nameserver::old_paths::{Location, is_hidden};
use crate::nameserver::resolve::{self, Context, PresentAccess};
use crate::nameserver::timeline::trash;
use crate::paths::{Paths, Place, User};
use crate::storage::metadata::Read;
use crate::storage::metadata::past::{At, FINAL};
use dfs_core::access::READ;
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A version of a file.
#[derive(Clone, Debug)]
pub struct Version {
    /// Identifies it among the versions of its path.
    pub id: String,
    /// Its attributes.
    pub attr: Attr,
    /// What retains it.
    pub source: String,
    /// The point at which it is read.
    pub(super) point: u64,
}

/// The retained versions of a location, which has `path` for the caller. Several sources can report
/// one version.
fn find(
    cx: &Context<'_>,
    server: &NameServer,
    location: &Location,
    path: &[Name],
) -> Result<Vec<Version>> {
    let store = &*server.store;
    let mut found = Vec::new();
    let mut add = |attr: Option<Attr>, point, source: &str| {
        let Some(attr) = attr.filter(|attr| attr.kind != Kind::Directory) else { return };
        let key = (attr.content_ver, attr.ino);
        let id = crc32c::crc32c(&[key.0.to_be_bytes(), key.1.0.to_be_bytes()].concat());
        found.push(Version { id: format!("{id:08x}"), attr, source: source.into(), point });
    };
    let mut points = Vec::from_iter(server.catalog.tables().points.clone());
    points.sort_by_key(|(_, point)| point.snapshot.is_some());
    for (id, point) in points.into_iter().filter(|(_, point)| point.is_retained()) {
        let source = point
            .snapshot
            .as_ref()
            .map_or("history".into(), |taken| format!("snapshot {}", taken.name));
        match location.find(cx, &At { store, point: id }, &point) {
            Err(error) if is_hidden(&error) => {}
            old => add(old?, id, &source),
        }
    }
    for entry in trash::entries(cx, store, path, |other| other == path)? {
        let last = At { store, point: FINAL }.inode(Ino(entry.removal.ino))?;
        // A file that has another name may have changed since.
        add(last.map(|row| row.attr).filter(|attr| attr.nlink == 0), FINAL, "trash");
    }
    if let Some((name, dir)) =
        location.names.last().zip(location.dirs.get(location.names.len().wrapping_sub(1)))
    {
        add(resolve::lookup(cx, store, dir.ino, name)?, FINAL, "current");
    }
    Ok(found)
}

/// Leaves out the versions that the present permissions hide from the caller.
fn without_hidden(
    cx: &Context<'_>,
    server: &NameServer,
    mut found: Vec<Version>,
) -> Result<Vec<Version>> {
    let (mut present, mut shown) = (PresentAccess::new(cx, &*server.store), Vec::new());
    // The newest file first, because the results for its predecessors follow from it.
    found.sort_by_key(|version| Reverse(version.attr.ino));
    for version in found {
        let point = server.catalog.tables().points.get(&version.point).cloned();
        if version.source == "current" || present.permits(point.as_ref(), version.attr.ino, READ)? {
            shown.push(version);
        }
    }
    Ok(shown)
}

/// Each version with the last of its sources, oldest first.
fn distinct(found: Vec<Version>) -> Vec<Version> {
    let keyed = |version: Version| ((version.attr.content_ver, version.attr.ino), version);
    let by_key: BTreeMap<_, _> = found.into_iter().map(keyed).collect();
    let mut versions = Vec::from_iter(by_key.into_values());
    versions.sort_by_key(|version| version.source == "current");
    versions
}

impl Paths {
    /// The retained versions of a file's path, oldest first. Errors: `NotFound`, `IsDirectory`.
    pub async fn versions(&self, user: &User, place: &Place) -> Result<Vec<Version>> {
        let result = async { self.versions_of(&self.request(user, place).await?).await };
        self.explain(user, &[place], result.await).await
    }

    pub(super) async fn versions_of(&self, request: &Request) -> Result<Vec<Version>> {
        self.filtered_versions(request, without_hidden).await
    }

    /// Like [`versions_of`](Paths::versions_of), with those that the caller may not read.
    pub(super) async fn all_versions_of(&self, request: &Request) -> Result<Vec<Version>> {
        self.filtered_versions(request, |_, _, all| Ok(all)).await
    }

    async fn filtered_versions(
        &self,
        request: &Request,
        filter: fn(&Context<'_>, &NameServer, Vec<Version>) -> Result<Vec<Version>>,
    ) -> Result<Vec<Version>> {
        let (location, path) = (request.location.clone(), request.path.clone());
        let read = self.read_as(&request.who, move |cx, server| {
            filter(cx, server, find(cx, server, &location, &path)?).map(distinct)
        });
        match (read.await?, request.location.dir()) {
            (found, _) if !found.is_empty() => Ok(found),
            (_, Some(_)) => fail!(IsDirectory, "this applies to one file at a time"),
            (_, None) => Err(FsError::new(Code::NotFound, "history has no file at this path")),
        }
    }
}
