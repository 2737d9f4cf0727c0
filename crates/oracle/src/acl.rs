//! The base path of a file system in ZooKeeper, and the ACL of the nodes below it.
//!
//! ZooKeeper does not inherit ACLs, so name servers copy the ACL of the base path to each node. An
//! ACL that an administrator has set is never changed; only a default one is.

use crate::LEADER;
use crate::session::request;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use dfs_core::{Code, FsError, Result};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

/// The user of all derived passwords.
const DERIVED_USER: &str = "dfs-derived";

/// Creates the base path if it is missing and returns the ACL for nodes below it. By default, each
/// `USER:PASSWORD` of `auths` may write.
pub(crate) async fn prepare(client: &Client, path: &str, auths: &[String]) -> Result<Vec<Acl>> {
    let writers = auths.iter().map(|auth| Acl::new(Permission::ALL, digest_id(auth)));
    let default = match auths {
        [] => Acls::anyone_all().to_vec(),
        _ => writers.chain([readers()]).collect(),
    };
    // Checked first: the permission to create it is not needed if it exists.
    if request("read the base path", client.check_stat(path)).await?.flatten().is_none() {
        let mode = CreateMode::Persistent.with_acls(Acls::new(&default));
        request("create the base path", client.mkdir(path, &mode)).await?;
    }
    let gone = || FsError::new(Code::Unavailable, format!("ZooKeeper path {path} was deleted"));
    let base = request("read the ACL of the base path", client.get_acl(path)).await?;
    let (base, _) = base.ok_or_else(gone)?;
    Ok(if is_inheritable(&base) { base } else { default })
}

/// Gives `acl` to the base path and its nodes where they have a default ACL.
pub(crate) async fn restrict(client: &Client, path: &str, acl: &[Acl]) -> Result<()> {
    if is_open(acl) {
        return Ok(());
    }
    if path == "/" {
        tracing::warn!("the ACL of the ZooKeeper root is left as it is: give --oracle a path");
        return Ok(());
    }
    // A probe: an ACL that this session cannot administer might lock it out.
    let leader = format!("{path}{LEADER}");
    if let Err(error) = request("administer an ACL", client.set_acl(&leader, acl, None)).await {
        tracing::warn!(%error, "open ZooKeeper nodes are left as they are");
        return Ok(());
    }
    let children = request("list the base path", client.list_children(path)).await?;
    let children = children.into_iter().flatten().map(|name| format!("{path}/{name}"));
    for node in children.chain([path.to_owned()]) {
        if let Some((old, stat)) = request("read an ACL", client.get_acl(&node)).await?
            && is_default(&old)
            && old != acl
            // A child with children is the base path of something else.
            && (node == path || stat.num_children == 0)
        {
            request("restrict an ACL", client.set_acl(&node, acl, None)).await?;
            tracing::info!(node, "restricted the ACL of a ZooKeeper node");
        }
    }
    Ok(())
}

/// The `USER:PASSWORD` of the name servers that know this secret. A change is a change of format.
pub(crate) fn derived_auth(secret: &[u8]) -> String {
    let password = digest(&SHA256, &[b"dfs zookeeper 1", secret].concat());
    format!("{DERIVED_USER}:{}", BASE64_STANDARD.encode(password))
}

/// The ID of `USER:PASSWORD` in an ACL. The `auth` scheme would also grant access to the client
/// certificate of the session, which file stores and mounts may share.
fn digest_id(auth: &str) -> AuthId {
    let user = auth.split(':').next().unwrap_or_default();
    let hash = BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, auth.as_bytes()));
    AuthId::new("digest", &format!("{user}:{hash}"))
}

fn is_open(acl: &[Acl]) -> bool {
    *acl == *Acls::anyone_all()
}

fn readers() -> Acl {
    Acl::new(Permission::READ, AuthId::anyone())
}

/// Whether an ACL is open, or has only derived passwords.
fn is_default(acl: &[Acl]) -> bool {
    let is_derived = |entry: &Acl| entry.id().split(':').next() == Some(DERIVED_USER);
    is_open(acl)
        || acl.iter().any(is_derived) && acl.iter().all(|it| is_derived(it) || *it == readers())
}

/// ZooKeeper shows the hash of a digest as `x` to a session without the admin permission.
fn is_inheritable(acl: &[Acl]) -> bool {
    let is_masked = |entry: &Acl| entry.scheme() == "digest" && entry.id().ends_with(":x");
    let writes = |entry: &Acl| entry.permission().has(Permission::WRITE);
    !is_default(acl) && acl.iter().any(writes) && !acl.iter().any(is_masked)
}
