//! A server that admits only invited clients.

use crate::world::{Outcome, World, run, serve_at, server, until};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A server with authentication enabled, on a local port.
pub struct SecuredServer {
    world: World,
    address: String,
}

/// A user with a separate identity directory.
pub struct User<'a> {
    at: &'a SecuredServer,
    identities: PathBuf,
}

impl SecuredServer {
    fn new() -> SecuredServer {
        SecuredServer::with(World::without_server().base_dir, "")
    }

    /// Starts a server with options that may name files in the directory.
    pub fn with(base_dir: PathBuf, options: &str) -> SecuredServer {
        administer(&base_dir, "secure");
        let address = dfs_fixtures::free_address().to_string();
        let server = serve_at(&base_dir, &address, options);
        SecuredServer { world: World { base_dir, server }, address }
    }

    /// Stops the server, and starts it at a new address. Returns the old address.
    fn relocate(&mut self) -> String {
        self.world.server.kill().unwrap();
        self.world.server.wait().unwrap();
        let address = dfs_fixtures::free_address().to_string();
        self.world.server = serve_at(&self.world.base_dir, &address, "");
        std::mem::replace(&mut self.address, address)
    }

    /// Creates an invitation code.
    fn invite(&self, invitee: &str) -> String {
        administer(&self.base_dir, &format!("invite {invitee}")).trim().to_owned()
    }

    pub fn user(&self, name: &str) -> User<'_> {
        User { at: self, identities: self.base_dir.join(format!("of-{name}")) }
    }

    /// Returns a user who has logged in with an invitation.
    pub fn invited(&self, name: &str, rights: &str) -> User<'_> {
        let user = self.user(name);
        user.ok(&format!("login {}", self.invite(&format!("{name} {rights}"))));
        user
    }
}

impl Deref for SecuredServer {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

/// Runs a `dfs-server` command, which must succeed.
pub fn administer(base_dir: &Path, line: &str) -> String {
    let mut command = server();
    let output =
        run(command.args(line.split_whitespace()).arg("--data").arg(base_dir.join("data")));
    assert_eq!(output.code, 0, "{line}: {output:?}");
    output.stdout
}

impl User<'_> {
    fn dfs(&self, line: &str) -> Command {
        let mut command = self.at.dfs(line);
        command.env("DFS_SERVER", &self.at.address).env("DFS_IDENTITIES", &self.identities);
        command
    }

    fn output_of(&self, line: &str) -> Outcome {
        run(&mut self.dfs(line))
    }

    pub fn ok(&self, line: &str) -> String {
        let output = self.output_of(line);
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "dfs {line}");
        output.stdout
    }

    pub fn fails(&self, line: &str) -> String {
        let output = self.output_of(line);
        assert_eq!(output.code, 1, "dfs {line}: {output:?}");
        output.stderr
    }
}

#[test]
fn login_grants_access_until_revoked() {
    let server = SecuredServer::new();
    let (line, laptop) = (server.invite("laptop --host --root"), server.user("laptop"));
    let output = laptop.fails("ls");
    assert!(output.contains("`dfs login INVITATION`"), "{output}");
    let output = laptop.ok(&format!("login {line}"));
    let mount = if nix::unistd::geteuid().is_root() { "mount" } else { "dfs-fuse" };
    let start = format!("logged in to {} as laptop; try `{mount} ", server.address);
    assert!(output.starts_with(&start) && output.lines().count() == 1, "{output}");

    let bytes: Vec<u8> = (0..3_000_000_u32).map(|at| (at / 7) as u8).collect();
    std::fs::write(server.base_dir.join("f"), &bytes).unwrap();
    laptop.ok("put f /");
    assert_eq!(laptop.ok("ls"), "f\n");
    laptop.ok("get f copy");
    assert_eq!(std::fs::read(server.base_dir.join("copy")).unwrap(), bytes);

    let output = server.user("thief").fails(&format!("login {line}"));
    assert!(output.contains("was used already") && output.contains("\nhint: "), "{output}");
    laptop.ok(&format!("login {}", server.invite("laptop-2 --host --root")));
    assert_eq!(laptop.ok("ls"), "f\n", "the new identity replaces the old one");
    administer(&server.base_dir, "revoke laptop-2");
    until("access is denied", || laptop.output_of("ls").stderr.contains("`dfs login INVITATION`"));
    assert!(laptop.fails("ls").contains("the access of 'laptop-2' was revoked"));
}

