//! Names paths and users in the errors of requests that came by path.
//!
//! The name server knows only numbers, and writes them as `inode N`, `directory N` and `user N`.
//! An inode is named only if it lies on a path of the request. Those paths start at the caller's
//! root directory, so a confined client learns nothing about the tree above it.

use super::{Paths, Place, User};
use crate::nameserver::resolve::{self, Context};
use crate::storage::disk::AccountKey;
use dfs_core::{FsError, Result};
use std::collections::{BTreeMap, BTreeSet};

impl Paths {
    /// Rewrites the error of a request for `places`.
    pub(super) async fn explain<T>(
        &self,
        user: &User,
        places: &[&Place],
        result: Result<T>,
    ) -> Result<T> {
        let Err(error) = result else { return result };
        let FsError { code, mut message } = Box::pin(self.with_names(user, places, error)).await;
        let paths = places.iter().filter(|place| matches!(place, Place::Path(_)));
        let paths: Vec<String> = paths.map(ToString::to_string).collect();
        if !paths.is_empty() && !paths.iter().any(|path| message.contains(path)) {
            let separator = if message.is_empty() { "" } else { ": " };
            message = format!("{}{separator}{message}", paths.join(" to "));
        }
        Err(FsError::new(code, message))
    }

    /// Replaces the numbers of the inodes along `places` with paths, and adds the names of users.
    pub(super) async fn with_names(
        &self,
        user: &User,
        places: &[&Place],
        error: FsError,
    ) -> FsError {
        let (mut uids, mut inos) = (BTreeSet::new(), BTreeSet::new());
        rewrite(&error.message, |noun, number| {
            if noun == "user" {
                uids.insert(number)
            } else {
                inos.insert(number)
            };
            None
        });
        let paths = self.paths_of(user, places, inos);
        let key = |uid: u64| uid.try_into().ok().map(AccountKey::Uid);
        let users = self.account_names(uids.into_iter().filter_map(key).collect()).await;
        let message = rewrite(&error.message, |noun, number| match noun {
            "user" => Some(format!("user {} ({number})", users.get(&key(number)?)?)),
            "directory" => Some(format!("directory {}", paths.get(&number)?)),
            _ => Some(paths.get(&number)?.to_string()),
        });
        FsError::new(error.code, message)
    }

    /// The paths of those of `inos` that the caller reaches on its way to `places`.
    fn paths_of(
        &self,
        user: &User,
        places: &[&Place],
        mut inos: BTreeSet<u64>,
    ) -> BTreeMap<u64, Place> {
        let (cookie_key, mut paths) = (self.server.cookie_key(), BTreeMap::new());
        let who = self.server.effective_credentials(user.who.clone());
        let cx = Context { who: if self.own { &user.who } else { &who }, cookie_key: &cookie_key };
        for place in places {
            let Place::Path(names) = place else { continue };
            let mut at = user.who.reach.root;
            for depth in 0..=names.len() {
                if inos.remove(&at.0) {
                    paths.insert(at.0, Place::Path(names[..depth].to_vec()));
                }
                let Some(name) = names.get(depth).filter(|_| !inos.is_empty()) else { break };
                let Ok(Some(found)) = resolve::lookup(&cx, &*self.server.store, at, name) else {
                    break;
                };
                at = found.ino;
            }
        }
        paths
    }
}

/// Replaces each `NOUN NUMBER` for which `name` returns a text. Quoted names are left alone.
fn rewrite(message: &str, mut name: impl FnMut(&str, u64) -> Option<String>) -> String {
    let (mut words, mut out) = (message.split(' ').peekable(), Vec::new());
    let mut is_quoted = false;
    while let Some(word) = words.next() {
        let noun = word.trim_start_matches('(');
        let is_noun = !is_quoted && matches!(noun, "inode" | "directory" | "user");
        let named = words.peek().filter(|_| is_noun).and_then(|next| {
            let number = next.trim_end_matches([':', ',', ';', ')']);
            let text = name(noun, number.parse().ok()?)?;
            Some(format!("{}{text}{}", &word[..word.len() - noun.len()], &next[number.len()..]))
        });
        if named.is_some() {
            words.next();
        }
        is_quoted |= word.starts_with('\'');
        is_quoted &= !word.trim_end_matches([':', ',', ';']).ends_with('\'');
        out.push(named.unwrap_or_else(|| word.to_owned()));
    }
    out.join(" ")
}

#[test]
fn only_whole_unquoted_numbers_are_rewritten() {
    let known = |message| rewrite(message, |noun, n| (n == 5).then(|| noun.to_uppercase()));
    assert_eq!(known("inode 5 (user 5) denies user 55"), "INODE (USER) denies user 55");
    assert_eq!(known("'a user 5 b': no 'x' in directory 5"), "'a user 5 b': no 'x' in DIRECTORY");
    assert_eq!(known("version 5 of inode 5x,  user"), "version 5 of inode 5x,  user");
}
