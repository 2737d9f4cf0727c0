//! Finds the login for a server at a new address, by the CA that the server proves.

use crate::connect::trusts;
use crate::identity::add_alias;
use crate::{Connector, Identities, Identity, SERVER_NAME};
use rustls::pki_types::CertificateDer;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Longest time to connect and receive the server's certificate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The identity for the file system at `peer`, for an address `server` that has none. From then on,
/// [`Identities::find`] returns it for that address, so no other server is accepted there.
///
/// The server shows its certificate on a separate connection, which carries no credentials. Without
/// any identity, no connection is opened. Fails if the server is unreachable.
pub async fn recognize(
    identities: &Identities,
    server: &str,
    peer: SocketAddr,
) -> io::Result<Option<Identity>> {
    let mut all = identities.all();
    // The name selects the server's certificate: its built-in one, or that of an external CA.
    let names = all.iter().map(|(_, it)| (it.name != SERVER_NAME, it.name.clone()));
    for (_, name) in BTreeSet::from_iter(names) {
        let chain = timeout(HANDSHAKE_TIMEOUT, Box::pin(certificate_chain(peer, &name))).await??;
        let Some(chain) = chain else { break };
        if let Some(at) = all.iter().position(|(_, it)| it.name == name && trusts(it, &chain)) {
            let (dir, identity) = all.swap_remove(at);
            add_alias(&dir, server);
            return Ok(Some(identity));
        }
    }
    Ok(None)
}

/// The chain of a certificate whose key the server holds; `None` if it does not use TLS.
async fn certificate_chain(
    peer: SocketAddr,
    name: &str,
) -> io::Result<Option<Vec<CertificateDer<'static>>>> {
    // A login with an invalid name matches no server.
    let Ok(connector) = Connector::anonymous(name) else { return Ok(Some(Vec::new())) };
    let stream = connector.connect(TcpStream::connect(peer).await?).await.ok();
    Ok(stream.and_then(|stream| stream.get_ref().1.peer_certificates().map(<[_]>::to_vec)))
}
