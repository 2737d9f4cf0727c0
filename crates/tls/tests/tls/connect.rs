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

/// Says a word to a server; the certificate that it has seen.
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
        // The server has read it.
        Ok::<_, io::Error>(stream)
    };
    let (seen, greeted) = tokio::join!(serving, greeting);
    greeted.and(seen)
}

#[tokio::test]
async fn identity_leads_to_its_own_server_only() {
    let (own, other) = (Authority::new(), Authority::new());
    let (now, me) = (SystemTime::now(), own.somebody());
    let client = || Connector::of(&me).unwrap();
    let seen = greet(&own.server(now + DAY, &own), client()).await.unwrap();
    assert_eq!(seen, Some(me.certificate.clone()));
    let error = greet(&other.server(now + DAY, &own), client()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
    let error = greet(&own.server(now - DAY, &own), client()).await.unwrap_err();
    assert!(error.to_string().contains("not of today"), "{error}");
    let mixed = Identity { key: Key::generate().unwrap(), ..own.somebody() };
    assert!(Connector::of(&mixed).is_err(), "the certificate is for another key");
}

#[tokio::test]
async fn certificate_that_has_ended_is_not_shown() {
    let (own, now) = (Authority::new(), SystemTime::now());
    let old = own.identity(Key::generate().unwrap(), now - 3 * DAY, now - DAY);
    let seen = greet(&own.server(now + DAY, &own), Connector::of(&old).unwrap()).await;
    assert_eq!(seen.unwrap(), None);
}

#[tokio::test]
async fn invitation_leads_to_the_server_that_its_authority_has_signed() {
    let (own, other) = (Authority::new(), Authority::new());
    let now = SystemTime::now();
    let client = || Connector::invited(Pin::of(&own.certificate)).unwrap();
    assert_eq!(greet(&own.server(now + DAY, &own), client()).await.unwrap(), None);
    for (server, why) in [
        (other.server(now + DAY, &other), "another authority"),
        (other.server(now + DAY, &own), "it only shows the right one"),
    ] {
        let error = greet(&server, client()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{why}: {error}");
    }
    let error = greet(&own.server(now - DAY, &own), client()).await.unwrap_err();
    assert!(error.to_string().contains("not of today"), "{error}");
}

#[tokio::test]
async fn server_that_does_not_encrypt_is_another_one() {
    let (here, mut there) = duplex(1 << 16);
    there.write_all(b"\0\0\x12\x04\0\0\0\0\0").await.unwrap();
    let error =
        Connector::of(&Authority::new().somebody()).unwrap().connect(here).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
}

#[tokio::test]
async fn what_is_flushed_can_be_read() {
    let own = Authority::new();
    let server = own.server(SystemTime::now() + DAY, &own);
    let (here, there) = duplex(4096);
    let client = Connector::of(&own.somebody()).unwrap();
    let (client, server) = tokio::join!(client.connect(here), server.accept(there));
    let (mut client, mut server) = (client.unwrap(), server.unwrap());
    assert_eq!(client.write(&[7; 8192]).await.unwrap(), 8192, "more than the connection takes");
    let mut read = vec![0; 8192];
    {
        let mut flush = Box::pin(client.flush());
        let pending = poll_fn(|cx| Poll::Ready(flush.as_mut().poll(cx).is_pending())).await;
        assert!(pending, "some of it is still here");
        let (flushed, all) = tokio::join!(flush, server.read_exact(&mut read));
        flushed.unwrap();
        all.unwrap();
    }
    assert_eq!(read, [7; 8192]);
}
