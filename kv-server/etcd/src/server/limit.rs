//! Bounds the messages that a client sends: one that says it is too long is refused by its head, before the rest comes.
//!
//! tonic has such a bound as well, but calls it out of range; etcd's clients know an exhausted resource, in the words of Go.
//!
//! It also keeps tonic from executing a request that was cancelled before its end: tonic takes `Cancelled` for the end of a body.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::codec::HEAD_BYTES;

/// The body of a request, with messages of at most so many bytes.
pub(super) struct Limited {
    body: Body,
    bytes_max: usize,
    heads: Heads,
    /// Each message is a request of its own, so cancelling is a regular way to end the body.
    is_stream: bool,
}

/// Finds the heads of messages in pieces of any size.
#[derive(Default)]
struct Heads {
    /// As much of the next head as has come.
    head: [u8; HEAD_BYTES],
    begun: usize,
    /// Bytes before it.
    skip: usize,
}

impl Heads {
    /// The longest message that begins in a piece.
    fn longest(&mut self, mut piece: &[u8]) -> usize {
        let mut longest = 0;
        loop {
            let skipped = self.skip.min(piece.len());
            self.skip -= skipped;
            let Some((byte, rest)) = piece[skipped..].split_first() else {
                return longest;
            };
            piece = rest;
            self.head[self.begun] = *byte;
            self.begun += 1;
            if self.begun == HEAD_BYTES {
                let [_, length @ ..] = self.head;
                self.begun = 0;
                self.skip = u32::from_be_bytes(length) as usize;
                longest = longest.max(self.skip);
            }
        }
    }
}

impl Limited {
    pub(super) fn new(body: Body, bytes_max: usize) -> Self {
        Self {
            body,
            bytes_max,
            heads: Heads::default(),
            is_stream: false,
        }
    }

    /// Marks the body as that of a client-streaming RPC, or not.
    pub(super) fn streaming(self, is_stream: bool) -> Self {
        Self { is_stream, ..self }
    }
}

impl HttpBody for Limited {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(piece) = frame.data_ref()
        {
            let (found, limit) = (self.heads.longest(piece), self.bytes_max);
            if found > limit {
                let text = format!("grpc: received message larger than max ({found} vs. {limit})");
                return Poll::Ready(Some(Err(Status::resource_exhausted(text))));
            }
        }
        if let Some(Err(status)) = &frame
            && status.code() == Code::Cancelled
            && !self.is_stream
        {
            let text = "flotilla: the request was cancelled before its end";
            return Poll::Ready(Some(Err(Status::aborted(text))));
        }
        Poll::Ready(frame)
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
    fn lengths_are_found_wherever_the_pieces_end() {
        let mut sent = Vec::new();
        for length in [3, 0, 300, 7] {
            sent.push(0);
            sent.extend_from_slice(&u32::to_be_bytes(length));
            sent.resize(sent.len() + length as usize, 0xff);
        }
        for size in 1..=sent.len() {
            let mut heads = Heads::default();
            let longest = sent.chunks(size).map(|piece| heads.longest(piece)).max();
            assert_eq!(longest, Some(300), "in pieces of {size}");
            assert_eq!((heads.begun, heads.skip), (0, 0));
        }
    }
}
