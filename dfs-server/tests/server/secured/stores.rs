//! File stores with authentication enabled: unauthorized callers can neither read nor write.

use super::rows;
use super::rows::{Scene, Session, done};
use super::site::{Certified, Site, plainly};
use super::wire::{Outcome, Wire, bytes, methods};
use crate::cluster::direct::Upload;
use crate::harness::{DEADLINE, run};
use bytes::Bytes;
use dfs_core::limits::CAPABILITY_TERM;
use dfs_proto::replication::{Candidate, Quorum, Replicator};
use dfs_proto::v1::*;
use dfs_tls::Seal;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tonic::Code;

const READ: &str = "dfs.v1.FileStore.Read";
const CREATE: &str = "dfs.v1.FileStore.Create";

/// A member's connections to the name server and to the store.
struct Member {
    names: Wire,
    store: Wire,
}

impl Member {
    async fn new(site: &Site, name: &str, rights: &[&str]) -> Member {
        let certified: Certified = site.certified(name, rights).await;
        let again = (certified.0.clone(), certified.1.clone_key());
        let names = Wire(site.connect(Some(certified)).await.unwrap());
        Member { names, store: Wire(site.connect_to_store(Some(again)).await.unwrap()) }
    }

    /// The member's capability for all objects; empty if it gets none.
    async fn for_all(&self) -> Bytes {
        done::<StoresRep>(&self.names, "dfs.v1.NameServer.Stores", Vec::new()).await.capability
    }

    async fn reads(&self, name: ObjectName, capability: &Bytes) -> Outcome {
        read(&self.store, name, capability).await
    }

    async fn creates(&self, name: ObjectName, capability: &Bytes) -> Outcome {
        let (name, capability) = (Some(name), capability.clone());
        let header = Some(ObjectHeader { name, len: 1, capability, ..ObjectHeader::default() });
        let (data, crc) = (Bytes::from_static(b"x"), crc32c::crc32c(b"x"));
        call(&self.store, CREATE, bytes(CreateObjectReq { header, data, crc })).await
    }
}

async fn call(wire: &Wire, name: &str, request: Vec<u8>) -> Outcome {
    let method = methods().into_iter().find(|method| method.full_name() == name).unwrap();
    wire.call(&method, request).await
}

async fn read(store: &Wire, name: ObjectName, capability: &Bytes) -> Outcome {
    let (name, capability) = (Some(name), capability.clone());
    let request = ReadObjectReq { name, len: 10, capability, ..ReadObjectReq::default() };
    call(store, READ, bytes(request)).await
}

fn is_refused(what: &str, output: &Outcome, why: &str) {
    let Outcome::Refused(fail) = output else { panic!("{what}: {output:?}") };
    // EPERM
    assert!(fail.errno == 1 && fail.text.contains(why), "{what}: {fail:?}");
}

/// A capability, signed as the name server would sign it.
fn signed(site: &Site, given: u64, text: &str) -> Bytes {
    let key = Seal::new(&site.read("authority.key"))
        .derive(&format!("dfs capabilities {}", given / 3600));
    Seal::new(&key).close(&format!("{given} {text}")).into()
}

