//! Everything that needs the feature `s3`: the client of an S3 server, and zstd.

use crate::{Backend, Page};
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The fastest level that still uses entropy coding.
const ZSTD_LEVEL: i32 = 1;
/// Most threads that sign and transfer requests.
const THREADS_MAX: usize = 8;
/// Error codes of S3 that repeating the request does not cure.
const WRONG_SETTINGS: [&str; 4] =
    ["NoSuchBucket", "InvalidBucketName", "AuthorizationHeaderMalformed", "PermanentRedirect"];
const WRONG_CREDENTIALS: [&str; 3] = ["ExpiredToken", "InvalidToken", "InvalidAccessKeyId"];

/// Connections outlive the runtime of the call that opened them, so they have their own.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    Builder::new_multi_thread().worker_threads(threads).thread_name("bucket").enable_all().build()
});

struct S3 {
    client: AmazonS3,
    runtime: &'static Runtime,
    /// Values that must not appear in a message.
    secrets: Vec<String>,
}

pub(crate) fn connect(bucket: &str) -> Result<Arc<dyn Backend>> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut builder = AmazonS3Builder::new().with_client_options(client_options()?);
    for name in names.filter(|name| name.starts_with("AWS_")) {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variable(&name)) {
            builder = builder.with_config(key, value);
        }
    }
    check_settings(&builder, variable("AWS_EC2_METADATA_DISABLED").as_deref() == Some("false"))?;
    let secrets = [Key::SecretAccessKey, Key::Token].map(|key| builder.get_config_value(&key));
    // `Bucket` repeats and counts requests. The crate would also log the bodies of errors.
    let builder = builder.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
    let client = builder.with_bucket_name(bucket).build().map_err(invalid)?;
    let runtime = RUNTIME.as_ref().map_err(invalid)?;
    Ok(Arc::new(S3 { client, runtime, secrets: secrets.into_iter().flatten().collect() }))
}

fn client_options() -> Result<ClientOptions> {
    // Only an endpoint that is written with `http://` is unencrypted.
    let options = ClientOptions::new().with_allow_http(true).with_timeout_disabled();
    let options = options.with_connect_timeout(CONNECT_TIMEOUT);
    let Some(path) = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) else {
        return Ok(options);
    };
    let unreadable = |why: &dyn ToString| {
        invalid(format!("cannot read AWS_CA_BUNDLE {}: {}", path.display(), why.to_string()))
    };
    let bundle = std::fs::read(&path).map_err(|error| unreadable(&error))?;
    let roots = Certificate::from_pem_bundle(&bundle).map_err(|error| unreadable(&error))?;
    Ok(roots.into_iter().fold(options, ClientOptions::with_root_certificate))
}

/// Without credentials the crate would ask the cloud's instance metadata service.
fn check_settings(builder: &AmazonS3Builder, may_ask_instance: bool) -> Result<()> {
    let value = |key| builder.get_config_value(&key);
    for endpoint in [Key::Endpoint, Key::S3Endpoint].into_iter().filter_map(value) {
        let host = endpoint.strip_prefix("http://").or(endpoint.strip_prefix("https://"));
        let is_plain = |c: char| c.is_ascii_graphic() && !"@?#\"<>\\^`{|}".contains(c);
        if !host.is_some_and(|host| !host.is_empty() && host.chars().all(is_plain)) {
            return Err(invalid("AWS_ENDPOINT_URL is https://HOST[:PORT] or http://HOST[:PORT]"));
        }
    }
    // These become parts of headers.
    let texts = [Key::AccessKeyId, Key::Token, Key::Region].into_iter().filter_map(value);
    if !texts.collect::<String>().chars().all(|c| c.is_ascii_graphic()) {
        return Err(invalid(
            "AWS_ACCESS_KEY_ID, AWS_SESSION_TOKEN or AWS_REGION has a stray character",
        ));
    }
    let sources = [
        [Key::AccessKeyId, Key::SecretAccessKey],
        [Key::WebIdentityTokenFile, Key::RoleArn],
        [Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
        [Key::ContainerCredentialsRelativeUri; 2],
    ];
    if may_ask_instance || sources.iter().any(|keys| keys.iter().all(|key| value(*key).is_some())) {
        return Ok(());
    }
    Err(invalid("no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"))
}

fn invalid(why: impl ToString) -> FsError {
    FsError::new(Code::Invalid, why.to_string())
}

impl S3 {
    /// Runs a request on the runtime of the connections, until it ends or is dropped.
    fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        Box::pin(async move {
            let mut task = JoinSet::new();
            task.spawn_on(request, self.runtime.handle());
            match task.join_next().await {
                Some(Ok(result)) => result.map_err(|error| classify(&error, &self.secrets)),
                _ => Err(FsError::new(Code::Unavailable, "the request was interrupted")),
            }
        })
    }
}

