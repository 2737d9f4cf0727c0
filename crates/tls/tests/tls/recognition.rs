//! Finding a login by the CA of a server at a new address.

use crate::authority::{Authority, DAY};
use dfs_tls::{Identities, Identity, recognize};
use std::time::SystemTime;
use tokio::net::TcpListener;

fn log_in(identities: &Identities, authority: &Authority, server: &str) -> Identity {
    let identity = authority.client();
    identities.change().unwrap().place(server).unwrap().put(&identity).unwrap();
    identity
}

/// The identity for a server of the CA `signer` at `name`, whose chain includes the CA `shown`.
async fn recognized(
    identities: &Identities,
    name: &str,
    (signer, shown): (&Authority, &Authority),
) -> Option<Identity> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let acceptor = signer.server(SystemTime::now() + DAY, shown);
    let serving = async {
        let stream = acceptor.accept(listener.accept().await.unwrap().0).await;
        let has_credentials = stream.is_ok_and(|it| it.get_ref().1.peer_certificates().is_some());
        assert!(!has_credentials);
    };
    tokio::join!(serving, recognize(identities, name, listener.local_addr().unwrap())).1.unwrap()
}

#[tokio::test]
async fn new_address_is_bound_only_to_the_login_whose_ca_the_server_proves() {
    let dir = tempfile::tempdir().unwrap();
    let identities = Identities::at(dir.path().into());
    let (own, second, other) = (Authority::new(), Authority::new(), Authority::new());
    let login = log_in(&identities, &own, "nas");
    log_in(&identities, &second, "second");
    assert!(recognized(&identities, "new", (&other, &own)).await.is_none());
    assert!(identities.find("new").unwrap().is_none());
    let found = recognized(&identities, "new", (&own, &own)).await.unwrap();
    assert_eq!(found.certificate, login.certificate);
    let found = |server| identities.find(server).unwrap().unwrap().certificate;
    assert_eq!(found("NEW:7440"), login.certificate);
    assert_eq!(found("standby,nas"), login.certificate);
    let again = log_in(&identities, &own, "nas");
    assert_eq!(found("new"), again.certificate, "the alias survives a new login");
    let separate = log_in(&identities, &own, "new");
    assert_eq!([found("nas"), found("new")], [again.certificate, separate.certificate]);
}

#[tokio::test]
async fn login_survives_when_another_file_system_takes_its_address() {
    let dir = tempfile::tempdir().unwrap();
    let identities = Identities::at(dir.path().into());
    let (moved, successor) = (Authority::new(), Authority::new());
    let login = log_in(&identities, &moved, "nas");
    log_in(&identities, &successor, "nas");
    assert_eq!(identities.servers(), ["nas:7440"]);
    let found = recognized(&identities, "new", (&moved, &moved)).await.unwrap();
    assert_eq!(found.certificate, login.certificate);
}