/// Tries another user's object with an operator's capability and with the member's own. Only a
/// member with read permission can read it.
async fn gets_nothing(
    who: &str,
    member: &Member,
    (object, new): (ObjectName, ObjectName),
    for_all: &Bytes,
) {
    is_refused(who, &member.reads(object, for_all).await, "another holder");
    let reads_all = member.for_all().await;
    assert_eq!(reads_all.is_empty(), who != "reader", "{who}");
    let output = member.reads(object, &reads_all).await;
    assert_eq!(matches!(output, Outcome::Done(_)), who == "reader", "{who}: {output:?}");
    let session = Session::new(&member.names).await;
    let allow = methods().into_iter().find(|method| method.name() == "Allow").unwrap();
    let caller = session.caller(&allow);
    let request = AllowReq { caller, name: Some(new), create: true, ..AllowReq::default() };
    let output = member.names.call(&allow, bytes(request)).await;
    assert!(matches!(output, Outcome::Refused(_)), "{who} has no upload: {output:?}");
    is_refused(who, &member.creates(new, &reads_all).await, "");
    // The calls between servers.
    for method in methods().iter().filter(|m| m.parent_service().name() == "FileStore") {
        let output = member.store.call(method, Vec::new()).await;
        let is_for_clients = [READ, CREATE].contains(&method.full_name());
        let refused = match &output {
            Outcome::NoCall(status) => status.code() == Code::PermissionDenied,
            output => is_for_clients && matches!(output, Outcome::Refused(_)),
        };
        assert!(refused, "{who}: {}: {output:?}", method.full_name());
    }
}