impl Backend for S3 {
    fn get(&self, key: String, first: Option<u64>) -> BoxFuture<'_, Result<Bytes>> {
        let (client, path) = (self.client.clone(), Path::from(key));
        self.run(async move {
            if let Some(len) = first {
                match client.get_range(&path, 0..len).await {
                    // An empty value has no range at all.
                    Err(error) if classify(&error, &[]).message.starts_with("InvalidRange:") => {}
                    start => return start,
                }
            }
            client.get(&path).await?.bytes().await
        })
    }

    fn put(&self, key: String, value: Bytes) -> BoxFuture<'_, Result<()>> {
        let client = self.client.clone();
        self.run(async move { client.put(&Path::from(key), value.into()).await.map(drop) })
    }

    fn list(&self, prefix: String, page_token: Option<String>) -> BoxFuture<'_, Result<Page>> {
        let client = self.client.clone();
        self.run(async move {
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            let page = client.list_paginated(Some(&prefix), options).await?;
            let keys = page.result.objects.into_iter().map(|it| (it.location.into(), it.size));
            Ok(Page { keys: keys.collect(), next: page.page_token })
        })
    }

    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, Result<()>> {
        let paths = stream::iter(keys).map(|key| Ok(Path::from(key))).boxed();
        self.run(self.client.delete_stream(paths).map_ok(drop).try_collect())
    }
}

/// The body of an error can repeat the request with its token, so only its code and message are
/// kept.
fn classify(error: &object_store::Error, secrets: &[String]) -> FsError {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let element = |name: &str| {
        let (_, rest) = cause.split_once(&format!("<{name}>"))?;
        Some(rest.split_once("</")?.0)
    };
    let s3_code = element("Code").unwrap_or_default();
    let mut message = match s3_code {
        "" => {
            cause.split(['<', '\n']).next().unwrap_or_default().trim_end_matches([':', ' ']).into()
        }
        _ => format!("{s3_code}: {}", element("Message").unwrap_or_default()),
    };
    for secret in secrets {
        message = message.replace(secret, "***");
    }
    let code = match error {
        // A proxy's 404 says nothing about the key.
        NotFound { .. } if s3_code == "NoSuchKey" => Code::NotFound,
        PermissionDenied { .. } | Unauthenticated { .. } => Code::AccessDenied,
        _ if WRONG_CREDENTIALS.contains(&s3_code) => Code::AccessDenied,
        _ if WRONG_SETTINGS.contains(&s3_code) => Code::Invalid,
        _ => Code::Unavailable,
    };
    FsError::new(code, message.replace(char::is_control, " "))
}

/// Appends the compressed content to `out`, if it has at most `max` bytes.
pub(crate) fn compress(content: &[u8], max: usize, out: &mut Vec<u8>) -> bool {
    let compressed = zstd::bulk::compress(content, ZSTD_LEVEL);
    compressed.ok().filter(|bytes| bytes.len() <= max).map(|bytes| out.extend(bytes)).is_some()
}

/// Never produces more than `len` bytes.
pub(crate) fn decompress(bytes: &[u8], len: usize) -> Option<Vec<u8>> {
    zstd::bulk::decompress(bytes, len).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_definite_answer_is_not_found_and_no_secret_is_repeated() {
        let classified = |body: &str| {
            let error = object_store::Error::NotFound { path: "k".into(), source: body.into() };
            let FsError { code, message } = classify(&error, &["hush".into()]);
            (code, message)
        };
        let body =
            |code| format!("404: <Code>{code}</Code><Message>hush</Message><Token>t</Token>");
        assert_eq!(classified(&body("NoSuchKey")), (Code::NotFound, "NoSuchKey: ***".into()));
        assert_eq!(classified(&body("NoSuchBucket")).0, Code::Invalid);
        assert_eq!(classified("404: <html>t</html>"), (Code::Unavailable, "404".into()));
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
}
