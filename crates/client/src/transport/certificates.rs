//! Client certificates: enrollment, and renewal before expiry.

use super::connector::{channel_over, reach_one, reason};
use crate::config::Address;
use dfs_core::{Code, FsError, Result};
use dfs_proto::call::Reply;
use dfs_proto::status;
use dfs_proto::v1::auth_client::AuthClient;
use dfs_proto::v1::{CertificateRep, JoinReq, RenewReq, TicketReq, WhoAmIRep, WhoAmIReq};
use dfs_tls::{
    Connector, Files, Identities, IdentitiesLock, Identity, Invitation, Key, Pin, SERVER_NAME,
    Ticket,
};
use std::future::{Future, pending};
use std::io;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// Timeout for the connection and for the certificate request.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for asking whether an earlier login is still accepted at its address.
const EARLIER_LOGIN_TIMEOUT: Duration = Duration::from_secs(4);
/// Interval at which a mount checks whether its certificate is due for renewal.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The same when the certificate is about to expire or has expired.
const CHECK_INTERVAL_NEAR_EXPIRY: Duration = Duration::from_secs(10);

/// Redeems an invitation at `server` (`HOST:PORT`), stores the identity and returns its name. With
/// `first`, does nothing if a valid identity is already stored.
///
/// Errors: `Unavailable` if the server is unreachable; `NotPermitted` if the invitation is no
/// longer valid or a different server responds; those of the file system.
pub async fn join(server: &str, invitation: &Invitation, first: bool) -> Result<Option<String>> {
    let changing = change().await?;
    let place = changing.place(server)?;
    let stored = if first { place.find()? } else { None };
    if let Some(identity) = &stored
        && is_valid(server, identity, invitation.pin).await?
    {
        return Ok(None);
    }
    let key = place.key()?;
    let (secret, request) = (invitation.secret.0.to_vec().into(), key.request()?.into());
    let request = JoinReq { secret, request, ..JoinReq::default() };
    let Opened { channel, .. } =
        Box::pin(open(server, Connector::invited(invitation.pin)?)).await?;
    let joined = answer(AuthClient::new(channel).join(request)).await;
    // The invitation may have been redeemed at another address of this file system.
    if first && stored.is_none() && joined.as_ref().is_err_and(|e| e.code == Code::NotPermitted) {
        for (_, identity) in Identities::of_caller().all() {
            if Box::pin(is_valid(server, &identity, invitation.pin)).await? {
                return Ok(None);
            }
        }
    }
    let joined = joined?;
    let identity = identity(key, &joined)?;
    if Pin::of(&identity.authority) != invitation.pin {
        return Err(FsError::new(
            Code::NotPermitted,
            "the server's CA does not match the invitation",
        ));
    }
    place.put(&identity)?;
    for (address, earlier) in changing.other_logins(&identity) {
        // Its own address decides, because this server may be a restored copy.
        let refused = timeout(EARLIER_LOGIN_TIMEOUT, Box::pin(is_refused(&address, &earlier)));
        if matches!(refused.await, Ok(Ok(true))) {
            changing.supersede(&address, server)?;
        }
    }
    Ok(Some(joined.name))
}

/// Whether an identity is from this CA, and neither expired nor refused.
async fn is_valid(server: &str, identity: &Identity, authority: Pin) -> Result<bool> {
    Ok(Pin::of(&identity.authority) == authority
        && !identity.is_expired(SystemTime::now())?
        && !is_refused(server, identity).await?)
}

/// Builds an identity from a key and its first certificate.
fn identity(key: Key, given: &CertificateRep) -> Result<Identity> {
    let (authority, certificate) = (given.authority.to_vec(), given.certificate.to_vec());
    let mut identity = Identity::new(SERVER_NAME, authority.into(), certificate.into(), key);
    identity.servers.clone_from(&given.servers);
    // Checks that key and certificate match.
    Connector::of(&identity)?;
    Ok(identity)
}

/// Presents the user's certificate from an external CA to `server` and stores it. Returns the
/// user's name on the server.
///
/// Errors: `Unavailable` if the server is unreachable; `Invalid` for unusable files; `NotPermitted`
/// if the server refuses the certificate or a different server responds; those of the file system.
pub async fn present(server: &str, files: &Files) -> Result<String> {
    let identity = files.read(host(server))?;
    let known = who_am_i(server, &identity).await?;
    if known.until.is_none() {
        let text = "the server does not accept this certificate: see `dfs-server --client-ca`";
        return Err(FsError::new(Code::NotPermitted, text));
    }
    change().await?.place(server)?.put(&identity)?;
    Ok(known.name)
}

async fn who_am_i(server: &str, identity: &Identity) -> Result<WhoAmIRep> {
    let Opened { channel, .. } = Box::pin(open(server, Connector::of(identity)?)).await?;
    answer(AuthClient::new(channel).who_am_i(WhoAmIReq {})).await
}

/// Whether the server reports that it no longer accepts this identity.
async fn is_refused(server: &str, identity: &Identity) -> Result<bool> {
    match who_am_i(server, identity).await {
        Ok(known) => Ok(known.until.is_none()),
        // It can be checked later.
        Err(error) if error.code == Code::Unavailable => Ok(false),
        Err(error) => Err(error),
    }
}