#[test]
fn store_serves_only_with_a_capability_from_the_name_server() {
    run(async {
        let site = Site::with_store().await;
        let scene = Scene::new(&site).await;
        let object = scene.object;
        let new = ObjectName { n: object.n + 1, ..object };
        let begun = Instant::now();
        while !site.has(object) {
            assert!(begun.elapsed() < DEADLINE, "the store gets a replica");
            // Polling interval.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let operator = Member::new(&site, "laptop", &["--root", "--admin"]).await;
        let for_all = operator.for_all().await;
        assert!(matches!(operator.reads(object, &for_all).await, Outcome::Done(_)));
        is_refused(
            "without one",
            &operator.reads(object, &Bytes::new()).await,
            "has no capability",
        );
        is_refused("to write", &operator.creates(new, &for_all).await, "does not cover");

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let term = CAPABILITY_TERM.as_secs();
        let good = signed(&site, now, "read laptop ");
        assert!(matches!(operator.reads(object, &good).await, Outcome::Done(_)));
        let old = signed(&site, now - term - 5, "read laptop ");
        is_refused("an old one", &operator.reads(object, &old).await, "has expired");
        let other = signed(&site, now, &format!("read laptop {}.", object.ino + 1));
        is_refused("another file's", &operator.reads(object, &other).await, "does not cover");
        let mut forged = good.to_vec();
        *forged.last_mut().unwrap() ^= 1;
        is_refused(
            "a changed one",
            &operator.reads(object, &forged.into()).await,
            "has no capability",
        );

        for (who, rights, _) in rows::WHO {
            let member = Member::new(&site, who, rights).await;
            gets_nothing(who, &member, (object, new), &for_all).await;
        }
        for stranger in [site.connect_to_store(None).await.unwrap(), plainly(site.store()).await] {
            let output = read(&Wire(stranger), object, &for_all).await;
            let Outcome::NoCall(status) = &output else {
                panic!("an unauthenticated peer: {output:?}")
            };
            assert_eq!(status.code(), Code::PermissionDenied);
        }
        assert!(site.has(object) && !site.has(new), "nothing has changed");

        site.revoke("laptop");
        let begun = Instant::now();
        while let Outcome::Done(_) = operator.reads(object, &for_all).await {
            assert!(begun.elapsed() < DEADLINE.min(CAPABILITY_TERM / 2), "reads succeed");
            // Polling interval.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn revoked_store_loses_access_to_the_cluster() {
    run(async {
        let mut site = Site::with_store().await;
        site.add_store("other").await;
        let connect = async || {
            let names = site.connect(Some(site.certified_store("other"))).await.unwrap();
            let store = site.connect_to_store(Some(site.certified_store("other"))).await.unwrap();
            (Wire(names), Wire(store))
        };
        let (names, store) = connect().await;
        let lists = async |store: &Wire| {
            let listed = call(store, "dfs.v1.FileStore.ListFilesAndTombstones", Vec::new()).await;
            matches!(listed, Outcome::Done(_))
        };
        let until = async |wanted: bool| {
            let begun = Instant::now();
            while lists(&store).await != wanted {
                assert!(begun.elapsed() < DEADLINE, "the other stores learn of the change");
                // Polling interval.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        until(true).await;
        // A store's certificate grants no client or operator rights.
        for method in
            ["Session.Establish", "Paths.Stat", "Auth.Records", "Auth.MergeRecords", "Auth.Invite"]
        {
            let output = call(&names, &format!("dfs.v1.{method}"), Vec::new()).await;
            let refused = matches!(&output, Outcome::Refused(_))
                || matches!(&output, Outcome::NoCall(status) if status.code() == Code::PermissionDenied);
            assert!(refused, "{method}: {output:?}");
        }
        site.revoke("other");
        until(false).await;
        let output = call(&connect().await.0, "dfs.v1.NameServer.HeartBeat", Vec::new()).await;
        assert!(
            matches!(&output, Outcome::NoCall(status) if status.code() == Code::PermissionDenied)
        );
    });
}

#[test]
fn regression_write_fails_only_if_too_few_stores_accept_it() {
    run(async {
        let site = Site::with_store().await;
        let _scene = Scene::new(&site).await;
        let (user, place) = (rows::root(), rows::place("mine/file"));
        let owner = Member::new(&site, "owner", &["--root"]).await;
        let header = StoreHeader { user, place, ..Default::default() };
        let mut upload = Upload::start(owner.names.0, header).await.unwrap();
        let UploadRep { object: name, capability, .. } = upload.reserve(1).await.unwrap();
        let header = ObjectHeader { name, capability, ..ObjectHeader::default() };
        let candidate =
            |address: String, route| Candidate { domain: address.clone(), address, route };
        let refusing =
            candidate("refusing".into(), site.connect_to_store(None).await.unwrap().into());
        let accepting = candidate(site.store().to_string(), owner.store.0.into());
        let write = async |stores: Vec<Candidate>| {
            let (quorum, data) = (Quorum { wanted: 2, least: 1 }, Bytes::from_static(b"x"));
            let written = Replicator::default().write(&stores, quorum, header.clone(), data).await;
            written.map_err(|error| error.code)
        };
        assert_eq!(write(vec![refusing.clone()]).await, Err(dfs_core::Code::NotPermitted));
        assert_eq!(write(vec![refusing, accepting]).await, Ok(()));
        assert!(site.has(name.unwrap()));
    });
}

#[test]
fn direct_transfer_needs_permission_and_grants_single_objects() {
    run(async {
        let site = Site::with_store().await;
        let scene = Scene::new(&site).await;
        let (user, place) = (rows::root(), rows::place("mine/file"));
        let header = StoreHeader { user: user.clone(), place: place.clone(), ..Default::default() };
        for (who, rights, _) in rows::WHO {
            let names = site.member(who, rights).await.0;
            assert!(Upload::start(names, header.clone()).await.is_err(), "{who}");
        }
        let owner = Member::new(&site, "owner", &["--root"]).await;
        let request = bytes(DownloadReq { user, place, off: 0, objects_max: 1 });
        let listed: DownloadRep = done(&owner.names, "dfs.v1.Paths.Download", request).await;
        let to_read = &listed.parts[0].capability;
        let mut upload = Upload::start(owner.names.0.clone(), header).await.unwrap();
        let UploadRep { object, capability, .. } = upload.reserve(1).await.unwrap();
        let new = object.unwrap();
        let begun = Instant::now();
        while !site.has(scene.object) {
            assert!(begun.elapsed() < DEADLINE, "the store gets a replica");
            // Polling interval.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(matches!(owner.reads(scene.object, to_read).await, Outcome::Done(_)));
        assert!(matches!(owner.creates(new, &capability).await, Outcome::Done(_)));
        is_refused("another version", &owner.reads(new, to_read).await, "does not cover");
        let next = ObjectName { n: new.n + 1, ..new };
        is_refused("another object", &owner.creates(next, &capability).await, "does not cover");
    });
}
