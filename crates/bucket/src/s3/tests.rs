//! The client against a scripted HTTP server on the loopback.

use super::*;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;

const SECRET: &str = "hush";
const EMPTY_LISTING: &str = "<ListBucketResult></ListBucketResult>";

/// A server, and the heads of the requests that it has received.
struct Storage {
    endpoint: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Storage {
    /// `answer` maps the head of a request to a status and a body.
    fn start(answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> Storage {
        Storage::start_with(None, answer)
    }

    fn start_with(
        tls: Option<Arc<ServerConfig>>,
        answer: impl Fn(&str) -> (u16, String) + Send + 'static,
    ) -> Storage {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let endpoint = format!("{scheme}://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        std::thread::spawn(move || {
            let answer = |head: &str| {
                log.lock().push(head.to_owned());
                answer(head)
            };
            for socket in listener.incoming().flatten() {
                // A client that rejects the certificate closes the connection.
                let _ = match tls.clone().map(|it| ServerConnection::new(it).unwrap()) {
                    Some(connection) => serve(StreamOwned::new(connection, socket), answer),
                    None => serve(socket, answer),
                };
            }
        });
        Storage { endpoint, requests }
    }

    fn replying(status: u16, body: &str) -> Storage {
        let body = body.to_owned();
        Storage::start(move |_| (status, body.clone()))
    }

    fn client(&self) -> S3 {
        self.client_trusting(Vec::new()).unwrap()
    }

    /// A proxy that excludes the endpoint overrides the proxies of the environment.
    fn options(&self) -> ClientOptions {
        client_options().with_proxy_url(&self.endpoint).with_proxy_excludes("127.0.0.1")
    }

    fn client_trusting(&self, roots: tls::Certificates) -> Result<S3> {
        let builder = AmazonS3Builder::new().with_endpoint(&self.endpoint).with_bucket_name("b");
        let builder = builder.with_client_options(self.options());
        S3::new(builder.with_access_key_id("id").with_secret_access_key(SECRET), Some(roots))
    }
}

fn serve(stream: impl Read + Write, answer: impl Fn(&str) -> (u16, String)) -> io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let len = header(&head, "content-length").map_or(0, |it| it.parse().unwrap());
    reader.read_exact(&mut vec![0; len])?;
    let (status, body) = answer(&head);
    let headers = format!("connection: close\r\netag: \"0\"\r\ncontent-length: {}", body.len());
    write!(reader.get_mut(), "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}")?;
    reader.get_mut().flush()
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn parameter<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.split(['?', '&', ' ']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

fn error(code: &str) -> String {
    format!(
        "<Error><Code>{code}</Code><Message>it&#39;s {SECRET}</Message><Token>t</Token></Error>"
    )
}

/// A listing with a key for each letter.
fn listing(keys: &str, rest: &str) -> (u16, String) {
    let time = "<LastModified>2020-01-01T00:00:00Z</LastModified>";
    let entry = |key| format!("<Contents><Key>{key}</Key><Size>1</Size>{time}</Contents>");
    let entries = String::from_iter(keys.chars().map(entry));
    (200, format!("<?xml version=\"1.0\"?>\n<ListBucketResult>{entries}{rest}</ListBucketResult>"))
}

async fn list_all(storage: &Storage) -> Result<String> {
    let (client, mut keys, mut position) = (storage.client(), String::new(), None);
    for _ in 0..10 {
        let page = client.list(String::new(), position).await?;
        keys.extend(page.keys.into_iter().map(|(key, _)| key));
        position = page.next;
        if position.is_none() {
            return Ok(keys);
        }
    }
    panic!("the listing does not end: {keys}");
}

#[tokio::test]
async fn uploads_and_deletions_have_a_signed_md5_and_no_newer_checksum() {
    let storage =
        Storage::replying(200, "<DeleteResult><Deleted><Key>k</Key></Deleted></DeleteResult>");
    let client = storage.client();
    client.put("k".into(), "abc".into()).await.unwrap();
    client.put("k".into(), Bytes::new()).await.unwrap();
    client.delete(vec!["k".into()]).await.unwrap();
    let requests = storage.requests.lock();
    assert_eq!(header(&requests[0], "content-md5"), Some("kAFQmDzST7DWlj99KOF/cg=="));
    assert_eq!(header(&requests[1], "content-md5"), Some("1B2M2Y8AsgTpgAmY7PhCfg=="));
    assert!(header(&requests[0], "x-amz-content-sha256").unwrap().starts_with("ba7816bf8f01"));
    for head in requests.iter() {
        assert!(header(head, "authorization").unwrap().contains("content-md5;"), "{head}");
        assert!(!head.contains("x-amz-checksum"), "{head}");
    }
}

#[tokio::test]
async fn a_refusal_is_permanent_and_has_the_reason_without_secrets() {
    use Code::{AccessDenied, Invalid, NotFound, Unavailable};
    for (status, name, code) in [
        (404, "NoSuchKey", NotFound),
        (403, "RequestTimeTooSkewed", AccessDenied),
        (400, "ExpiredToken", AccessDenied),
        (301, "PermanentRedirect", Invalid),
        (400, "InvalidRequest", Invalid),
        (400, "XMinioAdminBucketQuotaExceeded", Invalid),
        (404, "NoSuchBucket", Invalid),
        (501, "NotImplemented", Invalid),
        (507, "XMinioStorageFull", Invalid),
        (400, "RequestTimeout", Unavailable),
        (400, "BadDigest", Unavailable),
        (409, "Conflict", Unavailable),
        (429, "Busy", Code::Retry(Default::default())),
        (500, "Unknown", Unavailable),
        (503, "SlowDown", Code::Retry(Default::default())),
        (503, "SlowDownRead", Unavailable),
    ] {
        let client = Storage::replying(status, &error(name)).client();
        let expected = Some(FsError::new(code, format!("{name}: it's ***")));
        assert_eq!(client.put("k".into(), "v".into()).await.err(), expected);
        assert_eq!(client.get("k".into(), None).await.err(), expected);
        assert_eq!(client.list("k".into(), None).await.err(), expected);
        assert_eq!(client.delete(vec!["k".into()]).await.err(), expected);
    }
}

#[tokio::test]
async fn errors_of_proxies_and_of_regions_are_explained() {
    let region = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu</Region></Error>";
    for (status, body, code, end) in [
        (404, "<html>t</html>", Code::Unavailable, "404 Not Found"),
        (413, "too large\nt", Code::Invalid, ": too large"),
        (400, region, Code::Invalid, "AWS_REGION=eu)"),
    ] {
        let error =
            Storage::replying(status, body).client().get("k".into(), None).await.unwrap_err();
        assert!(error.code == code && error.message.ends_with(end), "{error:?}");
    }
}

#[tokio::test]
async fn a_bulk_deletion_reports_the_error_of_a_single_key() {
    for (name, code) in [
        ("AccessDenied", Some(Code::AccessDenied)),
        ("InvalidRequest", Some(Code::Invalid)),
        ("InternalError", Some(Code::Unavailable)),
        ("NoSuchKey", None),
    ] {
        let body = format!("<DeleteResult>{}{}</DeleteResult>", error("NoSuchKey"), error(name));
        let deleted = Storage::replying(200, &body).client().delete(vec!["k".into()]).await;
        assert_eq!(deleted.err().map(|error| error.code), code, "{name}");
    }
}

const TRUNCATED: &str = "<IsTruncated>true</IsTruncated>";

#[tokio::test]
async fn a_truncated_listing_continues_with_a_token_or_a_marker() {
    for name in ["continuation-token", "marker", "start-after"] {
        let storage = Storage::start(move |head| {
            let rest = |last| match name {
                "continuation-token" => {
                    format!("{TRUNCATED}<NextContinuationToken>{last}</NextContinuationToken>")
                }
                _ => TRUNCATED.into(),
            };
            match parameter(head, name) {
                None => listing("ab", &rest("b")),
                Some("b") => listing("cd", &rest("d")),
                Some(_) => listing("e", "<IsTruncated>false</IsTruncated><NextContinuationToken/>"),
            }
        });
        assert_eq!(list_all(&storage).await.unwrap(), "abcde", "{name}");
    }
}

#[tokio::test]
async fn regression_empty_truncated_page_is_not_the_end() {
    for tag in ["NextContinuationToken", "NextMarker"] {
        let storage = Storage::start(move |head| {
            match parameter(head, "continuation-token").or(parameter(head, "marker")) {
                None => listing("", &format!("{TRUNCATED}<{tag}>0</{tag}>")),
                Some(_) => {
                    let (status, body) = listing("~", "");
                    (status, body.replace('~', "dfs-0000000000000007/objects/x"))
                }
            }
        });
        let bucket = crate::Bucket::new("s3://b".parse().unwrap(), Arc::new(storage.client()));
        assert_eq!(crate::descriptors::find_data(&bucket, None).await, Ok(Some(7)), "{tag}");
    }
}

#[tokio::test]
async fn regression_virtual_host_has_the_name_of_the_bucket() {
    // It is the proxy of every host, so no name is resolved.
    let storage = Storage::replying(200, EMPTY_LISTING);
    let client = |endpoint: &str| {
        let builder = AmazonS3Builder::new().with_endpoint(endpoint).with_access_key_id("id");
        let builder =
            builder.with_client_options(client_options().with_proxy_url(&storage.endpoint));
        let builder =
            builder.with_secret_access_key(SECRET).with_virtual_hosted_style_request(true);
        S3::new(with_bucket(builder, "b")?, Some(Vec::new()))
    };
    client("http://s3.invalid/").unwrap().put("k".into(), "v".into()).await.unwrap();
    assert!(storage.requests.lock()[0].starts_with("PUT http://b.s3.invalid/k "));
    for endpoint in ["http://127.0.0.1", "http://s3.invalid/path"] {
        assert!(client(endpoint).err().unwrap().message.contains("needs a host name"));
    }
}

#[tokio::test]
async fn regression_container_credentials_work_with_a_token_file_a_token_or_neither() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "in-file\n").unwrap();
    for (has_file, value, expected) in
        [(true, Some("x"), Some("in-file")), (false, Some("x"), Some("x")), (false, None, None)]
    {
        let credentials = r#"{"AccessKeyId": "lent", "SecretAccessKey": "s", "Token": "t",
            "Expiration": "2999-01-01T00:00:00Z"}"#;
        let storage = Storage::replying(200, credentials);
        let mut builder = (AmazonS3Builder::new().with_endpoint(&storage.endpoint))
            .with_client_options(storage.options())
            .with_config(Key::ContainerCredentialsFullUri, format!("{}/role", storage.endpoint));
        if has_file {
            let path = file.path().to_str().unwrap();
            builder = builder.with_config(Key::ContainerAuthorizationTokenFile, path);
        }
        check_settings(&builder, false).unwrap();
        // Any other source of credentials would get its request here too.
        let builder = builder.with_metadata_endpoint(&storage.endpoint).with_bucket_name("b");
        let client = S3::with_token(builder, Some(Vec::new()), value.map(String::from)).unwrap();
        client.put("k".into(), "v".into()).await.unwrap();
        let requests = storage.requests.lock();
        assert!(requests[0].starts_with("GET /role "), "{requests:?}");
        assert_eq!(header(&requests[0], "authorization"), expected);
        assert!(header(&requests[1], "authorization").unwrap().contains("Credential=lent/"));
    }
}

