//! Credentials from the endpoint that `AWS_CONTAINER_CREDENTIALS_FULL_URI` names.
//!
//! `object_store` asks it only if there is a token file, and sends that file with its line end. The
//! token may also be in a variable, or absent. It therefore gets an empty file, and this module
//! replaces the header.

use http::HeaderValue;
use http::header::AUTHORIZATION;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use std::path::PathBuf;

/// The source of the `Authorization` header. `Debug` does not show it.
#[derive(Clone, Default)]
pub(super) struct Token {
    /// It has precedence, and is read for each request because its token is replaced.
    file: Option<PathBuf>,
    pub value: Option<String>,
}

impl Token {
    /// Takes the token's file from the settings. `value` is `AWS_CONTAINER_AUTHORIZATION_TOKEN`.
    pub(super) fn take(
        builder: AmazonS3Builder,
        value: Option<String>,
    ) -> (AmazonS3Builder, Token) {
        let file = builder.get_config_value(&Key::ContainerAuthorizationTokenFile).map(Into::into);
        (
            builder.with_config(Key::ContainerAuthorizationTokenFile, "/dev/null"),
            Token { file, value },
        )
    }

    fn header(&self) -> Result<Option<HeaderValue>, String> {
        let read = |path: &PathBuf| {
            let failed = |error| format!("cannot read the token file {}: {error}", path.display());
            std::fs::read_to_string(path).map_err(failed)
        };
        let token = self.file.as_ref().map(read).transpose()?.or_else(|| self.value.clone());
        let header = token.map(|token| token.trim().parse()).transpose();
        header.map_err(|_| "the container's authorization token has a stray character".into())
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token")
    }
}

/// The HTTP client for credentials. Only the requests to a container's endpoint have the header.
#[derive(Debug)]
pub(super) struct CredentialsService(pub reqwest::Client, pub Token);

#[async_trait::async_trait]
impl HttpService for CredentialsService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.headers_mut().remove(AUTHORIZATION).is_some() {
            let invalid =
                |why: String| HttpError::new_boxed(HttpErrorKind::InvalidRequest, why.into());
            request
                .headers_mut()
                .extend(self.1.header().map_err(invalid)?.map(|it| (AUTHORIZATION, it)));
        }
        self.0.call(request).await
    }
}
