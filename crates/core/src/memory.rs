//! The memory that a process may use, from which caches take their default sizes.

use std::path::Path;

/// Assumed if `/proc` is missing.
const UNKNOWN: u64 = 2 << 30;

/// The machine's memory in bytes, or the lowest limit of the process's cgroup and its ancestors.
/// `read` returns the text of a file.
pub fn available(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let machine = read("/proc/meminfo".as_ref()).and_then(|text| total(&text));
    let mut bytes = machine.unwrap_or(UNKNOWN);
    for line in read("/proc/self/cgroup".as_ref()).unwrap_or_default().lines() {
        let (root, files, group) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group)
            }
            _ => continue,
        };
        // In a container, only the root of the hierarchy may exist.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit = |file| read(&Path::new(root).join(group).join(file))?.trim().parse().ok();
            bytes = files.iter().filter_map(limit).fold(bytes, u64::min);
        }
    }
    bytes
}

fn total(meminfo: &str) -> Option<u64> {
    let value = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(cgroup: &str, limits: &[(&str, &str)]) -> u64 {
        let proc = [("/proc/meminfo", "MemTotal:   1000 kB\n"), ("/proc/self/cgroup", cgroup)];
        available(|path| {
            let found = proc.iter().chain(limits).find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn lowest_limit_of_the_machine_and_the_cgroups_applies() {
        assert_eq!(available(|_| None), UNKNOWN);
        let unlimited = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
        assert_eq!(with("0::/a/b\n", &[unlimited]), 1_024_000);
        assert_eq!(with("0::/a/b\n", &[unlimited, ("/sys/fs/cgroup/a/memory.high", "7\n")]), 7);
        assert_eq!(with("0::/\n", &[("/sys/fs/cgroup/memory.max", "9999999\n")]), 1_024_000);
        let container = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "8\n");
        assert_eq!(with("5:cpu:/x\n4:memory:/docker/1\n0::/\n", &[container]), 8);
    }
}
