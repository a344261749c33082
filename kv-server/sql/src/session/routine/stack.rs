//! Keeps the thread's stack shallow, however deeply routines call each other.
//!
//! Nested futures are polled and dropped recursively. So a call that finds the stack deep does not become a part of its caller's future.
//! It moves the session's context into a future of its own, a *segment*, and hands that to the outermost call. The outermost call polls
//! only the newest segment. The caller holds an empty stand-in for the context meanwhile, and is not polled.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use flotilla_sql_store::Pending;
use flotilla_sql_types::Result;

use super::{call, calls};
use crate::txn::{Context, Invocation, Returned};

/// A call that starts this far below the outermost one begins a segment.
const SEGMENT_BYTES: usize = 128 << 10;

#[derive(Default)]
pub(super) struct Stack {
    shared: Arc<Shared>,
    stand_in: Option<Box<Context>>,
}

#[derive(Default)]
struct Shared {
    /// The address of the stack in the current poll of the outermost call.
    base: AtomicUsize,
    new_segment: Mutex<Option<Pending<'static, ()>>>,
}

fn exchange<T>(slot: &Mutex<Option<T>>, new: Option<T>) -> Option<T> {
    std::mem::replace(
        &mut slot.lock().unwrap_or_else(PoisonError::into_inner),
        new,
    )
}

fn stack_address() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

pub(super) fn run(cx: &mut Context, invocation: Invocation) -> Pending<'_, Result<Returned>> {
    if cx.routines.depth == 0 {
        Box::pin(outermost(cx, invocation))
    } else if calls(cx)
        .stack
        .shared
        .base
        .load(Relaxed)
        .abs_diff(stack_address())
        < SEGMENT_BYTES
    {
        Box::pin(call(cx, invocation))
    } else {
        Box::pin(in_segment(cx, invocation))
    }
}

async fn outermost(cx: &mut Context, invocation: Invocation) -> Result<Returned> {
    let shared = calls(cx).stack.shared.clone();
    let mut first = pin!(call(cx, invocation));
    let mut segments: Vec<Pending<'static, ()>> = Vec::new();
    poll_fn(|task| {
        shared.base.store(stack_address(), Relaxed);
        loop {
            if let Some(newest) = segments.last_mut() {
                if newest.as_mut().poll(task).is_ready() {
                    segments.pop();
                    continue;
                }
            } else if let ready @ Poll::Ready(_) = first.as_mut().poll(task) {
                return ready;
            }
            match exchange(&shared.new_segment, None) {
                Some(segment) => segments.push(segment),
                None => return Poll::Pending,
            }
        }
    })
    .await
}

async fn in_segment(cx: &mut Context, invocation: Invocation) -> Result<Returned> {
    let stack = &mut calls(cx).stack;
    let (shared, stand_in) = (stack.shared.clone(), stack.stand_in.take());
    let mut moved =
        stand_in.unwrap_or_else(|| Box::new(Context::new(cx.shared.clone(), "", "", 0)));
    std::mem::swap(cx, &mut moved);
    let outcome = Arc::new(Mutex::new(None));
    let sender = outcome.clone();
    let segment = async move {
        let result = call(&mut moved, invocation).await;
        exchange(&sender, Some((moved, result)));
    };
    exchange(&shared.new_segment, Some(Box::pin(segment)));
    let (mut moved, result) =
        poll_fn(|_| exchange(&outcome, None).map_or(Poll::Pending, Poll::Ready)).await;
    std::mem::swap(cx, &mut moved);
    calls(cx).stack.stand_in = Some(moved);
    result
}
