//! The `Auth` service: certificates, invitations, membership and the names of accounts.

use super::{Answer, NOBODY, Services};
use crate::auth::{self, IssuedCertificate, Member, Security, timestamp};
use crate::coordination::Key;
use crate::storage::disk::AccountKey;
use dfs_core::source::ZOOKEEPER;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::convert::{credentials_to, time_to};
use dfs_proto::v1::auth_server::Auth;
use dfs_proto::v1::{self, *};
use std::time::Duration;
use tonic::Request;

/// The entries of each list in a request for accounts.
const ACCOUNTS_MAX: usize = 1024;
/// Clients repeat a request after this time while ZooKeeper does not answer.
const RETRY: Duration = Duration::from_secs(1);

impl Services {
    /// With failover: the address of ZooKeeper, and those of the name servers.
    async fn servers(&self) -> Result<Vec<String>> {
        let oracle = self.security.as_ref().and_then(|security| security.oracle());
        let (Some(oracle), Some(sharing)) = (oracle, &self.sharing) else { return Ok(Vec::new()) };
        let read = || Box::pin(sharing.cluster.oracle().stores(Key::NameServers));
        // Two timeouts of ZooKeeper fit into that of a client.
        let name_servers = match read().await {
            Ok(found) => found,
            // `Unavailable` would reach the client as a permanent error.
            Err(_) => read().await.map_err(|e| FsError::new(Code::Retry(RETRY), e.message))?,
        };
        Ok([format!("{ZOOKEEPER}{oracle}")].into_iter().chain(name_servers).collect())
    }

    async fn find_accounts(&self, req: AccountsReq) -> Result<AccountsRep> {
        let AccountsReq { user, uids, gids, user_names, group_names, file_ids } = req;
        let lens = [uids.len(), gids.len(), user_names.len(), group_names.len(), file_ids.len()];
        let fits = lens.iter().all(|len| *len <= ACCOUNTS_MAX);
        require!(fits, ArgumentsTooLong, "a request has at most {ACCOUNTS_MAX} accounts of a kind");
        let keys = (uids.into_iter().map(AccountKey::Uid))
            .chain(gids.into_iter().map(AccountKey::Gid))
            .chain(user_names.into_iter().map(AccountKey::UserName))
            .chain(group_names.into_iter().map(AccountKey::GroupName));
        let (user, files) = (self.user(user), Vec::from_iter(file_ids.into_iter().map(Ino)));
        let personal = !self.peer.rights().user.is_empty();
        let mut reply = AccountsRep { personal, ..AccountsRep::default() };
        for (key, account) in self.paths.find_accounts(&user, keys.collect(), &files).await? {
            let (list, name) = match key {
                AccountKey::Uid(_) => (&mut reply.users, account.name.clone()),
                AccountKey::Gid(_) => (&mut reply.groups, account.name.clone()),
                AccountKey::UserName(name) => (&mut reply.users, name),
                AccountKey::GroupName(name) => (&mut reply.groups, name),
            };
            list.push(AccountName { id: account.id, name });
        }
        Ok(reply)
    }

    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Security) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        auth::ask(self.security.as_ref(), question).await
    }
}

fn no_certificate() -> FsError {
    FsError::new(Code::NotPermitted, "the connection has no client certificate")
}

fn certificate_rep(certified: IssuedCertificate, servers: Vec<String>) -> CertificateRep {
    CertificateRep {
        fail: None,
        certificate: certified.certificate.to_vec().into(),
        authority: certified.authority.to_vec().into(),
        name: certified.name,
        servers,
        authority_key: Default::default(),
    }
}

fn member_to(member: &Member) -> v1::Member {
    v1::Member {
        name: member.name.clone(),
        rights: Some(member.rights.clone()),
        invited: member.is_invited(),
        until: Some(time_to(timestamp(member.until()))),
    }
}

#[tonic::async_trait]
impl Auth for Services {
    async fn who_am_i(&self, _: Request<WhoAmIReq>) -> Answer<WhoAmIRep> {
        self.answer("who_am_i", NOBODY, async {
            let until = self.peer.admitted().map(|admitted| time_to(timestamp(admitted.until)));
            let (name, rights) = (self.peer.name().into(), Some(self.peer.rights()));
            Ok(WhoAmIRep { fail: None, name, rights, until })
        })
        .await
    }

    async fn accounts(&self, req: Request<AccountsReq>) -> Answer<AccountsRep> {
        self.answer("accounts", NOBODY, Box::pin(self.find_accounts(req.into_inner()))).await
    }

