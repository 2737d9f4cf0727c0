//! The HTTP layer below `object_store`. It adapts requests and checks replies where providers
//! differ.

use super::container::{CredentialsService, Token};
use super::errors::ErrorReply;
use super::listing::IsTruncated;
use super::xml;
use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method};
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Only for the requests for credentials. `Bucket` times those to the storage.
const CREDENTIALS_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CONTENT_MD5: &str = "content-md5";
const CHECKSUM_PREFIX: &str = "x-amz-checksum-";
/// The reply to a bulk deletion without errors.
const DELETED: &str = "<DeleteResult><Deleted><Key>all</Key></Deleted></DeleteResult>";

type AnyError = Box<dyn Error + Send + Sync>;

/// Creates the HTTP clients of `object_store`.
#[derive(Debug)]
pub(super) struct Connector {
    pub tls: rustls::ClientConfig,
    /// `None` for the client that fetches credentials.
    pub signer: Option<Arc<Signer>>,
    pub token: Token,
}

impl Connector {
    fn client(&self, options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
        let value = |key| options.get_config_value(&key);
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(!super::is_true(value(ClientConfigKey::AllowHttp)))
            .user_agent(concat!("dfs/", env!("CARGO_PKG_VERSION")))
            .http1_only()
            .tcp_user_timeout(None);
        if let Some(url) = value(ClientConfigKey::ProxyUrl) {
            let excluded = value(ClientConfigKey::ProxyExcludes);
            let excluded = excluded.and_then(|hosts| reqwest::NoProxy::from_string(&hosts));
            builder = builder.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
        }
        if self.signer.is_none() {
            builder = builder.connect_timeout(CREDENTIALS_CONNECT_TIMEOUT);
        }
        builder.build()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.client(options).map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: error.without_url().into(),
        })?;
        Ok(match self.signer.clone() {
            Some(signer) => HttpClient::new(Service { client, signer }),
            None => HttpClient::new(CredentialsService(client, self.token.clone())),
        })
    }
}

/// Signs a request again after a change.
#[derive(Debug)]
pub(super) struct Signer {
    pub credentials: AwsCredentialProvider,
    pub region: String,
}

impl Signer {
    async fn sign(&self, request: &mut HttpRequest) -> Result<(), AnyError> {
        // The first signature has hashed the body, unless the payload is unsigned.
        let digest = request.headers().get("x-amz-content-sha256").and_then(from_hex);
        let credential = self.credentials.get_credential().await?;
        request.headers_mut().remove(AUTHORIZATION);
        let authorizer = AwsAuthorizer::new(&credential, "s3", &self.region);
        Ok(authorizer
            .with_sign_payload(digest.is_some())
            .try_authorize(request, digest.as_deref())?)
    }
}

fn from_hex(value: &HeaderValue) -> Option<Vec<u8>> {
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    value.as_bytes().chunks(2).map(byte).collect()
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
    signer: Arc<Signer>,
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let invalid = |error| HttpError::new_boxed(HttpErrorKind::InvalidRequest, error);
        // S3 Express has its own session credentials, and needs no adaptation.
        let headers = request.headers();
        if headers.contains_key(AUTHORIZATION)
            && !headers.contains_key("x-amz-s3session-token")
            && adapt(&mut request).map_err(invalid)?
        {
            self.signer.sign(&mut request).await.map_err(invalid)?;
        }
        let is_listing = parameter(&request, "list-type").is_some();
        let is_deletion = request.method() == Method::POST;
        let response = crate::metered::send(&self.client, request).await?;
        if response.status().is_success() && !is_listing && !is_deletion {
            return Ok(response);
        }
        check(response, is_listing).await
    }
}

/// The value of a query parameter, still encoded.
fn parameter<'a>(request: &'a HttpRequest, name: &str) -> Option<&'a str> {
    let mut pairs = request.uri().query()?.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns whether it has changed the request.
///
/// Object Lock requires a checksum with each upload. All providers accept `Content-MD5`, whereas
/// some refuse the newer `x-amz-checksum-*`. An upload has such a header only if the user has set
/// `AWS_CHECKSUM_ALGORITHM`.
fn adapt(request: &mut HttpRequest) -> Result<bool, AnyError> {
    let mut names = request.headers().keys();
    let checksum = names.find(|name| name.as_str().starts_with(CHECKSUM_PREFIX)).cloned();
    if request.method() == Method::PUT && checksum.is_none() {
        let md5 = HeaderValue::try_from(content_md5(request)?)?;
        request.headers_mut().insert(CONTENT_MD5, md5);
    } else if let Some(name) = checksum.filter(|_| request.headers().contains_key(CONTENT_MD5)) {
        // A bulk deletion has both.
        request.headers_mut().remove(name);
    } else if let Some(key) = parameter(request, "start-after") {
        // This is the parameter's name in the first version of ListObjects.
        *request.uri_mut() = format!("{}&marker={key}", request.uri()).parse()?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

fn content_md5(request: &HttpRequest) -> Result<String, HttpError> {
    use http_body::Body;
    let (mut body, mut md5) = (request.body().clone(), Md5::new());
    // The body is in memory, so it is always ready.
    let mut context = Context::from_waker(Waker::noop());
    while let Poll::Ready(Some(frame)) = Pin::new(&mut body).poll_frame(&mut context) {
        md5.update(frame?.into_data().unwrap_or_default());
    }
    Ok(BASE64_STANDARD.encode(md5.finalize()))
}

/// Reads the reply to a failed request, a listing or a bulk deletion, and fails if it has an error.
async fn check(response: HttpResponse, is_listing: bool) -> Result<HttpResponse, HttpError> {
    let (mut head, body) = response.into_parts();
    let bytes = body.bytes().await?;
    let text = String::from_utf8_lossy(&bytes);
    let region = head.headers.get("x-amz-bucket-region").and_then(|it| it.to_str().ok());
    let reply = |body: &str| ErrorReply::new(head.status, body, region);
    let failed = |reply| Err(HttpError::new(HttpErrorKind::Unknown, reply));
    if !head.status.is_success() || xml::root(&text) == Some("Error") {
        return failed(reply(&text));
    }
    if is_listing {
        let incomplete = || "the reply is not a complete S3 listing".into();
        let is_truncated = IsTruncated::of(&text)
            .ok_or_else(|| HttpError::new_boxed(HttpErrorKind::Decode, incomplete()))?;
        head.extensions.insert(is_truncated);
        return Ok(HttpResponse::from_parts(head, bytes.into()));
    }
    let errors = Vec::from_iter(xml::elements(&text, "Error").into_iter().map(reply));
    let has_errors = !errors.is_empty();
    match errors.into_iter().find(|error| !error.is_missing_key()) {
        Some(error) => failed(error),
        // Some providers report keys that did not exist.
        None if has_errors => Ok(HttpResponse::from_parts(head, DELETED.to_owned().into())),
        None => Ok(HttpResponse::from_parts(head, bytes.into())),
    }
}
