//! `/v1/agent/monitor`: log lines as they come, until the client hangs up.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flotilla_http::BoxError;
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use tracing::Level;

use crate::answer::{Answer, Failure, Outcome};
use crate::parameters::Parameters;
use crate::permission::{Access, Resource};
use crate::request::Call;
use crate::tap::{Following, follow};

impl Body for Following {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let line = self.lines.poll_recv(context);
        line.map(|line| line.map(|line| Ok(Frame::data(line))))
    }
}

pub(super) async fn monitor(call: Call) -> Outcome {
    let node = &call.server.agent.node;
    call.caller.check(Resource::Agent, node, Access::Read)?;
    stream(call.server.number(), &call.parameters)
}

/// Follows the log until [`close`](crate::tap::close) is called with the same number.
pub(crate) fn stream(number: usize, parameters: &Parameters) -> Outcome {
    let wanted = parameters.get("loglevel").unwrap_or_default();
    let level = match wanted.to_ascii_lowercase().as_str() {
        "" | "info" => Level::INFO,
        "trace" => Level::TRACE,
        "debug" => Level::DEBUG,
        "warn" => Level::WARN,
        "err" | "error" => Level::ERROR,
        _ => return Err(Failure::bad(format!("Unknown log level: {wanted}"))),
    };
    let following = follow(number, level, parameters.has("logjson")).ok_or(Failure::new(
        StatusCode::TOO_MANY_REQUESTS,
        "flotilla: too many clients are already streaming the log",
    ))?;
    Ok(Answer::stream(
        "text/plain; charset=utf-8",
        following.boxed_unsync(),
    ))
}
