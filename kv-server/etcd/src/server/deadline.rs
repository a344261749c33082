//! How long a client waits for its call, as `grpc-timeout` says.
//!
//! Past that time the call is dropped, and with it all that it waits for, such as the turn for a lock; its client is told
//! `DeadlineExceeded`, also in the middle of a stream. The timer begins when a call first has to wait: one that is answered at
//! once costs none. Used by `dispatch`.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

pub(super) static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The digits that the protocol allows.
const DIGITS_MAX: usize = 8;

/// The end of a call's time.
#[derive(Default)]
pub(super) enum Deadline {
    /// There is none.
    #[default]
    Never,
    /// Counted from when somebody first waits.
    In(Duration),
    Begun(Pin<Box<Sleep>>),
}

/// What a client is told past its deadline, in the words of etcd.
fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Up to eight digits and a unit.
pub(super) fn parse(value: &HeaderValue) -> Option<Duration> {
    let (unit, digits) = value.as_bytes().split_last()?;
    let is_number =
        (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    let number: u64 = str::from_utf8(digits)
        .ok()
        .filter(|_| is_number)?
        .parse()
        .ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(number * 3_600),
        b'M' => Duration::from_secs(number * 60),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

impl Deadline {
    /// What the headers of a call say.
    ///
    /// # Errors
    /// The value, if it is none.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Status> {
        let value = headers.get(&GRPC_TIMEOUT);
        value.map_or(Ok(Self::Never), Self::within)
    }

    /// The same for the value of the header.
    pub(super) fn within(value: &HeaderValue) -> Result<Self, Status> {
        parse(value).map(Self::In).ok_or_else(|| {
            let text = format!(
                "malformed grpc-timeout: {value:?} is not a number with a unit, such as 500m or 10S"
            );
            Status::internal(text)
        })
    }

    /// Ready once the time is over.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Self::In(left) = self {
            *self = Self::Begun(Box::pin(sleep(*left)));
        }
        match self {
            Self::Begun(timer) => timer.as_mut().poll(context),
            _ => Poll::Pending,
        }
    }

    /// The response to a call, or `DeadlineExceeded` past its deadline. The caller pins the call: taking it by value would store it twice.
    pub(super) async fn bound<T>(
        &mut self,
        mut call: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Result<T, Status> {
        poll_fn(|context| match call.as_mut().poll(context) {
            Poll::Ready(answer) => Poll::Ready(answer),
            Poll::Pending => self.poll(context).map(|()| Err(exceeded())),
        })
        .await
    }

    /// An answer whose body ends in time.
    pub(super) fn over(self, answer: Response<Body>) -> Response<Body> {
        match self {
            Self::Never => answer,
            deadline => answer.map(|body| Body::new(Bounded { body, deadline })),
        }
    }
}

/// A body that ends with a status when its time is over.
struct Bounded {
    body: Body,
    deadline: Deadline,
}

impl HttpBody for Bounded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // First: a stream that always has something to send ends as well.
        if self.deadline.poll(context).is_pending() {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
            return Poll::Ready(frame);
        }
        self.deadline = Deadline::Never;
        self.body = Body::empty();
        let mut trailers = HeaderMap::new();
        exceeded().add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_the_protocol_writes_them() {
        for (text, expected) in [
            ("1H", Some(Duration::from_secs(3_600))),
            ("2M", Some(Duration::from_secs(120))),
            ("0S", Some(Duration::ZERO)),
            ("99999999m", Some(Duration::from_millis(99_999_999))),
            ("5u", Some(Duration::from_micros(5))),
            ("7n", Some(Duration::from_nanos(7))),
            ("", None),
            ("S", None),
            ("5", None),
            ("5s", None),
            ("-5S", None),
            ("+5S", None),
            ("1.5S", None),
            ("123456789S", None),
        ] {
            assert_eq!(parse(&HeaderValue::from_static(text)), expected, "{text}");
        }
    }
}
