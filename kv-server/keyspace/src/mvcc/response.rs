//! Limits the response to a logged command, which every member builds in memory.
//!
//! The proposer refuses a command whose response would exceed the limit. One that is logged nevertheless takes effect, and its caller gets an
//! error that says so.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::order::Plan;
use super::read::{View, continue_if, header};
use crate::Error;
use flotilla_engine::EngineError;
use flotilla_proto::etcdserverpb::range_request::SortTarget;
use flotilla_proto::etcdserverpb::{RangeRequest, RangeResponse};
use flotilla_proto::mvccpb::KeyValue;

/// The memory of a key in a response, beside its bytes.
const KV_OVERHEAD_BYTES: usize = 192;

pub(super) fn kv_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + KV_OVERHEAD_BYTES
}

pub(super) fn dropped(limit: usize) -> Error {
    Error::Internal(format!(
        "the request was applied, but its response exceeds {limit} bytes and was dropped; read the keys to see its effect"
    ))
}

fn limit_of(request: &RangeRequest) -> usize {
    let limit = usize::try_from(request.limit).ok();
    limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

impl View<'_> {
    /// As [`View::range`], but it holds only keys that may be in the response. None if they exceed `bytes_max`.
    pub(super) fn range_within(
        &self,
        request: &RangeRequest,
        newest: i64,
        bytes_max: usize,
    ) -> Result<Option<RangeResponse>, EngineError> {
        if request.count_only || request.range_end.is_empty() {
            return self.range(request, newest).map(Some);
        }
        let (plan, limit) = (Plan::of(request), limit_of(request));
        let stops_early = plan.plain() || plan.cut_unsorted();
        let mut scan = request.clone();
        scan.keys_only &= request.sort_target != SortTarget::Value as i32;
        let (mut kvs, mut bytes, mut admitted) = (Vec::new(), 0, 0);
        self.visit(&scan, newest, limit, |mut kv| {
            if plan.admits(&kv) {
                // The buffers of the scan have other keys too.
                kv.key = Bytes::copy_from_slice(&kv.key);
                kv.value = Bytes::copy_from_slice(&kv.value);
                (bytes, admitted) = (bytes + kv_bytes(&kv), admitted + 1);
                kvs.push(kv);
            }
            let is_full = bytes > bytes_max + bytes_max / 4;
            if kvs.len() / 2 > limit || is_full {
                // The sort is stable, so sorting in rounds gives the same order.
                plan.sort(&mut kvs);
                kvs.truncate(limit);
                bytes = kvs.iter().map(kv_bytes).sum();
                if bytes > bytes_max {
                    bytes = usize::MAX;
                    return ControlFlow::Break(());
                }
            }
            continue_if(!stops_early || admitted <= limit)
        })?;
        if bytes == usize::MAX {
            return Ok(None);
        }
        plan.sort(&mut kvs);
        kvs.truncate(limit);
        for kv in kvs.iter_mut().filter(|_| request.keys_only) {
            kv.value = Bytes::new();
        }
        scan.count_only = true;
        Ok(Some(RangeResponse {
            header: header(newest),
            kvs,
            more: admitted > limit,
            count: self.range(&scan, newest)?.count,
        }))
    }

    /// About the bytes of the response to a range. It stops counting above `bytes_max`.
    pub(crate) fn response_bytes(
        &self,
        request: &RangeRequest,
        newest: i64,
        bytes_max: usize,
    ) -> Result<usize, EngineError> {
        if request.range_end.is_empty() {
            return Ok(self.range(request, newest)?.kvs.iter().map(kv_bytes).sum());
        }
        let (plan, mut left, mut bytes) = (Plan::of(request), limit_of(request), 0);
        self.visit(request, newest, left, |kv| {
            if plan.admits(&kv) {
                (bytes, left) = (bytes + kv_bytes(&kv), left - 1);
            }
            continue_if(left > 0 && bytes <= bytes_max)
        })?;
        Ok(bytes)
    }
}
