//! The conditional calls that sync clients need.

use crate::harness::program::{Program, at, header, pieces, root};
use crate::harness::{Client, Running, run};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;

async fn delete(program: &mut Program, request: DeleteReq) -> Result<u64, Code> {
    let request = DeleteReq { user: root(), ..request };
    let reply = program.paths.delete(request).await.unwrap().into_inner().into_result();
    reply.map(|reply| reply.removed).map_err(|error| error.code)
}

#[test]
fn delete_of_a_changed_entry_is_refused() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let server = Running::start(directory.path()).await;
        let mut program = Program::new(&server).await;
        program.make_dir("d/e").await;
        let old = program.put("d/f", b"old").await.attr.unwrap();
        let new = program.put("d/f", b"new").await.attr.unwrap();
        let file = |if_version, if_file_id| DeleteReq {
            place: at("d/f"),
            if_version,
            if_file_id,
            ..DeleteReq::default()
        };
        let (version, ino) = (Some(new.content_ver), Some(new.ino));
        for (request, expected) in [
            (file(Some(old.content_ver), None), Err(Code::StaleVersion)),
            (file(Some(0), None), Err(Code::StaleVersion)),
            (file(version, Some(new.ino + 1)), Err(Code::StaleVersion)),
            (DeleteReq { recursive: true, ..file(version, None) }, Err(Code::Invalid)),
            (file(version, ino), Ok(1)),
            (file(version, ino), Err(Code::NotFound)),
        ] {
            assert_eq!(delete(&mut program, request.clone()).await, expected, "{request:?}");
        }
        let dir = program.stat("d").await.unwrap().ino;
        let of = |path, ino| DeleteReq {
            place: at(path),
            if_file_id: Some(ino),
            ..DeleteReq::default()
        };
        assert_eq!(delete(&mut program, of("d", dir)).await, Err(Code::NotEmpty));
        assert_eq!(delete(&mut program, of("d/e", dir)).await, Err(Code::StaleVersion));
        let inside = program.stat("d/e").await.unwrap().ino;
        assert_eq!(delete(&mut program, of("d/e", inside)).await, Ok(1));
    });
}

#[test]
fn user_attributes_are_replaced_as_a_whole() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let server = Running::start(directory.path()).await;
        let mut program = Program::new(&server).await;
        program.put("f", b"").await;
        let mut ask = async |replace, xattrs: &[(&str, &str)]| {
            let xattr = |(name, value): &(&str, &str)| Xattr {
                name: name.as_bytes().to_vec().into(),
                value: value.as_bytes().to_vec().into(),
            };
            let xattrs = xattrs.iter().map(xattr).collect();
            let request =
                UserXattrsReq { user: root(), place: at("f"), replace, xattrs, with_acls: false };
            let reply = program.paths.user_xattrs(request).await.unwrap().into_inner();
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let found = reply.into_result().map_err(|error| error.code)?.xattrs.into_iter();
            Ok(found.map(|x| text(&x.name) + "=" + &text(&x.value)).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(ask(false, &[]).await, Ok(String::new()));
        assert_eq!(
            ask(true, &[("user.a", "1"), ("user.b", "2")]).await,
            Ok("user.a=1 user.b=2".into())
        );
        assert_eq!(
            ask(true, &[("user.b", "3"), ("user.c", "")]).await,
            Ok("user.b=3 user.c=".into())
        );
        assert_eq!(ask(true, &[("security.x", "1")]).await, Err(Code::Invalid));
        assert_eq!(ask(false, &[]).await, Ok("user.b=3 user.c=".into()));
        assert_eq!(ask(true, &[]).await, Ok(String::new()));
    });
}

/// A file that was created but never written has version 0, like one that does not exist.
#[test]
fn store_by_inode_replaces_a_file_that_never_had_data() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let server = Running::start(directory.path()).await;
        let mut program = Program::new(&server).await;
        let mknod = MknodReq {
            dir: 1,
            name: "f".into(),
            mode: 0o666,
            kind: Kind::File.into(),
            ..MknodReq::default()
        };
        let mut client = Client::connect(&server, 1).await;
        assert_eq!(client.ask_code(mknod).await, None);
        let made = program.stat("f").await.unwrap();
        assert_eq!(made.content_ver, 0);
        let by_name = StoreHeader { if_version: Some(0), ..header("f") };
        let refused = program.store(pieces(by_name, b"new", 0)).await.unwrap_err();
        assert_eq!(refused.code, Code::StaleVersion);
        let place = Some(Place { at: Some(place::At::FileId(made.ino)) });
        let by_number = StoreHeader { if_version: Some(0), place, ..header("f") };
        program.store(pieces(by_number.clone(), b"new", 0)).await.unwrap();
        assert_eq!(program.get("f", None).await.unwrap(), b"new");
        let refused = program.store(pieces(by_number, b"newer", 0)).await.unwrap_err();
        assert_eq!(refused.code, Code::StaleVersion);
    });
}
