//! Tests of recalls that race with the reply to a request.

use super::rig::{Rig, flags, root, run};
use crate::client::ContentHooks;
use crate::content::held;
use crate::content::lease::LeaseRequest;
use dfs_core::Ino;
use dfs_core::inode_state::{Event, HeldLease};
use dfs_proto::v1;
use std::time::Duration;

/// The lease of a new file is recalled before the reply to its create arrives.
#[test]
fn regression_lease_recalled_before_its_grant_arrives_is_not_held() {
    run(async {
        let rig = Rig::new().await;
        let grant = {
            let mut store = rig.fake.lock();
            store.put(7, b"");
            store.grant(7)
        };
        let recall =
            v1::Recall { ino: 7, grant: grant.id, fence: grant.fence, ..v1::Recall::default() };
        ContentHooks::recall(&*rig.content, recall);
        rig.promise(7);
        let attr = rig.fake.lock().attr(7);
        let (creds, lease) = (root(), held(&grant));
        let opened = rig.content.opener.open_created(&creds, &attr, Some(lease), flags("w"));
        let fh = opened.await.unwrap().fh;
        assert_eq!(
            rig.content.services.files.find(Ino(7)).unwrap().lock().machine.writable(),
            None
        );
        rig.content.write(fh, 0, b"bytes", false).await.unwrap();
        rig.content.flush(fh).await.unwrap();
        assert_eq!(rig.fake.lock().bytes(7), b"bytes");
    });
}

/// A reader waits for its lease while a writer here still has one.
#[test]
fn regression_write_lease_is_recalled_while_a_reader_waits() {
    run(async {
        let (rig, fh) = Rig::with_new_file().await;
        rig.content.release(fh).unwrap();
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        let held = file.lock().machine.writable().unwrap();
        file.lock().readers.step(rig.client.clock.now(), Event::Wanted);
        let (grant, fence) = (held.grant.0, held.fence.0);
        let recall = v1::Recall { ino: 7, grant, fence, ..v1::Recall::default() };
        ContentHooks::recall(&*rig.content, recall);
        assert_eq!(file.lock().machine.writable(), None, "it is being released");
    });
}

/// While the append flag is being updated, the lease is released and requested again.
#[test]
fn regression_reply_to_append_flag_update_is_not_the_awaited_lease() {
    run(async {
        let rig = Rig::new().await;
        let _fh = rig.create(7).await;
        let file = rig.content.services.files.find(Ino(7)).unwrap();
        let HeldLease { grant, fence, .. } = file.lock().machine.writable().unwrap();
        let (creds, append) = (root(), true);
        let lease_request =
            LeaseRequest { creds, nonblock: false, append, opened: true, with_data: false };
        let mut question =
            std::pin::pin!(rig.content.services.leases.update_append_flag(&file, &lease_request));
        tokio::select! {
            biased;
            _ = &mut question => panic!("returned before the reply"),
            () = std::future::ready(()) => {}
        }
        let recall = Event::Recall { grant, fence, hold: Duration::ZERO };
        for event in [recall, Event::Returned, Event::Wanted] {
            file.lock().machine.step(rig.client.clock.now(), event);
        }
        question.await.unwrap();
        assert!(file.lock().machine.is_waiting(), "the content comes with the other reply");
    });
}
