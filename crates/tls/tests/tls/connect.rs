//! Connections to a server in this process.

use crate::authority::{Authority, DAY};
use dfs_tls::{Connector, Identity, Key, Pin};
use rustls::pki_types::CertificateDer;
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::SystemTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio_rustls::TlsAcceptor;

/// Sends a greeting and returns the client certificate that the server saw.
async fn greet(
    server: &TlsAcceptor,
    client: Connector,
) -> io::Result<Option<CertificateDer<'static>>> {
    let (here, there) = duplex(1 << 16);
    let serving = async {
        let mut stream = server.accept(there).await?;
        let mut word = [0; 5];
        stream.read_exact(&mut word).await?;
        assert_eq!(&word, b"hello");
        let seen = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        Ok(seen.map(|seen| seen.clone().into_owned()))
    };
    let greeting = async {
        let mut stream = client.connect(here).await?;
        stream.write_all(b"hello").await?;
        stream.flush().await?;
        // Keep the stream open until the server has read the greeting.
        Ok::<_, io::Error>(stream)
    };
    let (seen, greeted) = tokio::join!(serving, greeting);
    greeted.and(seen)
}

#[tokio::test]
async fn identity_trusts_only_its_own_server() {
    let (own, other) = (Authority::new(), Authority::new());
    let (now, me) = (SystemTime::now(), own.client());
    let client = || Connector::of(&me).unwrap();
    let seen = greet(&own.server(now + DAY, &own), client()).await.unwrap();
    assert_eq!(seen, Some(me.certificate.clone()));
    let error = greet(&other.server(now + DAY, &own), client()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
    let error = greet(&own.server(now - DAY, &own), client()).await.unwrap_err();
    assert!(error.to_string().contains("expired or not yet valid"), "{error}");
    let mixed = Identity { key: Key::generate().unwrap(), ..own.client() };
    assert!(Connector::of(&mixed).is_err(), "the certificate is for another key");
}

#[tokio::test]
async fn expired_certificate_is_not_presented() {
    let (own, now) = (Authority::new(), SystemTime::now());
    let old = own.identity(Key::generate().unwrap(), now - 3 * DAY, now - DAY);
    let seen = greet(&own.server(now + DAY, &own), Connector::of(&old).unwrap()).await;
    assert_eq!(seen.unwrap(), None);
}

#[tokio::test]
async fn invitation_trusts_only_servers_signed_by_the_pinned_ca() {
    let (own, other) = (Authority::new(), Authority::new());
    let now = SystemTime::now();
    let client = || Connector::invited(Pin::of(&own.certificate)).unwrap();
    assert_eq!(greet(&own.server(now + DAY, &own), client()).await.unwrap(), None);
    for (server, why) in [
        (other.server(now + DAY, &other), "another authority"),
        (other.server(now + DAY, &own), "the pinned CA did not sign it"),
    ] {
        let error = greet(&server, client()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{why}: {error}");
    }
    let error = greet(&own.server(now - DAY, &own), client()).await.unwrap_err();
    assert!(error.to_string().contains("expired or not yet valid"), "{error}");
}

#[tokio::test]
async fn server_without_tls_is_refused() {
    let (here, mut there) = duplex(1 << 16);
    there.write_all(b"\0\0\x12\x04\0\0\0\0\0").await.unwrap();
    let error = Connector::of(&Authority::new().client()).unwrap().connect(here).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
}

#[tokio::test]
async fn flushed_data_reaches_the_peer() {
    let own = Authority::new();
    let server = own.server(SystemTime::now() + DAY, &own);
    let (here, there) = duplex(4096);
    let client = Connector::of(&own.client()).unwrap();
    let (client, server) = tokio::join!(client.connect(here), server.accept(there));
    let (mut client, mut server) = (client.unwrap(), server.unwrap());
    assert_eq!(client.write(&[7; 8192]).await.unwrap(), 8192, "exceeds the pipe's buffer");
    let mut read = vec![0; 8192];
    {
        let mut flush = Box::pin(client.flush());
        let pending = poll_fn(|cx| Poll::Ready(flush.as_mut().poll(cx).is_pending())).await;
        assert!(pending, "some data is still buffered");
        let (flushed, all) = tokio::join!(flush, server.read_exact(&mut read));
        flushed.unwrap();
        all.unwrap();
    }
    assert_eq!(read, [7; 8192]);
}