#[tokio::test]
async fn a_listing_that_cannot_be_completed_is_an_error() {
    let same_token = format!("{TRUNCATED}<NextContinuationToken>x</NextContinuationToken>");
    let whole = listing("ab", "").1;
    for (body, code) in [
        (listing("ab", TRUNCATED).1, Code::Invalid),
        (listing("a", TRUNCATED).1, Code::Invalid),
        (listing("", TRUNCATED).1, Code::Invalid),
        (listing("ba", TRUNCATED).1, Code::Invalid),
        (listing("ab", &same_token).1, Code::Invalid),
        (whole.replace("</ListBucketResult>", ""), Code::Unavailable),
        ("<html><body>Please log in</body></html>".into(), Code::Unavailable),
        (error("InternalError"), Code::Unavailable),
        (String::new(), Code::Unavailable),
    ] {
        let listed = list_all(&Storage::replying(200, &body)).await;
        assert_eq!(listed.map_err(|error| error.code), Err(code), "{body}");
    }
    for empty in [EMPTY_LISTING, "<ListBucketResult xmlns=\"x\"/>"] {
        assert_eq!(list_all(&Storage::replying(200, empty)).await.unwrap(), "");
    }
}

/// A server with a certificate that is marked as a CA, as that of `openssl req -x509` is.
fn self_signed(change: impl FnOnce(&mut CertificateParams)) -> (Storage, CertificateDer<'static>) {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap().der().clone();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config =
        builder.unwrap().with_no_client_auth().with_single_cert(vec![certificate.clone()], key);
    let answer = |_: &str| (200, EMPTY_LISTING.to_owned());
    (Storage::start_with(Some(Arc::new(config.unwrap())), answer), certificate)
}

