//! Probes by the gRPC health checking protocol: one call, without a client library.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_proto::health::HealthCheckRequest;
use flotilla_proto::health::HealthCheckResponse;
use flotilla_proto::health::health_check_response::ServingStatus;
use h2::RecvStream;
use h2::client::{Builder, SendRequest};
use http::{HeaderMap, Method, Request, StatusCode, Version};
use prost::Message;

use super::connect::{Connector, driven};
use super::{GrpcProbe, Outcome, Status};

/// Bytes of an answer at most; it is a single number.
const ANSWER_BYTES_MAX: usize = 1_024;
/// Bytes of its headers at most.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// A byte that says that it is not compressed, and its length.
const PREFIX_LEN: usize = 5;

pub(super) async fn probe(probe: &GrpcProbe, connector: &Connector) -> Result<Outcome, String> {
    let GrpcProbe {
        host,
        port,
        service,
        tls,
    } = probe;
    let shown = format!("gRPC check of {host}:{port}/{service}");
    let stream = connector.open(host, *port, tls.as_ref(), &[b"h2"]).await?;
    let failed = |error: h2::Error| format!("{shown}: {error}");
    let handshake = Builder::new()
        .enable_push(false)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .handshake::<_, Bytes>(stream)
        .await;
    let (sender, connection) = handshake.map_err(failed)?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let bracketed = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.clone()
    };
    let request = Request::builder()
        .method(Method::POST)
        .version(Version::HTTP_2)
        .uri(format!(
            "{scheme}://{bracketed}:{port}/grpc.health.v1.Health/Check"
        ))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "Consul Health Check")
        .body(())
        .map_err(|error| format!("{shown}: {error}"))?;
    let service = service.clone();
    let call = driven(connection, call(sender, request, service)).await;
    let status = call.map_err(|error| format!("{shown}: {error}"))?;
    let verdict = if status == ServingStatus::Serving {
        Status::Passing
    } else {
        Status::Critical
    };
    let status = status.as_str_name();
    Ok(Outcome::new(verdict, format!("{shown}: {status}")))
}

async fn call(
    sender: SendRequest<Bytes>,
    request: Request<()>,
    service: String,
) -> Result<ServingStatus, String> {
    let text = |error: h2::Error| error.to_string();
    let mut sender = sender.ready().await.map_err(text)?;
    let (response, mut stream) = sender.send_request(request, false).map_err(text)?;
    stream.send_data(frame(service), true).map_err(text)?;
    let response = response.await.map_err(text)?;
    if response.status() != StatusCode::OK {
        return Err(format!("the response has status {}", response.status()));
    }
    // An answer without a message has the status in its headers.
    judge(response.headers())?;
    let (mut body, mut message) = (response.into_body(), BytesMut::new());
    read(&mut body, &mut message).await?;
    let trailers = body.trailers().await.map_err(text)?;
    judge(&trailers.unwrap_or_default())?;
    if message.len() < PREFIX_LEN || message[0] != 0 {
        return Err("the response has no message".to_owned());
    }
    message.advance(PREFIX_LEN);
    let answer = HealthCheckResponse::decode(message).map_err(|error| error.to_string())?;
    Ok(answer.status())
}

fn frame(service: String) -> Bytes {
    let request = HealthCheckRequest { service };
    let length = request.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_LEN + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).expect("the name of a service came in a small request"));
    request
        .encode(&mut frame)
        .expect("the buffer grows as needed");
    frame.freeze()
}

async fn read(body: &mut RecvStream, message: &mut BytesMut) -> Result<(), String> {
    while let Some(data) = body.data().await {
        let data = data.map_err(|error| error.to_string())?;
        if message.len() + data.len() > ANSWER_BYTES_MAX {
            return Err("the response is too large".to_owned());
        }
        message.extend_from_slice(&data);
        // Far less than the window: nothing has to be given back.
    }
    Ok(())
}

/// The status of a call, where it is told.
fn judge(headers: &HeaderMap) -> Result<(), String> {
    let Some(status) = headers.get("grpc-status") else {
        return Ok(());
    };
    if status == "0" {
        return Ok(());
    }
    let shown = |name| {
        let value = headers.get(name).map(|value| value.as_bytes());
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    };
    let (status, message) = (shown("grpc-status"), shown("grpc-message"));
    Err(format!("status {status}: {message}"))
}

#[cfg(test)]
mod tests {
    use h2::server;
    use http::{HeaderValue, Response};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers one call by a message, and by the status of the call.
    async fn serve(listener: TcpListener, answer: Option<ServingStatus>, status: &'static str) {
        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = server::handshake(socket).await.unwrap();
        let (request, mut respond) = connection.accept().await.unwrap().unwrap();
        assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
        let call = async move {
            let mut body = request.into_body();
            let mut asked = BytesMut::new();
            read(&mut body, &mut asked).await.unwrap();
            asked.advance(PREFIX_LEN);
            let asked = HealthCheckRequest::decode(asked).unwrap();
            assert_eq!(asked.service, "web");
            let mut stream = respond.send_response(Response::new(()), false).unwrap();
            if let Some(answer) = answer {
                let status = answer.into();
                let encoded = HealthCheckResponse { status }.encode_to_vec();
                let mut frame = vec![0, 0, 0, 0, u8::try_from(encoded.len()).unwrap()];
                frame.extend(encoded);
                stream.send_data(frame.into(), false).unwrap();
            }
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static(status));
            stream.send_trailers(trailers).unwrap();
        };
        tokio::spawn(call);
        while connection.accept().await.is_some() {}
    }

    #[tokio::test]
    async fn answer_decides_the_status() {
        use ServingStatus::{NotServing, Serving};
        for (answer, status, expected) in [
            (Some(Serving), "0", Some(Status::Passing)),
            (Some(NotServing), "0", Some(Status::Critical)),
            (None, "5", None),
            (None, "0", None),
            (Some(Serving), "14", None),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let of = GrpcProbe {
                host: "127.0.0.1".to_owned(),
                port: listener.local_addr().unwrap().port(),
                service: "web".to_owned(),
                tls: None,
            };
            let server = tokio::spawn(serve(listener, answer, status));
            let outcome = probe(&of, &Connector::default()).await;
            let found = outcome.as_ref().map(|outcome| outcome.status);
            assert_eq!(found.ok(), expected, "{outcome:?}");
            server.await.unwrap();
        }
    }
}
