//! Programs that copy trees with all their metadata.

use super::{LIMIT, STEP};
use dfs_tests::mount::Mount;
use dfs_tests::{programs, shell, sys, tree, world};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[test]
fn tar_and_diff() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let sources = w.subdirectory("sources");
        let script = format!(
            "cp -r '{}/crates/core' '{}/proto' . && ln -s core link && ln proto/build.rs hard \
             && mkdir -p 'odd names/ü' && echo x > 'odd names/ü/a b' && chmod 600 hard",
            programs::workspace().display(),
            programs::workspace().display()
        );
        shell::script(STEP, &sources, &script);
        shell::script(
            STEP,
            &sources,
            &format!("tar cf - . | tar xpf - -C '{}'", a.path().display()),
        );
        tree::compare(&sources, b.path());
        let links = sys::look(&b.at("hard")).unwrap().numbers;
        assert_eq!(links[1..3], [0o100600, 2], "mode and links of a hard link");
        let list = "find . -printf '%p %y %m %s %l %T@\\n' | grep -v ' d ' | sort";
        let lists = [a.path(), b.path()].map(|path| shell::script(STEP, path, list));
        assert!(lists[0] == lists[1], "listings differ");
        shell::script(STEP, b.path(), "tar cf - . > ../archive && tar df ../archive");
        shell::script(STEP, a.path(), "rm -r ./*");
        assert!(sys::names(b.path()).unwrap().is_empty());
        w.say(format!(
            "{} entries through tar, diff -r, tar d and rm -r",
            lists[0].lines().count()
        ));
    });
}

/// Creates odd names, links, devices, owners, modes and holes.
const EVERYTHING: &str = r#"
    mkdir -p plain 'odd names/ü' deep/1/2/3/4/5/6/7/8
    seq 1 20000 > plain/lines
    head -c 300000 /dev/urandom > plain/random
    : > plain/empty
    ln plain/lines hard
    ln plain/lines deep/1/2/hard
    ln -s plain/lines link
    ln -s nowhere dangling
    ln -P dangling 'hard link of a link'
    for name in -rf 'a b' "$(printf 'new\nline')" "$(printf 'not \377\376 utf-8')" \
        "$(printf '%0255d' 0)" 'ü/*?[x]\"'; do
        printf x > "odd names/$name"
    done
    mkfifo fifo
    mknod char c 1 3
    mknod block b 7 200
    truncate -s 10M sparse
    printf middle | dd of=sparse bs=1 seek=7000001 conv=notrunc status=none
    truncate -s 3M 'only a hole'
    cp /bin/true capable
    chown 1234:2345 plain/random
    chown -h 1234:2345 link
    chmod 4751 plain/empty
    chmod 1777 deep
    chmod 2755 deep/1"#;

/// Sets old timestamps, because some programs skip times that are within the same second.
const TIMES: &str = r#"
    find . -depth -exec touch -h -d '2001-02-03 04:05:06.987654321 UTC' {} +
    touch -h -d '2002-02-03 04:05:06.5 UTC' dangling link
    touch -d '1960-02-03 04:05:06.123456789 UTC' plain/empty"#;

/// Encodes an ACL for the owner, user 1234, group 2345, mask and others in the kernel's format.
fn acl(named: u16) -> Vec<u8> {
    let entries: [(u16, u16, u32); 6] = [
        (0x01, 6, u32::MAX),
        (0x02, named, 1234),
        (0x04, 4, u32::MAX),
        (0x08, 5, 2345),
        (0x10, 6, u32::MAX),
        (0x20, 0, u32::MAX),
    ];
    let entries = entries.into_iter().flat_map(|(tag, permissions, id)| {
        let [tag, permissions] = [tag, permissions].map(u16::to_le_bytes);
        [tag[0], tag[1], permissions[0], permissions[1]].into_iter().chain(id.to_le_bytes())
    });
    2_u32.to_le_bytes().into_iter().chain(entries).collect()
}

/// Creates a tree with every kind of entry and attribute.
fn everything(work_dir: &Path) {
    shell::script(STEP, work_dir, EVERYTHING);
    // CAP_NET_RAW, permitted and effective.
    let capability = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    for (name, attribute, value) in [
        ("plain/random", "system.posix_acl_access", acl(6)),
        ("deep/1", "system.posix_acl_default", acl(0)),
        ("plain/lines", "user.note", b"a note".to_vec()),
        ("deep", "user.binary", vec![0, 255, 0]),
        ("plain/random", "trusted.note", b"secret".to_vec()),
        ("capable", "security.capability", capability),
    ] {
        sys::set_xattr(&work_dir.join(name), attribute, &value).unwrap();
    }
    shell::script(STEP, work_dir, TIMES);
}

