//! Generic options of mount(8) and fstab(5) that reach a helper but do not concern the file system
//! (mount(8), "FILESYSTEM-INDEPENDENT MOUNT OPTIONS").

/// Flags that are accepted and ignored. They include the access time options, because the client,
/// not the kernel, maintains access times.
const WORDS: &[&str] = &[
    "defaults",
    "auto",
    "noauto",
    "nofail",
    "_netdev",
    "_rnetdev",
    "user",
    "nouser",
    "users",
    "owner",
    "noowner",
    "group",
    "nogroup",
    "silent",
    "loud",
    "mand",
    "nomand",
    "iversion",
    "noiversion",
    "atime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "diratime",
    "nodiratime",
    "lazytime",
    "nolazytime",
];

/// Keys whose value is ignored too.
const KEYS: &[&str] = &["user", "uhelper", "helper", "comment"];

/// Keys the kernel shows of every FUSE mount; mount(8) repeats them at a remount.
const SHOWN: &[&str] = &["user_id", "group_id", "rootmode", "max_read", "blksize", "fd"];

/// Options that this file system cannot honor, with the reason.
const REFUSED: &[(&str, &str)] = &[
    ("context", LABELS),
    ("fscontext", LABELS),
    ("defcontext", LABELS),
    ("rootcontext", LABELS),
    ("nosymfollow", "cannot be honoured: symbolic links are followed"),
];
const LABELS: &str = "cannot be honoured: each file keeps the security label it was given";

/// The reason why an option is refused, if it is.
pub fn refuses(word: &str) -> Option<&'static str> {
    let key = word.split('=').next().unwrap_or_default();
    REFUSED.iter().find(|(refused, _)| *refused == key).map(|(_, why)| *why)
}

/// Whether an option (`key` or `key=value`) concerns only mount(8).
pub fn ignores(word: &str) -> bool {
    if word.starts_with("x-") || word.starts_with("X-") {
        return true;
    }
    match word.split_once('=') {
        Some((key, _)) => KEYS.contains(&key) || SHOWN.contains(&key),
        None => WORDS.contains(&word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generic_options_are_ignored_and_dfs_options_are_not() {
        for word in
            ["defaults", "_netdev", "x-systemd.automount", "X-mount.mkdir", "user=bob", "user_id=0"]
        {
            assert!(ignores(word), "{word}");
        }
        for word in ["cache=/x", "ro", "defaults=1", "xattr", "hard"] {
            assert!(!ignores(word), "{word}");
        }
    }
}
