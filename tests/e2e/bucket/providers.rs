//! Differences between providers. The unit tests of `dfs-bucket` cover listings and certificates.

use super::gateway::Mode;
use super::site::{LIMIT, STEP, Site, URL, metric, until_copied};
use dfs_fixtures::s3::Provider;
use dfs_tests::{wait, world};

/// Creates the bucket `locked`, which keeps each version for a day.
const CREATE_LOCKED_BUCKET: &str = r#"
    put() {
        curl -fsS -X PUT --aws-sigv4 aws:amz:us-east-1:s3 \
            -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
            -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "$@"
    }
    put -H 'x-amz-bucket-object-lock-enabled: true' "$AWS_ENDPOINT_URL/locked"
    echo '<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>
        <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>
        </Rule></ObjectLockConfiguration>' >lock.xml
    put -H "content-md5: $(openssl md5 -binary lock.xml | openssl base64)" --data-binary @lock.xml \
        "$AWS_ENDPOINT_URL/locked?object-lock="
"#;

#[test]
fn bucket_with_object_lock_holds_a_backup_whose_generations_expire() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = w.server_builder().start();
        site.sh(&server, CREATE_LOCKED_BUCKET);
        site.sh(
            &server,
            "seq 99999 >file; dfs put file /first; dfs backup s3://locked/backup
             dfs put file /second
             dfs backup s3://locked/backup --keep-last 0 --keep-daily 0 --keep-weekly 0
             dfs backup --verify s3://locked/backup
             dfs restore s3://locked/backup got --path /second; cmp file got",
        );
    });
}

#[test]
fn regression_refusal_of_data_outlasts_small_uploads_and_ends_while_idle() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        until_copied(&server);
        site.gateway.set(Mode::DenyRequests("/objects/"));
        site.fails(&server, "head -c 1M /dev/urandom >file; dfs put file /file", "AccessDenied");
        site.sh(&server, "dfs mkdir /small");
        until_copied(&server);
        assert_eq!(metric(&server, "dfs_bucket_failing"), 1);
        site.fails(&server, "dfs health", "AccessDenied");
        site.gateway.set(Mode::Forward);
        wait::until_true(STEP, "a probe has succeeded and was deleted", || {
            metric(&server, "dfs_bucket_failing") == 0 && site.s3.keys("upload-probe").is_empty()
        });
        assert_eq!(site.sh(&server, "grep -c 'bucket refuses uploads' server.log"), "1\n");
    });
}

#[test]
fn permanent_refusal_is_an_error_with_the_reason_of_the_provider() {
    const REASON: &str = "QuotaExceeded: by the test";
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        until_copied(&server);
        site.gateway.set(Mode::Refuse(400, "QuotaExceeded"));
        site.fails(&server, "dfs backup s3://test/backup --key-file key", REASON);
        // The gateway closes the connections that were open, which is an outage at first.
        let is_reported = format!("! dfs health >health && grep '{REASON}' health");
        site.sh(&server, &format!("dfs mkdir /new; until {is_reported}; do sleep 0.2; done"));
        server.kill();
        // In an outage, the server would wait.
        site.refused(&format!("--data data --bucket {URL} --key-file key"), REASON);
    });
}

#[test]
fn only_https_needs_the_certificates_of_the_system_or_a_bundle() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = w.server_builder().start();
        site.sh(
            &server,
            "mkdir none; : >none.pem
             openssl req -x509 -newkey ed25519 -nodes -keyout tls.key -out tls.crt -subj /CN=s3",
        );
        let backup = "SSL_CERT_DIR=none SSL_CERT_FILE=none.pem dfs backup s3://test/backup";
        site.sh(&server, &format!("AWS_CA_BUNDLE= {backup}"));
        for (bundle, cause) in [
            ("", "no CA certificates"),
            ("missing", "cannot read AWS_CA_BUNDLE missing"),
            ("tls.key", "has no certificate"),
            ("tls.crt", "does not use TLS"),
        ] {
            let endpoint = format!("AWS_ENDPOINT_URL=https://{}", site.s3.address());
            site.fails(&server, &format!("{endpoint} AWS_CA_BUNDLE={bundle} {backup}"), cause);
        }
    });
}

#[test]
fn server_continues_with_a_copy_of_its_keys_at_another_provider() {
    world::run(LIMIT, |w| {
        let old = Site::start_with(w, Provider::Minio);
        let server = old.server("data").start();
        old.sh(&server, "seq 99999 >file; dfs put file /before");
        assert!(server.stop().success());
        let new = Site::start(w);
        old.s3.keys("fs/").iter().for_each(|key| new.s3.put(key, &old.s3.get(key).unwrap()));
        drop(old);
        let server = new.server("data").start();
        new.sh(&server, "dfs put file /after; dfs scrub");
        assert!(server.stop().success());
        let restore = format!("dfs restore {URL} got --path / --key-file key");
        new.sh(&server, &format!("{restore}; cmp file got/before; cmp file got/after"));
    });
}
