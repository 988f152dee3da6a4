//! Sends requests to in-process servers over each kind of connection.

use std::convert::Infallible;
use std::time::Duration;

use http_body_util::Either;
use hyper::service::service_fn;
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

/// Starts a server that responds with the request's HTTP version and method. Returns its port.
async fn serve(tls: Option<TlsAcceptor>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("some port is free");
    let port = listener.local_addr().expect("bound").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                let service = service_fn(answer);
                let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                // Errors are expected: clients disconnect when they reject the certificate or stop reading.
                match tls {
                    None => {
                        let stream = hyper_util::rt::TokioIo::new(stream);
                        let _ = server.serve_connection(stream, service).await;
                    }
                    Some(tls) => {
                        if let Ok(stream) = tls.accept(stream).await {
                            let stream = hyper_util::rt::TokioIo::new(stream);
                            let _ = server.serve_connection(stream, service).await;
                        }
                    }
                }
            });
        }
    });
    port
}

async fn answer(request: Request<Incoming>) -> Result<Response<Either<Full<Bytes>, Endless>>, Infallible> {
    let mut status = 200;
    let body = match request.uri().path() {
        "/" => Either::Left(format!("{:?} {}", request.version(), request.method()).into()),
        "/long" => Either::Left("x".repeat(1 << 20).into()),
        "/endless" => Either::Right(Endless(false)),
        "/never" => std::future::pending().await,
        _ => {
            status = 404;
            Either::Left(Full::default())
        }
    };
    Ok(Response::builder().status(status).body(body).expect("a valid status"))
}

fn self_signed() -> TlsAcceptor {
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec!["example.org".to_owned()]).expect("a name");
    let certificate = params.self_signed(&key).expect("a certificate").der().clone();
    let mut config = ServerConfig::builder_with_provider(crate::reactor::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("usual versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key.into())
        .expect("the key matches the certificate");
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config).into()
}

#[tokio::test]
async fn requests_work_over_http_1_http_2_and_tls() {
    let (plain, encrypted) = (serve(None).await, serve(Some(self_signed())).await);
    let url = format!("http://127.0.0.1:{plain}/");
    let body = |response: anyhow::Result<HttpResponse>| response.expect("an answer").body;
    assert_eq!(body(fetch(Fetch::new("GET", &url)).await), "HTTP/1.1 GET");
    assert_eq!(body(fetch(Fetch { http2: true, ..Fetch::new("POST", &url) }).await), "HTTP/2.0 POST");
    let url = format!("https://127.0.0.1:{encrypted}/");
    let any = Fetch { certificate: ServerCertificate::Any, ..Fetch::new("GET", &url) };
    assert_eq!(body(fetch(any).await), "HTTP/2.0 GET");
    let of_name = ServerCertificate::OfName("example.org".to_owned());
    for certificate in [ServerCertificate::OfHost, of_name] {
        let error =
            fetch(Fetch { certificate, ..Fetch::new("GET", &url) }).await.expect_err("unknown authority");
        assert!(error.to_string().contains("certificate"), "{error}");
    }
}

#[tokio::test]
async fn only_the_wanted_part_of_a_long_body_is_read() {
    let url = format!("http://127.0.0.1:{}/long", serve(None).await);
    let response = fetch(Fetch { body_bytes_max: 1000, ..Fetch::new("GET", url) }).await.expect("an answer");
    assert_eq!((response.status, response.body.len()), (200, 1000));
}

/// A body that sends one frame and never ends.
struct Endless(bool);

impl http_body::Body for Endless {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<http_body::Frame<Bytes>, Self::Error>>> {
        if std::mem::replace(&mut self.0, true) {
            return std::task::Poll::Pending;
        }
        std::task::Poll::Ready(Some(Ok(http_body::Frame::data(Bytes::from_static(b"fine")))))
    }
}

#[tokio::test]
async fn an_endless_body_is_truncated_and_the_status_is_returned() {
    let url = format!("http://127.0.0.1:{}/endless", serve(None).await);
    let request = Fetch { time_max: Duration::from_millis(300), ..Fetch::new("GET", url) };
    let response = fetch(request).await.expect("an answer");
    assert_eq!((response.status, &response.body[..]), (200, &b"fine"[..]));
}

#[tokio::test]
async fn each_request_has_one_result() {
    let port = serve(None).await;
    let poll = mio::Poll::new().expect("a poll");
    let waker = Arc::new(Waker::new(poll.registry(), mio::Token(0)).expect("a waker"));
    let mut fetches = Fetches::new(Handle::current(), waker);
    let requests =
        [("/", "200"), ("/nothing", "404"), ("/never", "no answer within 100ms"), ("\u{7f}", "invalid")];
    for (id, (path, _)) in (0..).zip(requests) {
        let request = Fetch::new("GET", format!("http://127.0.0.1:{port}{path}"));
        let request =
            Fetch { time_max: Duration::from_millis(if path == "/never" { 100 } else { 10_000 }), ..request };
        assert_eq!(fetches.send(WorkId(id), request), None);
    }
    let mut left = requests.len();
    while left > 0 {
        let Some((id, done)) = fetches.next_result() else {
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        };
        let done = match done {
            Done::Fetched(response) => response.status.to_string(),
            Done::Failed(why) => why,
            other => panic!("{other:?}"),
        };
        let (path, expected) = requests[usize::try_from(id.0).expect("small")];
        assert!(done.contains(expected), "{path}: {done}");
        left -= 1;
    }
    assert_eq!(fetches.open, 0);
}
