//! Maps principals to local users.

use crate::engine;
use std::collections::BTreeMap;

/// The local user of a principal by the `auth_to_local` rules of `krb5.conf`. Without rules,
/// `alice@REALM` is `alice` in the default realm. `None` if no rule matches or the result is `root`.
pub fn mapped_user(principal: &str) -> Option<String> {
    // The principal is passed on as one word of a line.
    let is_word = !principal.contains(char::is_whitespace);
    engine::auth_to_local(principal).filter(|user| is_word && is_ordinary_user(user))
}

/// The local user of a principal by fixed rules, without `krb5.conf`.
///
/// `alice@REALM` is `alice` if REALM is one of `realms`. Multi-component names (`host/...`,
/// `alice/admin`), `root` and invalid user names map to `None`. `told` holds explicit mappings from
/// full principals to users and takes precedence.
///
/// Realms are case-sensitive, as in Kerberos.
pub fn local_user<'a>(
    principal: &'a str,
    realms: &[impl AsRef<str>],
    told: &'a BTreeMap<String, String>,
) -> Option<&'a str> {
    if let Some(user) = told.get(principal) {
        return Some(user);
    }
    let (user, realm) = principal.split_once('@')?;
    // User names cannot contain escapes (`\@`, `\/`), so splitting at the first `@` is safe.
    (is_ordinary_user(user) && realms.iter().any(|known| known.as_ref() == realm)).then_some(user)
}

/// Whether a principal may act as the local user `name`. `root` needs an explicit invitation, and
/// programs would take a name of digits only for a user ID.
fn is_ordinary_user(name: &str) -> bool {
    name != "root"
        && !name.starts_with(['-', '.'])
        && !name.bytes().all(|byte| byte.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-$".contains(&byte))
}

#[test]
fn principal_maps_to_its_user_or_to_none() {
    let told = BTreeMap::from(
        [("root/admin@ONE", "root"), ("carol@ELSEWHERE", "carol"), ("dave@ONE", "david")]
            .map(|(principal, user)| (principal.to_owned(), user.to_owned())),
    );
    for (principal, user) in [
        ("alice@ONE", Some("alice")),
        ("alice@TWO", Some("alice")),
        ("alice.b-c_d9@ONE", Some("alice.b-c_d9")),
        ("files$@ONE", Some("files$")),
        ("alice@one", None),
        ("alice@ELSEWHERE", None),
        ("alice@", None),
        ("alice", None),
        ("@ONE", None),
        ("", None),
        ("root@ONE", None),
        ("host/files.one@ONE", None),
        ("alice/admin@ONE", None),
        ("WELLKNOWN/ANONYMOUS@WELLKNOWN:ANONYMOUS", None),
        // Escaped `@`, `/` and NUL must not yield another user's name.
        ("alice\\@ONE@ELSEWHERE", None),
        ("alice\\/admin@ONE", None),
        ("alice\\0@ONE", None),
        ("alice@ONE@ELSEWHERE", None),
        ("alice b@ONE", None),
        ("-alice@ONE", None),
        ("..@ONE", None),
        ("0@ONE", None),
        ("root/admin@ONE", Some("root")),
        ("carol@ELSEWHERE", Some("carol")),
        ("dave@ONE", Some("david")),
    ] {
        assert_eq!(local_user(principal, &["ONE", "TWO"], &told), user, "{principal}");
    }
}