#[test]
fn login_follows_its_file_system_to_other_addresses() {
    let (mut server, other) = (SecuredServer::new(), SecuredServer::new());
    server.invited("laptop", "--root").ok("mkdir here");
    let old = server.relocate();
    let (laptop, new) = (server.user("laptop"), &server.address);
    let output = laptop.fails(&format!("ls --server {}", other.address));
    assert!(output.contains("`dfs login INVITATION`"), "{output}");
    laptop.ok(&format!("login {}", other.invite("laptop --root")));
    let by_name = new.replace("127.0.0.1", "localhost");
    for address in [format!("{old},{by_name}"), by_name.clone(), new.clone()] {
        assert_eq!(laptop.ok(&format!("ls --server {address}")), "here\n");
    }
    assert_eq!(laptop.ok(&format!("ls --server {}", other.address)), "");

    // A server without authentication works, but not at an address of a login.
    let (base_dir, free) = (World::without_server().base_dir, dfs_fixtures::free_address());
    let _open =
        World { server: serve_at(&base_dir, &free.to_string(), "--no-authentication"), base_dir };
    laptop.ok(&format!("ls --server {free}"));
    let (base_dir, left) = (World::without_server().base_dir, server.relocate());
    let _open = World { server: serve_at(&base_dir, &left, "--no-authentication"), base_dir };
    let output = server.user("laptop").fails(&format!("ls --server {left}"));
    assert!(output.contains("not the server that invited you"), "{output}");
}

#[test]
fn regression_other_file_system_in_a_list_is_skipped() {
    let (mut server, other) = (SecuredServer::new(), SecuredServer::new());
    let laptop = server.user("laptop");
    let list = format!("{},{}", other.address, server.address);
    laptop.ok(&format!("login --server {list} {}", server.invite("laptop --root")));
    laptop.ok("mkdir here");
    let desk = server.invited("desk", "--root");
    // No login is stored for these spellings.
    let by_name = list.replace("127.0.0.1", "localhost");
    for (user, list) in [(&laptop, &list), (&desk, &list), (&desk, &by_name)] {
        assert_eq!(user.ok(&format!("ls --server {list}")), "here\n");
    }
    server.relocate();
    let output = server.user("desk").fails(&format!("ls --server {list}"));
    let rejection = format!("{}: it is not the server that invited you", other.address);
    assert!(output.contains("connection refused") && output.contains(&rejection), "{output}");
}

#[test]
fn new_login_of_a_revoked_member_replaces_the_one_at_another_address() {
    let server = SecuredServer::new();
    let laptop = server.invited("laptop", "--root");
    administer(&server.base_dir, "revoke laptop");
    let by_name = server.address.replace("127.0.0.1", "localhost");
    laptop.ok(&format!("login --server {by_name} {}", server.invite("laptop --root")));
    laptop.ok("ls");
}

#[test]
fn owner_of_the_data_directory_needs_no_invitation() {
    let server = SecuredServer::new();
    let owner = |line: &str| {
        let mut command = server.dfs(line);
        command.env("DFS_SERVER", &server.address).env_remove("DFS_IDENTITIES");
        run(&mut command)
    };
    std::fs::write(server.base_dir.join("f"), vec![7; 300_000]).unwrap();
    for line in ["health", "put f /", "get f copy", "clients", "backup backup"] {
        let output = owner(line);
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }
    assert_eq!(administer(&server.base_dir, "clients"), "");
    // The kernel names the user only on the Unix socket, so a proxy passes no permissions on.
    let mut over_tcp = server.dfs("ls");
    over_tcp.env("DFS_SERVER", &server.address).env("DFS_IDENTITIES", server.base_dir.join("none"));
    assert!(run(&mut over_tcp).stderr.contains("`dfs login INVITATION`"));
}

#[test]
fn login_with_a_path_shows_that_directory_only() {
    let server = SecuredServer::new();
    let admin = server.invited("admin", "--host --root --admin");
    std::fs::write(server.base_dir.join("f"), "text").unwrap();
    admin.ok("mkdir -p shared/doc other");
    admin.ok("put f shared/doc");
    let guest = server.invited("guest", "--host --path /shared --read-only");
    assert_eq!(guest.ok("find **"), "doc\ndoc/f\n");
    assert_eq!(guest.ok("cat /doc/f"), "text");
    for change in ["put f /g", "rm doc/f", "mkdir d"] {
        let output = guest.fails(change);
        assert!(output.contains("read-only"), "{change}: {output}");
    }
    assert!(guest.fails("ls ../other").contains("no such file"));
    assert!(guest.fails("clients").contains("for operators only"));
    assert!(guest.ok("health").contains("authentication required"));
    admin.ok("clients");
}

#[test]
fn failed_login_reports_the_cause_in_one_line() {
    let (server, other) = (SecuredServer::new(), SecuredServer::new());
    let user = server.user("alice");
    let line = server.invite("alice --host");
    let free = dfs_fixtures::free_address().to_string();
    for (line, why) in [
        (line[..line.len() - 1].to_owned(), "some characters are missing or changed"),
        ("hello".to_owned(), "it must begin with dfs-invite:"),
        (line.replace(&server.address, &free), "connection refused"),
        (
            line.replace(&server.address, &other.address),
            "not the server that invited you (untrusted CA)",
        ),
    ] {
        let output = user.fails(&format!("login {line}"));
        assert!(output.contains(why) && output.contains("\nhint: "), "{output}");
        assert_eq!(output.lines().count(), 2, "{output}");
    }
    user.ok(&format!("login {line}"));
}

