//! Leader election against a real ZooKeeper.

use dfs_core::Code;
use dfs_fixtures::zookeeper;
use dfs_oracle::{LeaderLookup, ZooKeeper, leader_of};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

#[tokio::test]
#[ignore = "requires ZooKeeper"]
async fn one_server_leads_and_the_standby_takes_over() {
    let server = zookeeper::Server::start();
    let cluster = format!("{}/site/dfs", server.address);
    assert_eq!(leader_of(&cluster).await.unwrap_err().code, Code::Unavailable);
    let connect = async || ZooKeeper::connect(&cluster).await.unwrap();
    let (first, second) = (connect().await, Arc::new(connect().await));
    first.lead("a:1", "one", |_| panic!("nobody else leads")).await.unwrap();
    assert!(first.leads().await.unwrap() && !second.leads().await.unwrap());
    let (tell, mut told) = unbounded_channel();
    let next = second.clone();
    let waiting = tokio::spawn(async move {
        next.lead("b:1", "two", |leader| tell.send(leader.to_owned()).unwrap()).await
    });
    assert_eq!(timeout(Duration::from_secs(30), told.recv()).await.unwrap().unwrap(), "a:1");
    assert_eq!(leader_of(&cluster).await.unwrap(), "a:1");
    drop(first);
    timeout(Duration::from_secs(30), waiting).await.unwrap().unwrap().unwrap();
    assert_eq!(second.leader().await.unwrap().as_deref(), Some("b:1"));
}

#[tokio::test]
#[ignore = "requires ZooKeeper"]
async fn regression_server_without_its_quorum_confirms_no_leadership() {
    let servers = zookeeper::Server::pair();
    let leader = ZooKeeper::connect(&format!("{}/dfs", servers[0].address)).await.unwrap();
    leader.lead("a:1", "one", |_| panic!("no other server leads")).await.unwrap();
    assert!(leader.leads().await.unwrap());
    let stop = format!("kill -STOP {}", servers[1].pid());
    assert!(std::process::Command::new("sh").args(["-c", &stop]).status().unwrap().success());
    assert_eq!(leader.leader().await.unwrap().as_deref(), Some("a:1"), "it still answers reads");
    let confirmed = timeout(Duration::from_secs(1), leader.leads()).await;
    assert!(!matches!(confirmed, Ok(Ok(true))));
}

#[tokio::test]
#[ignore = "requires ZooKeeper"]
async fn stored_values_survive_a_zookeeper_restart() {
    let mut server = zookeeper::Server::start();
    let oracle = ZooKeeper::connect(&server.address).await.unwrap();
    assert_eq!(oracle.get_value("maxver").await.unwrap(), None);
    for number in [10, 20] {
        oracle.set_value("maxver", &number.to_string()).await.unwrap();
    }
    server.kill_and_restart();
    let oracle = ZooKeeper::connect(&server.address).await.unwrap();
    assert_eq!(oracle.get_value("maxver").await.unwrap().as_deref(), Some("20"));
}

#[tokio::test]
#[ignore = "requires ZooKeeper"]
async fn regression_clients_create_nothing_and_nodes_get_the_acl_of_the_base_path() {
    let server = zookeeper::Server::start();
    let cluster = format!("{}/dfs", server.address);
    let lookup = LeaderLookup::new(&cluster);
    assert_eq!(lookup.leader().await.unwrap(), None);
    let admin = Client::connect(&server.address).await.unwrap();
    assert_eq!(admin.check_stat("/dfs").await.unwrap(), None);

    let acl = [Acl::new(Permission::ALL, AuthId::new("ip", "127.0.0.1"))];
    admin.create("/dfs", b"", &CreateMode::Persistent.with_acls(Acls::new(&acl))).await.unwrap();
    let open = CreateMode::Persistent.with_acls(Acls::anyone_all());
    admin.create("/dfs/minver", b"1", &open).await.unwrap();
    let leader = ZooKeeper::connect(&cluster).await.unwrap();
    leader.lead("a:1", "one", |_| ()).await.unwrap();
    leader.set_value("maxver", "2").await.unwrap();
    for node in ["/dfs", "/dfs/leader", "/dfs/minver", "/dfs/maxver"] {
        assert_eq!(admin.get_acl(node).await.unwrap().0, acl, "{node}");
    }
    assert_eq!(lookup.leader().await.unwrap().as_deref(), Some("a:1"));
}

#[tokio::test]
#[ignore = "requires ZooKeeper"]
async fn regression_only_name_servers_with_the_secret_change_a_protected_path() {
    let server = zookeeper::Server::start();
    let cluster = format!("{}/dfs", server.address);
    let connect = async || ZooKeeper::connect(&cluster).await.unwrap();
    let (leader, standby, other) = (connect().await, connect().await, connect().await);
    leader.lead("a:1", "one", |_| ()).await.unwrap();
    standby.authenticate(b"key").await.unwrap();
    leader.set_value("maxver", "1").await.expect("a standby does not lock out the leader");
    leader.authenticate(b"key").await.unwrap();
    leader.restrict().await.unwrap();
    // Either secret is enough.
    leader.authenticate(b"second key").await.unwrap();
    leader.restrict().await.unwrap();

    let anyone = Client::connect(&server.address).await.unwrap();
    let denied = Err(zookeeper_client::Error::NoAuth);
    assert_eq!(anyone.delete("/dfs/leader", None).await, denied);
    assert_eq!(anyone.set_data("/dfs/maxver", b"0", None).await.map(drop), denied);
    assert_eq!(leader_of(&cluster).await.unwrap(), "a:1");
    other.authenticate(b"other key").await.unwrap();
    assert!(other.set_value("maxver", "0").await.is_err());
    other.authenticate(b"second key").await.unwrap();
    other.set_value("maxver", "1").await.unwrap();
    drop(leader);
    timeout(Duration::from_secs(30), standby.lead("b:1", "two", |_| ())).await.unwrap().unwrap();
    standby.set_value("maxver", "2").await.unwrap();
}
