//! The names of users and groups, which the server resolves.
//!
//! A machine that states its users' numbers shares them with the server, so its own names fill in
//! for accounts that the server knows neither by name nor by number. The machine of a member that
//! acts as one user has unrelated numbers, and its names are never used.

use super::Client;
use super::connection::{Connection, decode};
use super::retries::with_read_retries;
use crate::failure::{Context, Failure, Result};
use crate::{local, text};
use dfs_core::Code;
use dfs_core::attr::Attr;
use dfs_proto::v1::auth_client::AuthClient;
use dfs_proto::v1::{AccountName, AccountsRep, AccountsReq, WhoAmIReq};
use std::collections::{BTreeMap, BTreeSet};

/// The server's limit on each list of a request.
const ACCOUNTS_MAX: usize = 1024;

/// The names of some users and groups.
#[derive(Clone, Debug, Default)]
pub struct AccountNames {
    users: BTreeMap<u32, String>,
    groups: BTreeMap<u32, String>,
}

impl AccountNames {
    /// The name of a user, if it is known.
    pub fn user_name(&self, uid: u32) -> Option<&str> {
        self.users.get(&uid).map(String::as_str)
    }

    /// The name of a group, if it is known.
    pub fn group_name(&self, gid: u32) -> Option<&str> {
        self.groups.get(&gid).map(String::as_str)
    }

    /// The escaped name of a user, or else the number.
    pub fn user(&self, uid: u32) -> String {
        shown(self.user_name(uid), uid)
    }

    /// The escaped name of a group, or else the number.
    pub fn group(&self, gid: u32) -> String {
        shown(self.group_name(gid), gid)
    }
}

fn shown(name: Option<&str>, id: u32) -> String {
    name.map_or_else(|| id.to_string(), |name| text::safe(name.as_bytes()).into_owned())
}

/// Adds the names that a reply has for `ids`, and returns this machine's names for the others.
fn add_found(
    names: &mut BTreeMap<u32, String>,
    found: Vec<AccountName>,
    ids: &[u32],
    mut local_name: impl FnMut(u32) -> String,
) -> Vec<(u32, String)> {
    names.extend(found.into_iter().map(|account| (account.id, account.name)));
    let unknown = BTreeSet::from_iter(ids.iter().filter(|id| !names.contains_key(id)));
    let local = unknown.into_iter().map(|id| (*id, local_name(*id)));
    local.filter(|(id, name)| *name != id.to_string()).collect()
}

impl Client {
    /// For root's work on behalf of `uid`. If the server squashes root, returns a client that acts
    /// as that user.
    #[doc(hidden)]
    pub async fn on_behalf_of(self, uid: u32) -> Client {
        let Connection { channel, user, has_failover } = &*self.connection;
        if user.uid != 0 || uid == 0 || !self.squashes_root().await {
            return self;
        }
        let (user, channel) = (local::as_user(user, uid), channel.clone());
        let connection = Connection { channel, user, has_failover: *has_failover };
        Client::new(connection, self.transfers.direct, self.transfers.pacers)
    }

    /// Whether root becomes `nobody`, by this member's invitation or by `--root-squash`.
    async fn squashes_root(&self) -> bool {
        let reply = AuthClient::new(self.connection.channel.clone()).who_am_i(WhoAmIReq {}).await;
        let member = decode(reply).ok().filter(|reply| !reply.name.is_empty());
        member.and_then(|member| member.rights).is_some_and(|rights| !rights.root)
            || self.admin().status().await.is_ok_and(|status| status.root_squash)
    }

    async fn accounts(&self, request: AccountsReq) -> dfs_core::Result<AccountsRep> {
        let request = AccountsReq { user: self.connection.user(), ..request };
        let service = || AuthClient::new(self.connection.channel.clone());
        let send = || async { decode(service().accounts(request.clone()).await) };
        match with_read_retries(send).await {
            // An earlier release knows no names.
            Err(error) if error.code == Code::TooOld => {
                let personal = match decode(service().who_am_i(WhoAmIReq {}).await) {
                    Err(error) if error.code == Code::TooOld => false,
                    reply => reply?.rights.is_some_and(|rights| !rights.user.is_empty()),
                };
                Ok(AccountsRep { personal, ..AccountsRep::default() })
            }
            reply => reply,
        }
    }

