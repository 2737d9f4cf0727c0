//! Everything that needs the feature `s3`: the client of an S3 server, and zstd.

mod container;
mod errors;
mod listing;
#[cfg(test)]
mod metered_tests;
mod service;
#[cfg(test)]
mod tests;
mod tls;
mod xml;

use crate::{Backend, Page};
use bytes::Bytes;
use container::Token;
use dfs_core::{Code, FsError, Result};
use errors::{classify, is_invalid_range};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use service::{Connector, Signer};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// As in `object_store`.
const DEFAULT_REGION: &str = "us-east-1";
/// The fastest level that still uses entropy coding.
const ZSTD_LEVEL: i32 = 1;
/// Most threads that sign and transfer requests.
const THREADS_MAX: usize = 8;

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
    let mut builder = AmazonS3Builder::new().with_client_options(client_options());
    for name in names.filter(|name| name.starts_with("AWS_")) {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variable(&name)) {
            builder = builder.with_config(key, value);
        }
    }
    check_settings(&builder, variable("AWS_EC2_METADATA_DISABLED").as_deref() == Some("false"))?;
    let is_set = |key| is_true(builder.get_config_value(&Key::Client(key)));
    let mut roots = match is_set(ClientConfigKey::NoSystemCertificates) {
        true => Vec::new(),
        false => tls::system_certificates(),
    };
    if let Some(path) = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) {
        roots.extend(tls::read_bundle(path.as_ref())?);
    }
    let roots = Some(roots).filter(|_| !is_set(ClientConfigKey::AllowInvalidCertificates));
    let builder = with_bucket(builder, bucket)?;
    Ok(Arc::new(S3::with_token(builder, roots, variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"))?))
}

/// For virtual-hosted addresses, the crate expects the bucket in the endpoint and ignores its name.
fn with_bucket(builder: AmazonS3Builder, bucket: &str) -> Result<AmazonS3Builder> {
    let builder = builder.with_bucket_name(bucket);
    let value = |key| builder.get_config_value(&key);
    let endpoint = value(Key::S3Endpoint).or(value(Key::Endpoint));
    let endpoint = endpoint.filter(|_| is_true(value(Key::VirtualHostedStyleRequest)));
    let Some((scheme, rest)) = endpoint.as_deref().and_then(|it| it.split_once("://")) else {
        return Ok(builder);
    };
    let url = reqwest::Url::parse(&format!("{scheme}://{rest}")).ok();
    if url.is_none_or(|url| url.domain().is_none() || url.path() != "/") {
        return Err(invalid(
            "AWS_VIRTUAL_HOSTED_STYLE_REQUEST needs a host name without a path in AWS_ENDPOINT_URL",
        ));
    }
    let endpoint = format!("{scheme}://{bucket}.{}", rest.trim_end_matches('/'));
    Ok(builder.with_config(Key::S3Endpoint, endpoint))
}

/// Only an endpoint that is written with `http://` is unencrypted.
fn client_options() -> ClientOptions {
    ClientOptions::new().with_allow_http(true)
}

/// Parses a flag as `object_store` does.
fn is_true(value: Option<String>) -> bool {
    value.is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_ascii_lowercase()))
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
        [Key::ContainerCredentialsFullUri; 2],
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
    #[cfg(test)]
    fn new(builder: AmazonS3Builder, roots: Option<tls::Certificates>) -> Result<S3> {
        S3::with_token(builder, roots, None)
    }

    /// Trusts the certificates `roots`, or with `None` every server. `token` is that of a container.
    fn with_token(
        builder: AmazonS3Builder,
        roots: Option<tls::Certificates>,
        token: Option<String>,
    ) -> Result<S3> {
        let (builder, token) = Token::take(builder, token);
        let value = |key| builder.get_config_value(&key);
        let endpoint = value(Key::S3Endpoint).or(value(Key::Endpoint)).unwrap_or_default();
        if roots.as_ref().is_some_and(Vec::is_empty) && !endpoint.starts_with("http://") {
            return Err(invalid(
                "no CA certificates were found: install ca-certificates, or set AWS_CA_BUNDLE",
            ));
        }
        let secrets = [Key::SecretAccessKey, Key::Token].into_iter().filter_map(value);
        let secrets = secrets.chain(token.value.clone()).collect();
        let region = value(Key::Region).unwrap_or_else(|| DEFAULT_REGION.into());
        // `Bucket` repeats and counts requests. The crate would also log the bodies of errors.
        let builder = builder.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let tls = tls::config(roots)?;
        // The signer needs the source of credentials, which only a complete client exposes.
        let plain = builder.clone().with_http_connector(Connector {
            tls: tls.clone(),
            signer: None,
            token,
        });
        let credentials = plain.build().map_err(invalid)?.credentials().clone();
        let signer = Some(Arc::new(Signer { credentials: credentials.clone(), region }));
        let builder = builder.with_credentials(credentials);
        let client =
            builder.with_http_connector(Connector { tls, signer, token: Token::default() }).build();
        let runtime = RUNTIME.as_ref().map_err(invalid)?;
        Ok(S3 { client: client.map_err(invalid)?, runtime, secrets })
    }

    /// Runs a request on the runtime of the connections, until it ends or is dropped.
    fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        Box::pin(async move {
            let mut task = JoinSet::new();
            task.spawn_on(crate::transfer::inherit(request), self.runtime.handle());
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
                    Err(error) if is_invalid_range(&error) => {}
                    start => return start,
                }
            }
            crate::metered::download(&client, &path).await
        })
    }

    fn put(&self, key: String, value: Bytes) -> BoxFuture<'_, Result<()>> {
        let client = self.client.clone();
        self.run(async move { client.put(&Path::from(key), value.into()).await.map(drop) })
    }

    fn list(&self, prefix: String, position: Option<String>) -> BoxFuture<'_, Result<Page>> {
        let (client, options) = (self.client.clone(), listing::options(position.as_deref()));
        let reply = self.run(async move { client.list_paginated(Some(&prefix), options).await });
        Box::pin(async move { listing::page(position.as_deref(), reply.await?) })
    }

    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, Result<()>> {
        let paths = stream::iter(keys).map(|key| Ok(Path::from(key))).boxed();
        self.run(self.client.delete_stream(paths).map_ok(drop).try_collect())
    }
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
