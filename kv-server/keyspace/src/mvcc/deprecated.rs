//! Deprecated wrappers around [`Scan`], for programs written against release `eb54525`.
//!
//! The server does not use them. They are `#[inline]`, so that only programs that call them compile them to machine code.
#![expect(deprecated, reason = "this module implements the deprecated API")]

use flotilla_proto::etcdserverpb::{RangeRequest, RangeResponse};
use flotilla_proto::mvccpb::KeyValue;

use super::list::Scan;
use super::read::Fail;
use crate::Error;
use crate::state::store::Store;

/// One half of a long range. Both halves read the same snapshot, and can be read on different threads.
#[deprecated(note = "use `Scan`")]
#[derive(Debug)]
pub struct ListShare(Scan);

impl ListShare {
    /// Passes all keys to `write`. The response contains none.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    #[inline]
    pub fn read(self, write: &mut dyn FnMut(KeyValue)) -> Result<RangeResponse, Error> {
        let Scan { opened, request } = self.0;
        let response = opened.view().list(&request, opened.meta.revision, write);
        Ok(response.map_err(Fail::Engine)?)
    }
}

impl Store {
    /// Like [`Store::range`], but returns `None` unless the response is short and can be built from memory.
    #[deprecated(note = "use `Store::scan` and `Scan::at_once`")]
    #[inline]
    #[must_use]
    pub fn range_at_once(&self, request: &RangeRequest) -> Option<RangeResponse> {
        self.scan(request.clone()).ok()?.at_once()
    }

    /// Like [`Store::range`], but passes the keys to `write` one by one. They are in the response instead if the request needs all of
    /// them before it can return the first, for example to sort them.
    ///
    /// # Errors
    /// As for [`Store::range`].
    #[deprecated(note = "use `Store::scan` and `Scan::list`")]
    #[inline]
    pub fn list(
        &self,
        request: &RangeRequest,
        write: &mut dyn FnMut(KeyValue),
    ) -> Result<RangeResponse, Error> {
        self.scan(request.clone())?.list(self, write)
    }

    /// Splits a range into two halves, if it is long enough to be worth reading on two threads.
    #[deprecated(note = "use `Store::scan` and `Scan::halves`")]
    #[inline]
    #[must_use]
    pub fn list_in_shares(&self, request: &RangeRequest) -> Option<[ListShare; 2]> {
        let halves = self.scan(request.clone()).ok()?.halves()?;
        Some(halves.map(ListShare))
    }
}