    async fn add_names(
        &self,
        names: &mut AccountNames,
        request: AccountsReq,
    ) -> dfs_core::Result<()> {
        let AccountsRep { users, groups, personal, .. } = self.accounts(request.clone()).await?;
        let mut here = local::Names::default();
        let users = add_found(&mut names.users, users, &request.uids, |id| here.user(id).into());
        let groups =
            add_found(&mut names.groups, groups, &request.gids, |id| here.group(id).into());
        if personal || users.is_empty() && groups.is_empty() {
            return Ok(());
        }
        let [user_names, group_names] =
            [&users, &groups].map(|list| list.iter().map(|(_, name)| name.clone()).collect());
        let request = AccountsReq { user_names, group_names, ..AccountsReq::default() };
        let taken = self.accounts(request).await?;
        let is_free = |name: &str, taken: &[AccountName]| taken.iter().all(|it| it.name != name);
        names.users.extend(users.into_iter().filter(|(_, name)| is_free(name, &taken.users)));
        names.groups.extend(groups.into_iter().filter(|(_, name)| is_free(name, &taken.groups)));
        Ok(())
    }

    /// A listing is still useful with numbers, so a failure only ends the lookups.
    async fn names_for(&self, uids: &[u32], gids: &[u32], files: &[u64]) -> AccountNames {
        fn part<T: Copy>(all: &[T], start: usize) -> Vec<T> {
            all.iter().skip(start).take(ACCOUNTS_MAX).copied().collect()
        }
        let mut names = AccountNames::default();
        for start in (0..uids.len().max(gids.len())).step_by(ACCOUNTS_MAX) {
            let (uids, gids, file_ids) = (part(uids, start), part(gids, start), part(files, start));
            let request = AccountsReq { uids, gids, file_ids, ..AccountsReq::default() };
            if Box::pin(self.add_names(&mut names, request)).await.is_err() {
                break;
            }
        }
        names
    }

    /// The names of these users and groups.
    #[doc(hidden)]
    pub async fn account_names(&self, uids: BTreeSet<u32>, gids: BTreeSet<u32>) -> AccountNames {
        self.names_for(&Vec::from_iter(uids), &Vec::from_iter(gids), &[]).await
    }

    /// The names of these users.
    #[doc(hidden)]
    pub async fn user_names(&self, uids: impl Iterator<Item = u32>) -> AccountNames {
        self.account_names(uids.collect(), BTreeSet::new()).await
    }

    /// The names of the owners and groups of these inodes.
    #[doc(hidden)]
    pub async fn owner_names(&self, attrs: impl Iterator<Item = &Attr>) -> AccountNames {
        let files = BTreeMap::from_iter(attrs.map(|attr| ((attr.uid, attr.gid), attr.ino.0)));
        let (uids, gids): (Vec<_>, Vec<_>) = files.keys().copied().unzip();
        self.names_for(&uids, &gids, &Vec::from_iter(files.into_values())).await
    }

    /// The ID of a user, given by name or number.
    #[doc(hidden)]
    pub async fn uid_of(&self, typed: &str) -> Result<u32> {
        Box::pin(self.id_of(typed, false)).await
    }

    /// The ID of a group, given by name or number.
    #[doc(hidden)]
    pub async fn gid_of(&self, typed: &str) -> Result<u32> {
        Box::pin(self.id_of(typed, true)).await
    }

    async fn id_of(&self, typed: &str, is_group: bool) -> Result<u32> {
        if let Ok(id) = typed.parse() {
            return Ok(id);
        }
        let (mut request, names) = (AccountsReq::default(), vec![typed.to_owned()]);
        let local = if is_group { local::gid_of(typed) } else { local::uid_of(typed) }.ok();
        match is_group {
            true => (request.group_names, request.gids) = (names, Vec::from_iter(local)),
            false => (request.user_names, request.uids) = (names, Vec::from_iter(local)),
        }
        let subject = format!(
            "{} '{}'",
            if is_group { "group" } else { "user" },
            text::safe(typed.as_bytes())
        );
        let reply = self.accounts(request).await.about(&subject)?;
        let found = if is_group { reply.groups } else { reply.users };
        let named = found.iter().find(|account| account.name == typed).map(|account| account.id);
        named.or(local.filter(|_| found.is_empty() && !reply.personal)).ok_or_else(|| {
            Failure::usage(format!("the server reports no {subject}")).hint(
                "give one of the server's names, or a number; an earlier server knows no names",
            )
        })
    }
}