async fn connect_trusting(storage: &Storage, root: CertificateDer<'static>) -> Result<()> {
    storage.client_trusting(vec![root])?.list(String::new(), None).await.map(drop)
}

#[tokio::test]
async fn a_self_signed_certificate_must_be_in_the_bundle_valid_and_for_the_host() {
    let (storage, trusted) = self_signed(|_| {});
    assert_eq!(connect_trusting(&storage, trusted.clone()).await, Ok(()));
    let (storage, common_name) = self_signed(|params| {
        params.subject_alt_names.clear();
        params.distinguished_name.push(DnType::CommonName, "127.0.0.1");
    });
    assert_eq!(connect_trusting(&storage, common_name).await, Ok(()));
    let other_host = CertificateParams::new(["127.0.0.2".to_owned()]).unwrap().subject_alt_names;
    for ((storage, root), cause) in [
        ((self_signed(|_| {}).0, trusted), "AWS_CA_BUNDLE"),
        (self_signed(|it| it.subject_alt_names = other_host), "not valid for host name"),
        (self_signed(|it| it.not_after = rcgen::date_time_ymd(2001, 1, 1)), "expired"),
        (self_signed(|it| it.not_before = rcgen::date_time_ymd(3001, 1, 1)), "not valid yet"),
    ] {
        let error = connect_trusting(&storage, root).await.unwrap_err();
        assert!(error.code == Code::Invalid && error.message.contains(cause), "{error:?}");
        assert_eq!(storage.requests.lock().len(), 0);
    }
}

#[tokio::test]
async fn only_https_needs_ca_certificates() {
    assert_eq!(list_all(&Storage::replying(200, EMPTY_LISTING)).await.unwrap(), "");
    let error = self_signed(|_| {}).0.client_trusting(Vec::new()).err().unwrap();
    assert!(error.message.contains("no CA certificates"), "{error}");
}

#[test]
fn incomplete_credentials_never_lead_to_the_instance_metadata() {
    let half = AmazonS3Builder::new().with_config(Key::WebIdentityTokenFile, "token");
    assert!(check_settings(&half, false).unwrap_err().message.starts_with("no credentials"));
    let keys = half.with_access_key_id("id").with_secret_access_key("key");
    assert_eq!(check_settings(&keys, false), Ok(()));
    for endpoint in ["host:9000", "http://id:hush@host", "http://a b"] {
        let error = check_settings(&keys.clone().with_endpoint(endpoint), false).unwrap_err();
        assert!(error.message.starts_with("AWS_ENDPOINT_URL is"), "{error}");
    }
}
