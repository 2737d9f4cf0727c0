//! `dfs login --krb5` and curl(1) against a server with authentication enabled.

use crate::LONG;
use crate::site::Site;
use std::fs;
use std::process::Output;

#[test]
fn ticket_authenticates_its_user() {
    let site = Site::start();
    for who in ["daemon", "stranger"] {
        site.kdc.user(who);
        site.kdc.kinit(who, LONG, &site.kdc.path(who));
    }
    let text_of = |output: &Output| {
        String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
    };
    let entered = site.dfs("daemon", "login --krb5");
    assert!(text_of(&entered).contains("as daemon@ONE.TEST; try"), "{entered:?}");
    assert!(site.dfs("daemon", "ls").status.success());
    // The root directory is owned by root.
    let refused = site.dfs("daemon", "mkdir d");
    assert!(text_of(&refused).contains("permission denied"), "{refused:?}");
    let refused = site.dfs("stranger", "login --krb5");
    assert!(text_of(&refused).contains("no user 'stranger'"), "{refused:?}");
    let refused = site.dfs("nobody", "login --krb5");
    assert!(text_of(&refused).contains("there is no Kerberos ticket: `kinit`"), "{refused:?}");
}

#[test]
fn curl_acts_as_the_user_of_its_ticket() {
    let site = Site::start();
    let home = site.kdc.path("home");
    for who in ["daemon", "stranger"] {
        site.kdc.user(who);
        site.kdc.kinit(who, LONG, &site.kdc.path(who));
    }
    fs::write(&home, "at home").expect("a file is written");
    let curl = |who: &str, args: &[&str], path: &str| {
        let mut curl = site.kdc.command("curl");
        curl.env("KRB5CCNAME", site.kdc.path(who));
        curl.args(["-sS", "--max-time", "60", "--noproxy", "*", "--negotiate", "-u", ":"]);
        curl.args(["-w", " %{http_code}"]).args(args);
        let output = curl.arg(format!("http://localhost:{}{path}", site.http)).output();
        String::from_utf8_lossy(&output.expect("curl starts").stdout).into_owned()
    };
    assert!(curl("daemon", &[], "/v1/auth").contains("\"name\":\"daemon@ONE.TEST\""));
    assert!(curl("daemon", &[], "/v1/list/").ends_with(" 200"));
    // The root directory is owned by root, and the member list is for administrators.
    let upload = ["-T", home.to_str().expect("temporary folders are UTF-8")];
    assert!(curl("daemon", &upload, "/v1/files/f").ends_with(" 403"));
    assert!(curl("daemon", &[], "/v1/auth/members").ends_with(" 403"));
    assert!(curl("stranger", &[], "/v1/list/").ends_with(" 401"));
    assert!(curl("nobody", &[], "/v1/list/").ends_with(" 401"));
    site.administer("invite daemon@ONE.TEST --certified --as daemon --admin");
    assert!(curl("daemon", &[], "/v1/auth/members").contains("daemon@ONE.TEST"));
}

#[test]
fn principal_is_the_user_that_auth_to_local_names() {
    let site = Site::start();
    let map_to = |user: &str| {
        let rules = format!(
            "[realms]\nONE.TEST = {{\nauth_to_local = RULE:[2:$1;$2](.*;work)s/.*/{user}/\n\
             auth_to_local = RULE:[1:$1](bin)s/.*/{user}/\n}}\n"
        );
        fs::write(site.kdc.path("rules.conf"), rules).expect("a file is written");
    };
    for (principal, cache) in [("ann/work", "ann"), ("bin", "bin"), ("daemon", "daemon")] {
        site.kdc.user(principal);
        site.kdc.kinit(principal, LONG, &site.kdc.path(cache));
    }
    let logs_in = |cache| site.dfs(cache, "login --krb5").status.success();
    for user in ["daemon", "nobody"] {
        map_to(user);
        assert!(logs_in("ann") && logs_in("bin"));
        let members = site.administer("clients");
        assert!(members.starts_with("ann/work@ONE.TEST "), "{members}");
        assert_eq!(members.matches(&format!("user {user} ")).count(), 2, "{members}");
    }
    assert!(!logs_in("daemon"), "the rules do not include DEFAULT");
    map_to("root");
    assert!(!logs_in("ann") && !logs_in("bin"));
}
