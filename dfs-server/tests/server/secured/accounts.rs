//! The names of users and groups that members may learn.

use super::rows::{done, place, root};
use super::site::Site;
use super::wire::{Wire, bytes};
use crate::harness::run;
use dfs_proto::v1::*;

/// The users that a member finds among `daemon`, `bin` and `sys`, and whether it is personal.
async fn found(wire: &Wire, file_ids: Vec<u64>) -> (String, bool) {
    let (uids, user_names) = (vec![1, 2, 4_000_000_000], vec!["sys".into(), "no\0such".into()]);
    let request = AccountsReq { user: root(), uids, user_names, file_ids, ..Default::default() };
    let reply: AccountsRep = done(wire, "dfs.v1.Auth.Accounts", bytes(request)).await;
    let users = reply.users.iter().map(|user| format!("{}={}", user.id, user.name));
    (Vec::from_iter(users).join(" "), reply.personal)
}

#[test]
fn confined_member_learns_only_its_own_name_and_the_owners_of_its_files() {
    run(async {
        let site = Site::start().await;
        let (host, mut inos) = (site.member("host", &["--root"]).await, Vec::new());
        for (path, uid) in [("in", 2), ("out", 3)] {
            let make = MakeDirReq { user: root(), place: place(path), ..Default::default() };
            let made: NodeRep = done(&host, "dfs.v1.Paths.MakeDir", bytes(make)).await;
            let set = Some(SetAttr { uid: Some(uid), ..SetAttr::default() });
            let change = ChangeReq { user: root(), place: place(path), set };
            done::<NodeRep>(&host, "dfs.v1.Paths.Change", bytes(change)).await;
            inos.push(made.node.unwrap().attr.unwrap().ino);
        }
        assert_eq!(found(&host, Vec::new()).await, ("1=daemon 2=bin 3=sys".into(), false));
        let guest = site.member("guest", &["--as", "daemon", "--path", "/in"]).await;
        assert_eq!(found(&guest, Vec::new()).await, ("1=daemon".into(), true));
        assert_eq!(found(&guest, inos).await, ("1=daemon 2=bin".into(), true));
    });
}
