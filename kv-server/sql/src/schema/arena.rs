//! Keys and rows on their way to the write buffer. They live for one batch, so the short ones of a thread share their allocations.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};

/// A key that outlives its batch keeps this much alive.
const CHUNK_BYTES: usize = 1000;
const SHARED_BYTES_MAX: usize = 256;

thread_local! {
    static BUFFERS: RefCell<(Vec<u8>, BytesMut)> = RefCell::default();
}

/// The bytes that `write` appends to an empty vector. It must not use this module itself.
pub(crate) fn encode(write: &mut dyn FnMut(&mut Vec<u8>)) -> Bytes {
    BUFFERS.with_borrow_mut(|(scratch, chunk)| {
        scratch.clear();
        write(scratch);
        match scratch.len() {
            ..=CHUNK_BYTES => share(scratch, chunk),
            _ => std::mem::take(scratch).into_boxed_slice().into(),
        }
    })
}

pub(crate) fn copy(bytes: &[u8]) -> Bytes {
    BUFFERS.with_borrow_mut(|(_, chunk)| share(bytes, chunk))
}

fn share(bytes: &[u8], chunk: &mut BytesMut) -> Bytes {
    if bytes.len() > SHARED_BYTES_MAX {
        return Bytes::copy_from_slice(bytes);
    } else if chunk.capacity() < bytes.len() {
        *chunk = BytesMut::with_capacity(CHUNK_BYTES);
    }
    chunk.extend_from_slice(bytes);
    chunk.split().freeze()
}