#[test]
fn rsync_copies_everything() {
    world::run(LIMIT, |w| {
        dfs_fixtures::require_program("rsync");
        let (_server, a, b) = w.two_mounts();
        let sources = w.subdirectory("sources");
        everything(&sources);
        let rsync = |options: &str, mount: &Mount| {
            let to = mount.at("tree");
            let command =
                format!("rsync -aHAX --delete --itemize-changes {options} ./ '{}/'", to.display());
            shell::script(STEP, &sources, &command)
        };
        rsync("--checksum --sparse", &a);
        tree::same(&sources, &b.at("tree"));
        assert_eq!(rsync("--checksum -n", &b), "", "rsync found differences");
        assert_eq!(rsync("-n", &b), "", "rsync's quick check found differences");
        // A dry run reports each change, and nothing after the next real run.
        let change =
            "echo more >> plain/lines; rm fifo; chmod 640 'only a hole'; mv char character";
        shell::script(STEP, &sources, change);
        sys::remove_xattr(&sources.join("deep"), "user.binary").unwrap();
        let seen = rsync("-n", &b);
        for change in ["*deleting   fifo", ".f...p..... only a hole", "plain/lines", "character"] {
            assert!(seen.contains(change), "no {change:?} in\n{seen}");
        }
        assert!(seen.lines().any(|l| l.ends_with("x deep/")), "no attribute in\n{seen}");
        rsync("--inplace --no-whole-file", &b);
        tree::same(&sources, &a.at("tree"));
        assert_eq!(rsync("--checksum -n", &a), "", "rsync found differences");
        w.say(format!("{} facts through rsync, both mounts", tree::describe(&sources).len()));
    });
}

#[test]
fn tar_keeps_acls_attributes_and_holes() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let (sources, back) = (w.subdirectory("sources"), w.subdirectory("back"));
        everything(&sources);
        let options = "--xattrs --xattrs-include='*' --acls";
        let create = format!("tar {options} --sparse -cf ../archive .");
        let extract = |archive: &str| format!("tar {options} -xpf '{archive}'");
        shell::script(STEP, &sources, &create);
        shell::script(STEP, a.path(), &extract("../archive"));
        tree::same(&sources, b.path());
        shell::script(STEP, b.path(), &format!("tar {options} -df ../archive"));
        let stored = b.at("sparse").metadata().unwrap().blocks();
        assert!(stored < 1024, "{stored} blocks of a sparse file");
        shell::script(STEP, b.path(), &create.replace("archive", "archive2"));
        shell::script(STEP, &back, &extract("../archive2"));
        tree::same(&sources, &back);
        w.say("ACLs, attributes, capabilities and holes survived a tar round trip");
    });
}

#[test]
fn cp_and_zip_round_trip() {
    world::run(LIMIT, |w| {
        for name in ["zip", "unzip"] {
            dfs_fixtures::require_program(name);
        }
        let (_server, a, b) = w.two_mounts();
        let (sources, back) = (w.subdirectory("sources"), w.subdirectory("back"));
        everything(&sources);
        for how in ["always", "auto"] {
            // Copy to the mount, within it from the other client, and back.
            let (here, there) = (a.at(how), b.at(format!("{how} again")));
            let copy = |from: &Path, to: &Path| {
                let (from, to) = (from.display(), to.display());
                shell::script(STEP, w.dir(), &format!("cp -a --sparse={how} '{from}' '{to}'"));
            };
            copy(&sources, &here);
            tree::same(&sources, &b.at(how));
            copy(&b.at(how), &there);
            tree::same(&sources, &a.at(format!("{how} again")));
            copy(&a.at(format!("{how} again")), &back.join(how));
            tree::same(&sources, &back.join(how));
            for tree in [b.at(how), a.at(format!("{how} again"))] {
                let stored = tree.join("sparse").metadata().unwrap().blocks();
                assert!(stored < 1024, "{stored} blocks of a sparse file, --sparse={how}");
            }
        }
        // zip preserves only names, data, modes, links and whole seconds.
        let pack = "zip -qry ../packed.zip plain deep link 'odd names/a b' sparse";
        shell::script(STEP, &b.at("auto"), pack);
        shell::script(STEP, &a.at("auto"), "unzip -tq ../packed.zip");
        shell::script(STEP, a.path(), "mkdir unpacked && cd unpacked && unzip -q ../packed.zip");
        for name in ["plain", "deep", "odd names/a b", "sparse"] {
            tree::compare(&sources.join(name), &b.at("unpacked").join(name));
        }
        let [packed, unpacked] = [&sources, &b.at("unpacked")].map(|root| {
            let seen = sys::look(&root.join("plain/random")).unwrap();
            (seen.numbers[1], seen.times[0])
        });
        assert_eq!(packed, unpacked, "mode and seconds");
        w.say("cp -a with holes, zip and unzip, round trip");
    });
}