/// Gives the member `old` a certificate that is past a third of its lifetime, and returns it.
fn age_certificate(server: &SecuredServer, user: &User<'_>) -> Vec<u8> {
    let file = |name: &str| user.identities.join(&server.address).join(name);
    let security = server.base_dir.join("data/security");
    let authority = KeyPair::try_from(std::fs::read(security.join("authority.key")).unwrap());
    let certificate = std::fs::read(file("authority.crt")).unwrap().into();
    let issuer = Issuer::from_ca_cert_der(&certificate, authority.unwrap()).unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, "old");
    let until = SystemTime::now() + 30 * DAY;
    (params.not_before, params.not_after) = ((until - 90 * DAY).into(), until.into());
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::try_from(std::fs::read(file("client.key")).unwrap()).unwrap();
    let old = params.signed_by(&key, &issuer).unwrap().der().clone();

    let member = security.join("members/old");
    let text = std::fs::read(&member).unwrap();
    let mut json: serde_json::Value = serde_json::from_slice(&text).unwrap();
    let until = until.duration_since(UNIX_EPOCH).unwrap().as_secs();
    json["certificates"] = serde_json::json!([[dfs_tls::Pin::of(&old).to_string(), until]]);
    std::fs::write(&member, json.to_string()).unwrap();
    std::fs::write(file("client.crt"), &old).unwrap();
    old.to_vec()
}

#[test]
fn regression_certificate_renewed_by_a_copy_of_the_server_stays_valid() {
    let server = SecuredServer::new();
    let user = server.invited("old", "--host --root");
    let old = age_certificate(&server, &user);
    let base_dir = World::without_server().base_dir;
    administer(&base_dir, "secure");
    let script = format!(
        "cd {}/data; rm -r security; cp -a \"$OLDPWD/data/security\" .",
        base_dir.display()
    );
    assert_eq!(run(&mut server.shell(&script)).code, 0);
    let address = dfs_fixtures::free_address().to_string();
    let _copy = World { server: serve_at(&base_dir, &address, ""), base_dir };
    user.ok(&format!("ls --server {address}"));
    let renewed = std::fs::read(user.identities.join(&server.address).join("client.crt"));
    assert_ne!(renewed.unwrap(), old);
    user.ok("ls");

    // A new member of that name has another key.
    administer(&server.base_dir, "revoke old");
    assert!(user.fails("ls").contains("was revoked"));
    server.user("successor").ok(&format!("login {}", server.invite("old --host --root")));
    assert!(user.fails("ls").contains("was revoked or replaced"));
}

/// A certificate that is past a third of its lifetime is replaced with a new one.
#[test]
fn certificate_is_renewed_in_time() {
    let server = SecuredServer::new();
    let user = server.invited("old", "--host --root");
    let file = |name: &str| user.identities.join(&server.address).join(name);
    let old = age_certificate(&server, &user);
    user.ok("ls");
    let new = std::fs::read(file("client.crt")).unwrap();
    assert_ne!(new, old);
    user.ok("ls");
    assert_eq!(
        std::fs::read(file("client.crt")).unwrap(),
        new,
        "a recent certificate is not renewed"
    );
}

#[test]
#[ignore = "requires a free default port"]
fn only_login_is_used_if_the_default_server_fails() {
    let server = SecuredServer::new();
    let laptop = server.invited("laptop", "--host --root");
    laptop.ok("mkdir only-here");
    let default = (std::net::Ipv4Addr::LOCALHOST, 7440);
    // A server that this machine happens to run takes precedence.
    let is_free = std::net::TcpListener::bind(default).is_ok();
    dfs_fixtures::require(is_free, "a free default port");
    let output = run(laptop.dfs("ls").env_remove("DFS_SERVER"));
    assert_eq!((output.code, output.stdout.as_str()), (0, "only-here\n"));
    assert!(output.stderr.starts_with(&format!("dfs: using {}", server.address)), "{output:?}");
}

#[test]
fn regression_relative_identity_directory_is_reported_and_manual_selects_no_server() {
    let server = SecuredServer::new();
    let laptop = server.invited("laptop", "--host --root");
    let output = run(laptop.dfs("login invalid").env("DFS_IDENTITIES", "relative"));
    assert!(output.stderr.starts_with("dfs: ignoring DFS_IDENTITIES"), "{output:?}");
    let output = run(laptop.dfs("manual pages").env_remove("DFS_SERVER"));
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
}