    async fn join(&self, req: Request<JoinReq>) -> Answer<CertificateRep> {
        self.answer("join", NOBODY, async {
            let JoinReq { secret, request, store, server } = req.into_inner();
            let servers = self.servers().await?;
            let joined =
                self.ask(move |security| security.join_as(&secret, &request, store, server));
            let (certified, key) = joined.await?;
            let authority_key = key.unwrap_or_default().into();
            Ok(CertificateRep { authority_key, ..certificate_rep(certified, servers) })
        })
        .await
    }

    async fn ticket(&self, req: Request<TicketReq>) -> Answer<TicketRep> {
        self.answer("ticket", NOBODY, async {
            let TicketReq { token, request } = req.into_inner();
            let binding = self.peer.binding()?;
            let shown = self.ask(move |security| security.ticket(&token, &binding, &request)).await;
            let (certified, token) = shown?;
            let certificate = Some(certificate_rep(certified, self.servers().await?));
            Ok(TicketRep { fail: None, token: token.into(), certificate })
        })
        .await
    }

    async fn introduce(&self, req: Request<IntroduceReq>) -> Answer<IntroduceRep> {
        let (token, peer) = (req.into_inner().token, self.peer.clone());
        let work = self.ask(move |security| {
            let machine = peer.admitted().ok_or_else(no_certificate)?;
            if token.is_empty() {
                return security.takes_tickets().map(|()| IntroduceRep::default());
            }
            let proven = security.introduce(machine, &token, &peer.binding()?)?;
            Ok(IntroduceRep {
                fail: None,
                token: proven.token.into(),
                user: Some(credentials_to(&proven.user)),
                lasts_ms: proven.lasts.as_millis() as u64,
            })
        });
        self.answer("introduce", NOBODY, work).await
    }

    async fn renew(&self, req: Request<RenewReq>) -> Answer<CertificateRep> {
        self.answer("renew", NOBODY, async {
            let name = self.peer.admitted().ok_or_else(no_certificate)?.name.clone();
            let request = req.into_inner().request;
            Ok(certificate_rep(
                self.ask(move |security| security.renew(&name, &request)).await?,
                Vec::new(),
            ))
        })
        .await
    }

    async fn invite(&self, req: Request<InviteReq>) -> Answer<InviteRep> {
        self.answer("invite", NOBODY, async {
            let InviteReq { name, rights, days, host } = req.into_inner();
            let (rights, peer) = (rights.unwrap_or_default(), self.peer.clone());
            let invite = move |security: &Security| {
                if let Some(warning) = security.path_warning(&rights) {
                    tracing::warn!(member = name, "{warning}");
                }
                security.invite(peer.name(), &name, rights, host, days)
            };
            let invited = self.ask(invite).await;
            Ok(InviteRep { fail: None, line: invited?.to_string() })
        })
        .await
    }

    async fn members(&self, _: Request<MembersReq>) -> Answer<MembersRep> {
        self.answer("members", NOBODY, async {
            let members = self.ask(|security| security.members().all()).await?;
            Ok(MembersRep { fail: None, members: members.iter().map(member_to).collect() })
        })
        .await
    }

    async fn records(&self, _: Request<RecordsReq>) -> Answer<RecordsRep> {
        self.merge_records(Request::new(v1::MergeRecordsReq::default())).await
    }

    async fn merge_records(&self, req: Request<v1::MergeRecordsReq>) -> Answer<RecordsRep> {
        self.answer("records", NOBODY, async {
            require!(self.peer.is_name_server(), NotPermitted, "for name servers only");
            let offered = req.into_inner().records.into_iter();
            let offered = Vec::from_iter(offered.map(|record| (record.name, record.text)));
            let records = self.ask(|security| {
                security.members().accept(offered)?;
                // Also without records: a command on this machine may have changed the copy.
                security.reload_members();
                security.members().records()
            });
            let records = records.await?.into_iter().map(|(name, text)| Record { name, text });
            let servers = self.servers().await?;
            Ok(RecordsRep { fail: None, records: records.collect(), merged: true, servers })
        })
        .await
    }

    async fn revoke(&self, req: Request<RevokeReq>) -> Answer<RevokeRep> {
        self.answer("revoke", NOBODY, async {
            let (name, peer) = (req.into_inner().name, self.peer.clone());
            self.ask(move |security| security.revoke(peer.name(), &name)).await?;
            Ok(RevokeRep::default())
        })
        .await
    }
}