/// Presents the user's Kerberos ticket to `server` (`HOST:PORT`) and stores an identity that is
/// valid until the ticket expires. Returns its name.
///
/// Errors: `Unavailable` if the server is unreachable; `NotPermitted` without a valid ticket or if
/// a different server responds; `NotSupported` without the Kerberos helper program.
pub async fn ticket(server: &str) -> Result<String> {
    let Opened { channel, host, binding } =
        Box::pin(open(server, Connector::unverified()?)).await?;
    let (token, ticket) =
        on_blocking_thread(move || Ticket::initiate(&host, &binding, None)).await?;
    let changing = change().await?;
    let place = changing.place(server)?;
    let key = place.key()?;
    let request = TicketReq { token: token.into(), request: key.request()?.into() };
    let mut auth = AuthClient::new(channel);
    let shown = answer(auth.ticket(request)).await?;
    // The reply is trusted only after the server is authenticated.
    on_blocking_thread(move || ticket.verify_reply(&shown.token)).await?;
    let given = shown.certificate.unwrap_or_default();
    place.put(&identity(key, &given)?)?;
    Ok(given.name)
}

/// The host of `HOST:PORT`, as it appears in certificates.
fn host(server: &str) -> &str {
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

pub(crate) async fn on_blocking_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = dfs_threads::spawn_blocking(work).await;
    done.map_err(|error| FsError::new(Code::Io, error.to_string()))?
}

/// Renews the certificate for `server` if that is due, for later connections. Returns whether it
/// did.
pub async fn renew(server: &str) -> Result<bool> {
    let due = |identity: Option<Identity>| match identity {
        Some(identity) => Ok(identity.is_due(SystemTime::now())?.then_some(identity)),
        None => Ok::<_, FsError>(None),
    };
    if due(Identities::of_caller().find(server)?)?.is_none() {
        return Ok(false);
    }
    let changing = change().await?;
    // Another process may have renewed it, or it may not belong to this user.
    let place = changing.place(server)?;
    let Some(identity) = due(place.find()?)? else { return Ok(false) };
    let renewed = async {
        if identity.is_expired(SystemTime::now())? {
            return Err(FsError::new(
                Code::NotPermitted,
                "the certificate has expired: run `kinit` or use a new invitation",
            ));
        }
        let request = RenewReq { request: identity.key.request()?.into() };
        let Opened { channel, .. } = Box::pin(open(server, Connector::of(&identity)?)).await?;
        answer(AuthClient::new(channel).renew(request)).await
    };
    let renewed = match renewed.await {
        // It may have been issued for a Kerberos ticket, and there may be a newer ticket.
        Err(error) if error.code == Code::NotPermitted => {
            drop(changing);
            return Box::pin(ticket(server)).await.map(|_| true).map_err(|_| error);
        }
        renewed => renewed?,
    };
    let identity = Identity { certificate: renewed.certificate.to_vec().into(), ..identity };
    Connector::of(&identity)?;
    place.renew(&identity.certificate)?;
    Ok(true)
}

/// Renews the certificate for a server whenever it is due. Never returns.
pub async fn keep(server: &Address) {
    let Address::Tcp(server) = server else { return pending().await };
    loop {
        match Box::pin(renew(server)).await {
            Ok(true) => tracing::info!(server, "the certificate was renewed"),
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, server, "the certificate was not renewed"),
        }
        let identity = Identities::of_caller().find(server).ok().flatten();
        let left = identity.and_then(|identity| identity.left(SystemTime::now()).ok());
        tokio::time::sleep(left.map_or(CHECK_INTERVAL, |left| {
            (left / 2).clamp(CHECK_INTERVAL_NEAR_EXPIRY, CHECK_INTERVAL)
        }))
        .await;
    }
}

/// Locks the identity store. Another process may hold the lock while it waits for a server.
async fn change() -> Result<IdentitiesLock> {
    on_blocking_thread(|| Identities::of_caller().change()).await
}

/// A connection that is not reopened when it breaks.
#[derive(Clone)]
pub(super) struct Opened {
    pub channel: Channel,
    /// The host of the name server that it reached.
    pub host: String,
    /// Its TLS channel binding.
    pub binding: [u8; 32],
}

pub(super) async fn open(server: &str, connector: Connector) -> Result<Opened> {
    let away = |why: String| FsError::new(Code::Unavailable, format!("server {server}: {why}"));
    super::resolve(server).await.map_err(|error| away(reason(&error)))?;
    let handshake = |stream| {
        let connector = connector.clone();
        async move { connector.connect(stream).await }
    };
    let connected = timeout(REPLY_TIMEOUT, Box::pin(reach_one(server, handshake, |_| false)));
    let stream = connected.await.map_err(|_| away("no answer in time".into()))?;
    let (reached, stream) = stream.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => {
            FsError { code: Code::NotPermitted, ..away(reason(&error)) }
        }
        _ => away(reason(&error)),
    })?;
    let binding = dfs_tls::binding(&stream)?;
    let channel = Box::pin(channel_over(stream)).await.map_err(|error| away(reason(&error)))?;
    Ok(Opened { channel, host: host(&reached).to_owned(), binding })
}

pub(super) async fn answer<T: Reply>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T> {
    let reply = timeout(REPLY_TIMEOUT, Box::pin(call)).await;
    let reply = reply.map_err(|_| FsError::new(Code::Unavailable, "no answer in time"))?;
    reply.map_err(|status| status::to_error(&status))?.into_inner().into_result()
}
