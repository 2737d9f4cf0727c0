//! An ordinary user runs the same programs for an hour, and no connection in use is replaced.

use super::{assert_quiet_logs, run, setting, unpack_linux};
use dfs_tests::relay::Relay;
use dfs_tests::world;
use std::path::Path;
use std::time::{Duration, Instant};

/// Enough for the medians of four quarters.
const ROUNDS_MIN: usize = 12;
/// Growth from the second quarter to the fourth that an allocator explains: a part, plus bytes.
const GROWTH_PART: u64 = 10;
const GROWTH_BYTES: u64 = 8 << 20;

/// Each script runs in the round's new directory, alternately on the two mounts.
const STEPS: [&str; 4] = [
    "tar -xf $SOURCE; git init -q; git add -f .
     git -c user.name=test -c user.email=test@example.org -c gc.auto=0 commit -qm one
     echo 'int main(void) { return 0; }' >main.c; make -s main; ./main
     for n in $(seq 20); do sqlite3 db \"create table if not exists t(n); insert into t values($n)\"; done",
    // Walks that end early leave their prefetches behind.
    "for dir in fs include kernel; do find $dir -type f -exec true {} + -quit; grep -rq . $dir; done
     git status --short & grep -r EXPORT_SYMBOL fs kernel | sort | cksum >sum; wait $!; cat sum
     sed -i s/inode/node/ fs/*.c; sqlite3 db 'select sum(n) from t'",
    "git diff --shortstat; git checkout -q .; rsync -a fs/ copy; chmod -R go= copy; mv copy moved
     head -c 50000000 /dev/zero >large; gzip -1 large",
    "diff -r fs moved; gzip -dc large.gz | cksum; git fsck --no-progress; rm -rf ./* .git; ls -A",
];

/// Runs one round as the user `nobody`, and returns the output.
fn round(source: &Path, dirs: [&Path; 2], number: usize) -> String {
    let user = "setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/nonexistent";
    run(dirs[0], &format!("install -d -o 65534 -g 65534 {number}"));
    let step = |(n, script): (usize, &&str)| {
        let command = format!("{user} SOURCE={source:?} sh -e <<'END'\n{script}\nEND");
        run(&dirs[n % 2].join(number.to_string()), &command)
    };
    let output = STEPS.iter().enumerate().map(step).collect();
    run(dirs[0], &format!("rmdir {number}"));
    output
}

/// Whether the memory keeps rising after the first quarter, in which the caches fill.
fn grows_steadily(samples: &[u64]) -> bool {
    let median = |quarter: usize| {
        let mut part = samples[quarter * samples.len() / 4..][..samples.len() / 4].to_vec();
        part.sort_unstable();
        part[part.len() / 2]
    };
    let [second, third, fourth] = [1, 2, 3].map(median);
    second < third && third < fourth && fourth > second + second / GROWTH_PART + GROWTH_BYTES
}

#[test]
fn only_continued_growth_counts_as_a_leak() {
    let samples = |mib: fn(u64) -> u64| Vec::from_iter((0..100).map(|n| mib(n) << 20));
    assert!(grows_steadily(&samples(|n| 100 + n)));
    assert!(!grows_steadily(&samples(|n| 10 * n.min(30) + n % 7)));
}

#[test]
#[ignore = "takes an hour: scripts/test large"]
fn hour_of_real_programs_causes_no_error_and_no_leak() {
    let duration = Duration::from_secs(60 * setting("DFS_SOAK_MINUTES", 60));
    world::run(duration + Duration::from_secs(3600), move |w| {
        let (local, source) = (w.subdirectory("local"), w.dir().join("source.tar"));
        unpack_linux(&w.subdirectory("linux"), "'*/fs' '*/include' '*/kernel'");
        run(w.dir(), "chmod 755 .; tar -C linux -cf source.tar fs include kernel");
        let expected = round(&source, [&local, &local], 0);

        let server = w.server();
        let relay = Relay::to(server.address());
        // Small caches are full early, so that they evict all the time and hide no leak.
        let [a, b] = ["a", "b"].map(|name| {
            let mount = w.mount_builder(&server, name).source(relay.address().to_string());
            mount.option("cache_size=256m").option("metadata_cache_size=8m").start()
        });
        let processes = [("server", server.process()), ("a", a.daemon()), ("b", b.daemon())];
        let ended = relay.ended_in_use();
        let (began, mut samples) = (Instant::now(), Vec::new());
        while began.elapsed() < duration || samples.len() < ROUNDS_MIN {
            assert_eq!(round(&source, [a.path(), b.path()], samples.len()), expected);
            // The server closes an idle connection for delegated changes, by design.
            assert_eq!(relay.ended_in_use(), ended);
            assert_quiet_logs(w);
            samples.push(processes.map(|(_, process)| process.resident_bytes()));
        }

        let memory = |n: usize| Vec::from_iter(samples.iter().map(|all| all[n]));
        for (n, (name, _)) in processes.iter().enumerate() {
            let mib = Vec::from_iter(memory(n).iter().map(|bytes| bytes >> 20));
            w.say(format!("MiB of {name} after each round: {mib:?}"));
        }
        let growing = processes.iter().enumerate().filter(|(n, _)| grows_steadily(&memory(*n)));
        assert_eq!(Vec::from_iter(growing.map(|(_, (name, _))| *name)), [""; 0]);
    });
}
