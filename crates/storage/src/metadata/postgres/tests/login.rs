//! TLS and passwords.

use crate::metadata::PostgresStore;
use dfs_fixtures::postgresql::{Server, sql};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

const ACCESS: &str = "local all all trust
hostssl all encrypted 127.0.0.1/32 trust
hostnossl all plain 127.0.0.1/32 trust
hostssl all certified 127.0.0.1/32 cert
host all guarded 127.0.0.1/32 scram-sha-256
";

fn openssl(directory: &Path, arguments: &str) {
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(directory).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Creates `NAME.key` and `NAME.crt`, signed by `ca` if there are options for that.
fn certificate(directory: &Path, name: &str, common_name: &str, signing: Option<&str>) {
    let request = format!(
        "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={common_name} \
         -keyout {name}.key"
    );
    match signing {
        None => openssl(directory, &format!("{request} -x509 -out {name}.crt")),
        Some(options) => {
            openssl(directory, &format!("{request} -out request"));
            let sign = format!("x509 -req -in request -CA ca.crt -CAkey ca.key -out {name}.crt");
            openssl(directory, format!("{sign} -CAcreateserial {options}").trim_end());
        }
    }
    let owner = fs::metadata(directory).unwrap().uid();
    chown(directory.join(format!("{name}.key")), Some(owner), None).unwrap();
}

fn secured() -> Server {
    dfs_fixtures::require_program("openssl");
    let server = Server::start_on_loopback();
    let (directory, url) = (server.directory(), server.database());
    fs::write(directory.join("names"), "subjectAltName=IP:127.0.0.1,DNS:other.test").unwrap();
    certificate(directory, "ca", "ca", None);
    certificate(directory, "own", "localhost", None);
    certificate(directory, "legacy", "localhost", Some(""));
    certificate(directory, "modern", "localhost", Some("-extfile names"));
    certificate(directory, "client", "certified", Some(""));
    // Version 13 has another default.
    sql(&url, "ALTER ROLE postgres SET password_encryption = 'scram-sha-256'");
    for role in ["encrypted", "plain", "certified", "guarded"] {
        sql(&url, &format!("CREATE ROLE {role} LOGIN PASSWORD 'sesame'"));
    }
    fs::write(directory.join("data/pg_hba.conf"), ACCESS).unwrap();
    server
}

fn serve_tls(server: &mut Server, name: &str, version: &str) {
    let settings = format!(
        "ssl = on\nssl_cert_file = '../{name}.crt'\nssl_key_file = '../{name}.key'\n\
         ssl_ca_file = '../ca.crt'\nssl_max_protocol_version = '{version}'\n"
    );
    fs::write(server.directory().join("data/postgresql.auto.conf"), settings).unwrap();
    server.kill();
    server.restart();
}

/// Each case is connection parameters, and a part of the error or "" for success.
fn check(server: &Server, cases: &[(&str, &str)]) {
    for (parameters, expected) in cases {
        let parameters = parameters.replace('@', &format!("{}/", server.directory().display()));
        let url = format!("hostaddr=127.0.0.1 port={} dbname=t0 {parameters}", server.port());
        // A rejected login must not be waited for.
        match PostgresStore::open_when_available(&url) {
            Ok(_) => assert_eq!(*expected, "", "{parameters} was accepted"),
            Err(error) => {
                assert!(!expected.is_empty() && error.message.contains(expected), "{url}: {error}");
                assert!(!error.message.contains("sesame"), "{error}");
            }
        }
    }
}

#[test]
#[ignore = "requires PostgreSQL"]
fn sslmode_decides_about_encryption_and_verification_as_in_libpq() {
    let mut server = secured();
    check(&server, &[("user=postgres sslmode=require", "does not support TLS")]);
    serve_tls(&mut server, "own", "TLSv1.3");
    let full = "user=encrypted sslmode=verify-full";
    let (plain_text, encrypted) =
        match sql(&server.database(), "SHOW server_version").starts_with("13") {
            true => ("SSL off", "SSL on"),
            false => ("no encryption", "SSL encryption"),
        };
    check(
        &server,
        &[
            ("user=encrypted sslmode=disable", plain_text),
            ("user=encrypted sslmode=allow", ""),
            ("user=encrypted", ""),
            ("user=plain sslmode=prefer", ""),
            ("user=encrypted sslmode=require", ""),
            ("user=plain sslmode=require", encrypted),
            ("user=encrypted sslmode=require sslrootcert=@ca.crt", "certificate"),
            ("user=encrypted sslmode=verify-ca sslrootcert=@own.crt", ""),
            ("user=encrypted sslmode=verify-ca sslrootcert=@absent", "cannot use sslrootcert"),
            (&format!("{full} sslrootcert=@own.crt host=localhost"), ""),
            (&format!("{full} sslrootcert=@own.crt"), "not valid for host name '127.0.0.1'"),
            ("user=encrypted sslmode=strong", "sslmode must be"),
            ("user=certified sslmode=require", "client certificate"),
            ("user=guarded password=sesame channel_binding=require", ""),
        ],
    );
    serve_tls(&mut server, "legacy", "TLSv1.2");
    // The key was given to the user of the server, and only its mode is checked.
    let client = "user=certified sslcert=@client.crt sslkey=@client.key";
    check(
        &server,
        &[
            (&format!("{full} sslrootcert=@ca.crt host=localhost"), ""),
            (&format!("{full} sslrootcert=@own.crt host=localhost"), "certificate"),
            (client, ""),
        ],
    );
    serve_tls(&mut server, "modern", "TLSv1.3");
    check(
        &server,
        &[
            (&format!("{full} sslrootcert=@ca.crt"), ""),
            (&format!("{full} sslrootcert=@ca.crt host=OTHER.test"), ""),
            (&format!("{full} sslrootcert=@ca.crt host=localhost"), "not valid for host name"),
            ("user=encrypted sslmode=verify-ca sslrootcert=@ca.crt host=localhost", ""),
            ("user=encrypted sslmode=verify-ca sslrootcert=@own.crt", "UnknownIssuer"),
            (client, ""),
        ],
    );
}

#[test]
#[ignore = "requires PostgreSQL"]
fn wrong_password_or_database_is_reported_without_the_password() {
    let mut server = secured();
    serve_tls(&mut server, "own", "TLSv1.3");
    for (name, mode) in [("private", 0o600), ("public", 0o644)] {
        let path = server.directory().join(name);
        fs::write(&path, "*:*:*:other:wrong\n127.0.0.1:*:t0:guarded:sesame\n").unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    check(
        &server,
        &[
            ("user=guarded password=sesame", ""),
            ("user=guarded passfile=@private", ""),
            ("user=guarded passfile=@public", "chmod 600"),
            ("user=guarded password=sesame2", "password authentication failed"),
            ("user=guarded password=sesame dbname=typo", "\"typo\" does not exist"),
        ],
    );
}
