//! Certificates signed by an external CA.

use crate::login::{SecuredServer, administer};
use crate::world::World;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use std::path::Path;

/// A CA that writes its certificates to a directory.
struct CertificateAuthority<'a>(&'a Path, Issuer<'static, KeyPair>);

impl<'a> CertificateAuthority<'a> {
    fn new(base_dir: &'a Path, name: &str) -> CertificateAuthority<'a> {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.self_signed(&key).unwrap();
        write(&base_dir.join(format!("{name}.crt")), "CERTIFICATE", certificate.der());
        CertificateAuthority(base_dir, Issuer::new(params, key))
    }

    /// Writes `NAME.crt` and `NAME.key`.
    fn certify(&self, name: &str, usage: ExtendedKeyUsagePurpose) {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = vec![rcgen::SanType::IpAddress([127, 0, 0, 1].into())];
        params.extended_key_usages = vec![usage];
        let certificate = params.signed_by(&key, &self.1).unwrap();
        write(&self.0.join(format!("{name}.crt")), "CERTIFICATE", certificate.der());
        write(&self.0.join(format!("{name}.key")), "PRIVATE KEY", key.serialized_der());
    }
}

fn write(path: &Path, what: &str, der: &[u8]) {
    let text = BASE64_STANDARD.encode(der);
    std::fs::write(path, format!("-----BEGIN {what}-----\n{text}\n-----END {what}-----\n"))
        .unwrap();
}

#[test]
fn certificate_of_an_external_ca_authenticates_its_subject() {
    let base_dir = World::without_server().base_dir;
    let authority = CertificateAuthority::new(&base_dir, "site");
    authority.certify("server", ExtendedKeyUsagePurpose::ServerAuth);
    for name in ["nobody", "root", "ops"] {
        authority.certify(name, ExtendedKeyUsagePurpose::ClientAuth);
    }
    CertificateAuthority::new(&base_dir, "other")
        .certify("daemon", ExtendedKeyUsagePurpose::ClientAuth);
    let options = "--tls-cert server.crt --tls-key server.key --client-ca site.crt";
    let server = SecuredServer::with(base_dir.clone(), options);
    let login =
        |name: &str, ca: &str| format!("login --cert {name}.crt --key {name}.key --ca {ca}.crt");

    let user = server.user("user");
    let output = user.ok(&login("nobody", "site"));
    assert!(output.contains("as nobody; try"), "{output}");
    assert_eq!(user.ok("ls"), "");
    assert!(user.fails("mkdir d").contains("permission denied"), "the client acts as that user");
    for (name, ca) in [("root", "site"), ("ops", "site"), ("daemon", "site"), ("nobody", "other")] {
        server.user("refused").fails(&login(name, ca));
    }
    assert!(server.user("refused").fails("ls").contains("`dfs login INVITATION`"));

    server.invited("guest", "--host").ok("ls");
    administer(&base_dir, "invite ops --certified --root --admin");
    let ops = server.user("ops");
    ops.ok(&login("ops", "site"));
    ops.ok("mkdir d");
    administer(&base_dir, "revoke ops");
    assert!(ops.fails(&login("ops", "site")).contains("does not accept this certificate"));
    assert_eq!(user.ok("ls"), "d\n");
}

/// Runs a shell script in a directory. `certify NAME SUBJECT KEY OPTIONS...` writes `NAME.crt`.
fn openssl(base_dir: &Path, script: &str) {
    dfs_fixtures::require_program("openssl");
    let certify = r#"certify() {
        name=$1 subject=$2 key=$3; shift 3
        openssl req -x509 -config /dev/null -subj "$subject" -key "$key" -out "$name.crt" "$@"
    }"#;
    let mut shell = std::process::Command::new("sh");
    let output =
        shell.arg("-ec").arg(format!("{certify}\n{script}")).current_dir(base_dir).output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
}

#[test]
#[ignore = "requires openssl"]
fn chains_bundles_and_traditional_keys_log_in_as_the_last_common_name() {
    let base_dir = World::without_server().base_dir;
    let script = r#"
        for key in root middle server p256; do openssl ecparam -name prime256v1 -genkey >$key.key; done
        openssl ecparam -name secp384r1 -genkey >p384.key
        openssl genrsa -traditional 2048 >rsa.key
        openssl pkey -in rsa.key -aes128 -passout pass:secret >encrypted.key
        ca="-addext basicConstraints=critical,CA:TRUE" issued="-CA middle.crt -CAkey middle.key"
        certify other /CN=other p384.key $ca
        certify root /CN=root root.key $ca
        certify middle /CN=middle middle.key $ca -CA root.crt -CAkey root.key
        certify server /CN=server server.key $issued -addext subjectAltName=IP:127.0.0.1
        for key in p256 p384 rsa; do
            certify $key /CN=daemon/CN=nobody $key.key $issued -addext extendedKeyUsage=clientAuth
        done
        for name in server p256 p384 rsa; do cat middle.crt >>$name.crt; done
        { printf '\357\273\277'; cat root.crt other.crt | sed 's/$/\r/'; } >windows.crt
        cat other.crt root.crt >bundle.crt"#;
    openssl(&base_dir, script);
    let options = "--tls-cert server.crt --tls-key server.key --client-ca root.crt";
    let server = SecuredServer::with(base_dir, options);
    for (key, ca) in [("p256", "bundle"), ("p384", "windows"), ("rsa", "root")] {
        let user = server.user(key);
        let output = user.ok(&format!("login --cert {key}.crt --key {key}.key --ca {ca}.crt"));
        assert!(output.contains("as nobody; try"), "{output}");
        assert_eq!(user.ok("ls"), "", "the stored identity is complete");
    }
    let output = server.user("x").fails("login --cert rsa.crt --key encrypted.key --ca root.crt");
    assert!(output.contains("encrypted.key: the key is encrypted"), "{output}");
}
