//! Probes a service through gRPC's standard health service, `grpc.health.v1.Health`.

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http2;
use hyper::{HeaderMap, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio_util::task::AbortOnDropHandle;

use super::connect;
use crate::command;
use crate::secrets::SecretRedactor;
use baton_agent::service::ProbeFailure;

/// A valid response has only seven bytes.
const RESPONSE_BYTES_MAX: usize = 1024;

/// Prefix of each gRPC message: a compression flag and the length.
const FRAME_HEADER_BYTES: usize = 5;

#[derive(Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// `target` is `host:port` for the whole server, or `host:port/NAME` for one of its services.
pub(super) async fn probe(target: &str, secrets: &SecretRedactor) -> Result<(), ProbeFailure> {
    let (address, service) = target.split_once('/').unwrap_or((target, ""));
    Ok(check(connect(address).await?, address, service, secrets).await?)
}

async fn check(
    stream: tokio::net::TcpStream,
    address: &str,
    service: &str,
    secrets: &SecretRedactor,
) -> Result<(), String> {
    let payload = HealthCheckRequest { service: service.to_owned() }.encode_to_vec();
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    let request = Request::post(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "baton")
        .body(Full::new(Bytes::from([&[0], &length[..], &payload].concat())))
        .map_err(|error| format!("{address}: {error}"))?;
    let http2_error =
        |error: hyper::Error| format!("{address} does not answer in HTTP/2 without TLS ({error})");
    let stream = TokioIo::new(stream);
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), stream).await.map_err(http2_error)?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let (head, body) = sender.send_request(request).await.map_err(http2_error)?.into_parts();
    if !head.status.is_success() {
        return Err(format!("status {}, and no answer of gRPC", head.status.as_u16()));
    }
    let body = Limited::new(body, RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| format!("{address}: {error}"))?;
    // A response without a message has its status in the headers.
    let trailers = body.trailers().cloned().unwrap_or(head.headers);
    evaluate(&trailers, &body.to_bytes(), service)
        .map_err(|reason| command::truncate_line(&secrets.redact(&reason)))
}

fn evaluate(trailers: &HeaderMap, body: &[u8], service: &str) -> Result<(), String> {
    let field = |name| trailers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let response =
        body.get(FRAME_HEADER_BYTES..).and_then(|it| HealthCheckResponse::decode(it).ok());
    // The gRPC status codes are 0 (OK), 5 (NOT_FOUND) and 12 (UNIMPLEMENTED). The health status is
    // 1 (SERVING) or 2 (NOT_SERVING).
    match (field("grpc-status"), response.map(|it| it.status)) {
        ("0", Some(1)) => Ok(()),
        ("0", Some(2)) => Err("the health service says NOT_SERVING".to_owned()),
        ("0", Some(_)) => Err("the health service says UNKNOWN".to_owned()),
        ("0" | "", _) => Err("the answer is not that of gRPC's health service".to_owned()),
        ("5", _) => Err(format!("the health service knows no service {service:?}")),
        ("12", _) => {
            Err("the server has no grpc.health.v1.Health. Add that service, or use tcp as the health check"
                .to_owned())
        }
        (code, _) => {
            let message =
                percent_encoding::percent_decode_str(field("grpc-message")).decode_utf8_lossy();
            Err(format!("gRPC status {code}: {}", message.replace(char::is_control, " ")))
        }
    }
}
