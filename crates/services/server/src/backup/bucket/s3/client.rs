//! The HTTP client with which the `object_store` crate reaches S3-compatible storage for backups.

use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use ovid_agent::ServerCertificate;
use tokio::time::timeout;

use crate::reactor::client_tls;

/// Creates clients that trust the system's root certificates and do not follow redirects.
#[derive(Debug)]
pub(super) struct ObjectConnector;

impl HttpConnector for ObjectConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // `AllowHttp` is set only for `http:` endpoints. These need no root certificates, and the system may
        // have none.
        let is_plain = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let tls = client_tls(if is_plain { &ServerCertificate::Any } else { &ServerCertificate::OfHost })
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(connector.wrap_connector(tcp));
        Ok(HttpClient::new(ObjectClient(client)))
    }
}

#[derive(Debug)]
struct ObjectClient(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

#[async_trait]
impl HttpService for ObjectClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let late = |_| HttpError::new_boxed(HttpErrorKind::Timeout, "the S3 server did not respond".into());
        let sending = Duration::from_secs(request.body().content_length() as u64 / BYTES_PER_S_MIN);
        let response = timeout(RESPONSE_TIMEOUT + sending, self.0.request(request)).await.map_err(late)?;
        // The library retries after this kind of error, and all our requests are safe to retry.
        let (head, body) =
            response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?.into_parts();
        let (mut body, mut bytes) = (Limited::new(body, BODY_BYTES_MAX), Vec::new());
        while let Some(frame) = timeout(RESPONSE_TIMEOUT, body.frame()).await.map_err(late)? {
            let frame = frame.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The minimum upload rate, in bytes per second. A slower upload times out.
const BYTES_PER_S_MIN: u64 = 32 * 1024;
/// The size limit of a response body. It is large enough for the largest row that a log's storage can hold.
const BODY_BYTES_MAX: usize = 256 << 20;
