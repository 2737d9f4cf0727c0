//! Decoders for input from users, the kernel and other programs: text formats and ACLs.

use crate::{Decoder, unsealed};
use dfs_core::access::{Acl, Entry, Tag};
use dfs_core::cache::pins::Pins;
use dfs_core::glob::IgnoreRules;
use dfs_core::history::when;
use dfs_core::holder::Holder;
use dfs_core::time::{self, Timestamp};
use dfs_core::{Ino, mountinfo, size};
use dfs_fuse::options::Options;
use dfs_server::paths::Filter;

fn text(input: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(input).map_err(|error| error.to_string())
}

fn samples(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The extended attributes with access control lists.
pub const ACL: Decoder = Decoder {
    name: "acl",
    samples: || {
        let entry = |(tag, perm)| Entry { tag, perm };
        let mode = [(Tag::UserObj, 7), (Tag::GroupObj, 5), (Tag::Other, 0)];
        let named = [
            (Tag::UserObj, 7),
            (Tag::User(1000), 6),
            (Tag::GroupObj, 5),
            (Tag::Group(0), 4),
            (Tag::Mask, 7),
            (Tag::Other, 1),
        ];
        let lists = [mode.map(entry).to_vec(), named.map(entry).to_vec()];
        lists.map(|list| Acl::new(list).expect("it is one").encode()).to_vec()
    },
    read: |input| match Acl::decode(input) {
        Ok(acl) => Ok(acl.encode()),
        Err(error) => Err(error.to_string()),
    },
    seal: unsealed,
};

/// Glob patterns sent by clients, and ignore rules. Each is matched against its own text.
pub const GLOB: Decoder = Decoder {
    name: "glob",
    samples: || {
        let nested = "{a,x".repeat(100) + "y" + &"}".repeat(100);
        let classes = "![[:alpha:]ä-ö]\\ /";
        samples(&["*.rs", "src/**/[!a-c]?.{rs,toml}", "{a,{b,c}*}/\\*", "**", classes, &nested])
    },
    read: |input| {
        let (pattern, mut rules) = (text(input)?, IgnoreRules::default());
        if rules.add(pattern).is_ok() {
            rules.ignores(input, true);
        }
        let filter = Filter::new(true, pattern).map_err(|error| error.to_string())?;
        let is_plain = !pattern.contains(['[', '{', '\\']);
        assert!(filter.matches(input) || !is_plain);
        filter.matches(&[input, b"\xff"].concat());
        Ok(input.to_vec())
    },
    seal: unsealed,
};

/// Times, durations and sizes as users type them. The server parses times in paths.
pub const QUANTITY: Decoder = Decoder {
    name: "quantity",
    samples: || {
        samples(&[
            "999999999y 999999999ms ago",
            "yesterday 17:00",
            "9999-12-31T23:59:59.999999999-23:59",
            "99999999999",
            "18446744073709551615s",
            "18446744073709551615",
            "1.5e3GiB",
        ])
    },
    read: |input| {
        let (text, now) = (text(input)?, Timestamp { seconds: 1_800_000_000, nanos: 1 });
        let parsed = [
            when::parse(text, now, |utc| utc).map(|time| time.to_string()),
            time::parse_duration(text, &["", "ms", "s", "m", "h"]).map(|it| format!("{it:?}")),
            size::parse_limit(text).map(size::format),
        ];
        parsed.iter().any(Option::is_some).then(|| input.to_vec()).ok_or("no quantity".into())
    },
    seal: unsealed,
};

/// The daemon's description of itself in its lock file.
pub const HOLDER: Decoder = Decoder {
    name: "holder",
    samples: || {
        let holder = Holder {
            pid: 7,
            source: "host:7440/a".to_owned(),
            read_only: true,
            has_account: true,
            options: Some("ro,soft".to_owned()),
            left: Some("/a/b".to_owned()),
            mountpoint: Some("/mnt/a\nb".into()),
        };
        vec![holder.to_bytes(), Holder::default().to_bytes()]
    },
    read: |input| Ok(Holder::from_bytes(input).to_bytes()),
    seal: unsealed,
};

/// The kernel's table of mounts.
pub const MOUNTS: Decoder = Decoder {
    name: "mounts",
    samples: || {
        samples(&["22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            40 22 0:40 / /mnt/a\\040b rw shared:7 - fuse.dfs host:7441:/home rw,user_id=0\n"])
    },
    read: |input| {
        assert!(mountinfo::parse(input).count() <= input.len());
        Ok(input.to_vec())
    },
    seal: unsealed,
};

/// The options of a mount.
pub const OPTIONS: Decoder = Decoder {
    name: "options",
    samples: || {
        samples(&[
            "cache=/var/c,cache_size=3GiB,soft=5m,reads=snapshot,rdwr_lease=open,rwlock=on",
            "ro,bg,_netdev,nofail,x-systemd.automount,user=bob,lease_wait=5,log_file=/l",
            "log=dfs_client::cache=trace",
        ])
    },
    read: |input| {
        let list = text(input)?;
        let added = |sloppy| {
            let mut options = Options::default();
            options.add(list, sloppy).map(|()| options).map_err(|failure| failure.message)
        };
        let options = added(false)?;
        assert_eq!(added(true), Ok(options));
        Ok(input.to_vec())
    },
    seal: unsealed,
};

/// The list of files pinned in the cache.
pub const PINS: Decoder = Decoder {
    name: "pins",
    samples: || {
        let mut pins = Pins::default();
        pins.add(&[(Ino(1), 5), (Ino(u64::MAX), 0)], 1000).expect("they fit");
        vec![pins.to_text().into_bytes()]
    },
    read: |input| Ok(Pins::from_text(text(input)?).to_text().into_bytes()),
    seal: unsealed,
};

/// A mount source or server address.
pub const SOURCE: Decoder = Decoder {
    name: "source",
    samples: || samples(&["host", "host:2000:/a/b/", "[::1]:1/x:y", "unix:/run/s:/a"]),
    read: |input| match dfs_fuse::source::parse(text(input)?) {
        Ok(source) => Ok(source.canonical.into_bytes()),
        Err(failure) => Err(failure.message),
    },
    seal: unsealed,
};

/// An invitation code.
pub const INVITATION: Decoder = Decoder {
    name: "invitation",
    samples: || {
        let secret = dfs_tls::Secret([7; 16]);
        let to = |server: &str| dfs_tls::Invitation {
            server: server.into(),
            pin: dfs_tls::Pin([9; 32]),
            secret,
        };
        ["nas:7440", "[::1]:1"].map(|server| to(server).to_string().into_bytes()).into()
    },
    read: |input| match text(input)?.parse::<dfs_tls::Invitation>() {
        Ok(invitation) => Ok(invitation.to_string().into_bytes()),
        Err(error) => Err(error.message),
    },
    seal: unsealed,
};
