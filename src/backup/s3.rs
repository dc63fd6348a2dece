//! S3: `object_store`, over the HTTP client and the cryptography that the rest of the program uses.

use std::{error::Error as StdError, time::Duration};

use http_body_util::{BodyExt as _, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect},
    rt::TokioExecutor,
};
use object_store::{
    ClientOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
        HttpService,
    },
};

/// Time for opening a connection.
const S3_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for one request with its response.
const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which a request is not tried again.
const S3_RETRY_TIMEOUT: Duration = Duration::from_secs(45);
/// The most bytes of a response: above a part, and above a page of a listing.
const MAX_S3_RESPONSE_BYTES: usize = 16 << 20;

pub(super) type Failure = Box<dyn StdError + Send + Sync>;

/// Returns a client of a bucket, configured by the environment. It trusts the system's authorities.
pub(super) fn connect(bucket: &str) -> Result<AmazonS3, Failure> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let tls = rustls::ClientConfig::builder_with_provider(crate::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut tcp = connect::HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.enforce_http(false);
    tcp.set_connect_timeout(Some(S3_CONNECT_TIMEOUT));
    let https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
    let http = Http(Client::builder(TokioExecutor::new()).build(https.wrap_connector(tcp)));
    let retry = RetryConfig { retry_timeout: S3_RETRY_TIMEOUT, ..RetryConfig::default() };
    let builder = AmazonS3Builder::from_env();
    check(&builder)?;
    Ok(builder.with_bucket_name(bucket).with_retry(retry).with_http_connector(http).build()?)
}

/// Rejects settings that cannot be part of a request, before `object_store` tries to sign one with them.
fn check(builder: &AmazonS3Builder) -> Result<(), Failure> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, S3Endpoint, Token};
    for key in [AccessKeyId, Endpoint, Region, S3Endpoint, Token] {
        let Some(value) = builder.get_config_value(&key) else { continue };
        let name = key.as_ref().to_uppercase();
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("{name} has a space or a control character: remove it").into());
        }
        let is_url = value.parse::<http::Uri>().is_ok_and(|url| url.scheme().is_some());
        if matches!(key, Endpoint | S3Endpoint) && !is_url {
            return Err(format!("{name} must be a URL, such as https://s3.example.com").into());
        }
    }
    Ok(())
}

#[derive(Debug, Clone)]
struct Http(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let exchange = async {
            let (head, body) = self.0.request(request).await?.into_parts();
            let body = Limited::new(body, MAX_S3_RESPONSE_BYTES).collect().await?.to_bytes();
            Ok::<_, Failure>(HttpResponse::from_parts(head, body.into()))
        };
        let response = tokio::time::timeout(S3_REQUEST_TIMEOUT, exchange).await;
        // Errors of this kind are always retried. Every request of a backup is safe to repeat.
        response.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
            HttpError::new_boxed(HttpErrorKind::Request, format!("{:#}", anyhow::anyhow!(error)).into())
        })
    }
}
