//! An S3 server behind a gateway, and the commands that use it.

use super::gateway::Gateway;
use dfs_fixtures::s3;
use dfs_tests::server::{Server, ServerBuilder, free_address};
use dfs_tests::world::World;
use dfs_tests::{programs, shell, tree, wait};
use std::fs;
use std::path::Path;
use std::process::Output;
use std::time::Duration;

pub const LIMIT: Duration = Duration::from_secs(420);
pub const STEP: Duration = Duration::from_secs(120);
pub const URL: &str = "s3://test/fs";
/// Occurs in small and large files.
pub const MARKER: &str = "a known plaintext";
/// Changes reach the bucket after half a second.
const TIMERS: (&str, &str) = ("DFS_TEST_TIMERS", "collection=3s,session=5s");

pub struct Site<'w> {
    pub w: &'w World,
    pub s3: s3::Server,
    pub gateway: Gateway,
}

pub fn metric(server: &Server, name: &str) -> u64 {
    let metrics = server.metrics();
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name} in {metrics}")).parse().unwrap()
}

/// Waits until the bucket has all metadata.
pub fn until_copied(server: &Server) {
    wait::until_true(STEP, "the metadata is in the bucket", || {
        wait::pause(Duration::from_millis(100));
        metric(server, "dfs_bucket_metadata_age_seconds") == 0
    });
}

impl<'w> Site<'w> {
    pub fn start(w: &'w World) -> Site<'w> {
        Site::start_with(w, s3::Provider::selected())
    }

    pub fn start_with(w: &'w World, provider: s3::Provider) -> Site<'w> {
        w.disable_authentication();
        let s3 = s3::Server::start_with(provider);
        w.left().process(dfs_tests::process::Process::running(s3.pid() as i32).unwrap());
        fs::write(w.dir().join("key"), "0123456789abcdef".repeat(4) + "\n").unwrap();
        Site { w, gateway: Gateway::to(s3.address()), s3 }
    }

    /// A server with the smallest cache, whose data directory has this name.
    pub fn server(&self, name: &str) -> ServerBuilder<'w> {
        self.server_with_key(name, "key")
    }

    pub fn server_with_key(&self, name: &str, key: &str) -> ServerBuilder<'w> {
        let builder = self.w.server_builder().data(&self.w.dir().join(name)).env(TIMERS);
        let key = format!("--key-file={}", self.w.dir().join(key).display());
        let builder = builder.args(["--bucket", URL, &key, "--cache-size=16M"]);
        let variables = s3::environment(self.gateway.address);
        variables.iter().fold(builder, |builder, (name, value)| builder.env((name, value)))
    }

    /// Creates `tree` in `directory`, and the same in `want`. It is larger than the cache.
    pub fn fill(&self, directory: &Path) {
        let want = self.w.subdirectory("want");
        fs::write(want.join("large"), tree::random_bytes(&mut self.w.random(1), 21 << 20)).unwrap();
        let script = format!(
            "mkdir -p tree/empty; mv large tree; cd tree; yes {MARKER} | head -c 5000000 >text
             echo {MARKER} >secret-name; : >nothing; ln secret-name link; ln -s large symlink
             head -c 65536 large >inline; head -c 65537 large >object; chmod 600 object
             dd if=large of=sparse bs=100K count=1 seek=90 status=none
             cp -a ../tree '{}'; sync '{0}'/tree/*",
            directory.display()
        );
        shell::script(STEP, &want, &script);
    }

    /// Deletes the keys that contain `text`.
    pub fn delete(&self, text: &str) {
        self.s3.keys(text).iter().for_each(|key| self.s3.delete(key));
    }

    /// Describes the tree as a new mount sees it.
    pub fn tree_of(&self, server: &Server, name: &str) -> Vec<String> {
        let mut mount = self.w.mount(server, name);
        let described = tree::describe(mount.path());
        mount.unmount();
        described
    }

    fn run(&self, server: &str, script: &str) -> Output {
        let variables =
            s3::environment(self.gateway.address).map(|(name, it)| format!("{name}='{it}'"));
        let programs = programs::ours("dfs").with_file_name("");
        let settings = format!(
            "export PATH='{}':$PATH DFS_SERVER={server} DFS_NO_AUTHENTICATION=1",
            programs.display()
        );
        shell::try_script(
            STEP,
            self.w.dir(),
            &format!("{settings} {}\n{script}", variables.join(" ")),
        )
    }

    /// Runs a script in the test's directory, and returns its output.
    pub fn sh(&self, server: &Server, script: &str) -> String {
        let output = self.run(&server.source(), script);
        assert!(output.status.success(), "{script}: {}", shell::describe(&output));
        String::from_utf8_lossy(&output.stdout).into()
    }

    /// Requires that a script fails with `cause`, and prints no secret.
    pub fn fails(&self, server: &Server, script: &str, cause: &str) {
        require_failure(script, &self.run(&server.source(), script), cause);
    }

    /// Requires that `dfs-server` with these arguments fails with `cause`. Returns its output.
    pub fn refused(&self, arguments: &str, cause: &str) -> String {
        let words =
            arguments.split(" --").enumerate().map(|(index, word)| match word.split_once('=') {
                Some((name, value)) if index > 0 => format!("{name}='{value}'"),
                _ => word.to_owned(),
            });
        let line =
            format!("dfs-server {} --listen {}", Vec::from_iter(words).join(" --"), free_address());
        require_failure(&line, &self.run("", &line), cause)
    }
}

fn require_failure(script: &str, output: &Output, cause: &str) -> String {
    let text = shell::describe(output);
    assert!(!output.status.success() && text.contains(cause), "{script}: expected {cause}: {text}");
    assert!(!text.contains(s3::SECRET_KEY) && !text.contains("0123456789abcdef"), "{text}");
    text
}
