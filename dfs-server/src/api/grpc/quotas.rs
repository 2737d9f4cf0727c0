//! The `Quotas` service: usage and limits.

use super::paths::place_from;
use super::{Answer, NOBODY, Services};
use crate::paths::{self, ListedQuota};
use dfs_core::Result;
use dfs_core::quota::{Account, Limits};
use dfs_proto::v1::quotas_server::Quotas;
use dfs_proto::v1::*;
use tonic::Request;

fn count(number: i64) -> u64 {
    number.max(0).cast_unsigned()
}

fn quota_info((account, path, quota): ListedQuota) -> QuotaInfo {
    let account = Some(match account {
        Account::Directory(_) => quota_info::Account::Path(path.into()),
        Account::User(uid) => quota_info::Account::Uid(uid),
        Account::Group(gid) => quota_info::Account::Gid(gid),
    });
    let (used_bytes, used_inodes) = (count(quota.usage.bytes), count(quota.usage.inodes));
    let Limits { bytes, inodes } = quota.limits;
    QuotaInfo { account, used_bytes, used_inodes, bytes, inodes }
}

fn entry_usage(entry: paths::EntryUsage) -> EntryUsage {
    let ((bytes, files), closed) = (entry.bytes_and_files(), entry.usage.is_none());
    let name = entry.name.as_bytes().to_vec().into();
    EntryUsage { name, file_id: entry.ino.0, bytes, files, closed }
}

impl Services {
    async fn set_quota(&self, req: SetQuotaReq) -> Result<QuotasRep> {
        self.administer(&req.user, "set quotas")?;
        let user = self.user(req.user);
        let account = match req.account {
            Some(set_quota_req::Account::Uid(uid)) => Account::User(uid),
            Some(set_quota_req::Account::Gid(gid)) => Account::Group(gid),
            Some(set_quota_req::Account::Place(place)) => {
                self.paths.account(&user, &place_from(Some(place))?).await?
            }
            None => fail!(Invalid, "the request has no account"),
        };
        let limit = |new: Option<u64>, old| new.map_or(old, |new| (new != u64::MAX).then_some(new));
        let set = self.paths.set_quota(&user, account, |limits| {
            (limits.bytes, limits.inodes) =
                (limit(req.bytes, limits.bytes), limit(req.inodes, limits.inodes));
        });
        set.await?;
        let own =
            self.paths.quotas(&user, true).await?.into_iter().filter(|quota| quota.0 == account);
        Ok(QuotasRep { fail: None, quotas: own.map(quota_info).collect() })
    }
}

#[tonic::async_trait]
impl Quotas for Services {
    async fn usage(&self, req: Request<UsageReq>) -> Answer<UsageRep> {
        let UsageReq { user, place, cookie } = req.into_inner();
        self.answer("quotas.usage", NOBODY, async {
            let (entries, next) =
                Box::pin(self.paths.usage(&self.user(user), &place_from(place)?, cookie)).await?;
            let entries = entries.into_iter().map(entry_usage).collect();
            Ok(UsageRep { fail: None, entries, next: next.unwrap_or(0) })
        })
        .await
    }

    async fn set(&self, req: Request<SetQuotaReq>) -> Answer<QuotasRep> {
        self.answer("quotas.set", NOBODY, Box::pin(self.set_quota(req.into_inner()))).await
    }

    async fn list(&self, req: Request<QuotasReq>) -> Answer<QuotasRep> {
        let user = req.into_inner().user;
        self.answer("quotas.list", NOBODY, async {
            let quotas = self.paths.quotas(&self.user(user.clone()), self.is_admin(&user)).await?;
            Ok(QuotasRep { fail: None, quotas: quotas.into_iter().map(quota_info).collect() })
        })
        .await
    }
}
