//! The interpreter of functions, procedures and `DO`. `docs/internals/routines.md` has the design.
//!
//! A call runs in a [`Frame`], which has the variables and the prepared fragments of one routine. The session keeps finished frames, so
//! the next call of that routine parses and plans nothing.

mod appends;
mod control;
mod exceptions;
mod fragments;
mod frame;
mod results;
mod stack;
mod statements;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_store::Pending;
use flotilla_sql_types::{Error, Result, Value, code};

use crate::schema::routine::Language;
use crate::txn::{Context, Invocation, Purpose, Returned, RoutineCall, is_restart};
use frame::{Frame, Position};

/// The most calls in progress in one session.
const CALL_DEPTH_MAX: usize = 1000;
/// The most finished frames that a session keeps.
const IDLE_FRAMES_MAX: usize = 256;

/// The interpreter's part of a session.
#[derive(Default)]
struct Calls {
    /// By the oids of the routine and of the trigger.
    #[expect(clippy::vec_box, reason = "a call takes its frame without copying it")]
    idle: BTreeMap<(u32, u32), Vec<Box<Frame>>>,
    idle_count: usize,
    /// One for each call in progress, outermost first.
    positions: Vec<Position>,
    stack: stack::Stack,
    /// The last error that `RAISE` gave a `DATATYPE`, for which an [`Error`] has no field: its message, and that name.
    datatype: Option<(String, String)>,
}

#[inline]
fn calls(cx: &mut Context) -> &mut Calls {
    let any = cx
        .routines
        .calls
        .get_or_insert_with(|| Box::new(Calls::default()));
    any.downcast_mut()
        .expect("only this function fills the slot")
}

pub(super) fn invoke(cx: &mut Context, invocation: Invocation) -> Pending<'_, Result<Returned>> {
    if cx.routines.depth >= CALL_DEPTH_MAX {
        let error = Error::new(code::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
            .hint(format!("Functions and triggers can nest {CALL_DEPTH_MAX} levels deep. Look for a recursion without end."));
        return Box::pin(std::future::ready(Err(error)));
    }
    stack::run(cx, invocation)
}

/// Runs a routine with its role and its settings, while the caller's statement waits.
async fn call(
    cx: &mut Context,
    Invocation {
        call,
        arguments,
        purpose,
    }: Invocation,
) -> Result<Returned> {
    let (routine, is_validation) = (&call.routine, matches!(purpose, Purpose::Validation));
    let (may_commit, firing) = match purpose {
        Purpose::Call { .. } if routine.is_strict && arguments.iter().any(Value::is_null) => {
            return Ok(Returned::default());
        }
        Purpose::Call { may_commit } => (
            may_commit && !routine.is_security_definer && routine.settings.is_empty(),
            None,
        ),
        Purpose::Trigger(firing) => (false, Some(firing)),
        Purpose::Validation => (false, None),
    };
    let key = (
        call.named.oid,
        firing
            .as_ref()
            .map_or(0, |it| it.table.triggers[it.trigger].oid),
    );
    if cx.has_lost_present() {
        Box::pin(cx.follow_privileges()).await?;
    }
    // A trigger needs the privilege only when it is created.
    if firing.is_none() && !is_validation {
        cx.catalog().check_execute(key.0)?;
    }
    if routine.is_security_definer && cx.catalog().routine(key.0).is_none() {
        return Err(Error::new(
            code::UNDEFINED_FUNCTION,
            format!("function {} was dropped", call.named.name),
        ));
    }
    cx.check_routine_current(key.0, routine)?;
    let caller = routine
        .is_security_definer
        .then(|| cx.run_as(Some(cx.catalog().owner_of(key.0))));
    let leave = |cx: &mut Context| {
        if let Some(caller) = caller {
            cx.run_as(caller);
        }
    };
    let settings = (!routine.settings.is_empty())
        .then(|| cx.override_settings(&routine.settings))
        .transpose()
        .inspect_err(|_| leave(cx))?;
    let (outer, commits) = (cx.suspend(firing), cx.routines.commits);
    let result = async {
        let mut frame = match take_idle(cx, key, &call) {
            Some(frame) => frame,
            None => Box::pin(Frame::new(&call, cx)).await?,
        };
        if is_validation || key.0 == 0 {
            Box::pin(frame.validate(cx)).await?;
        }
        if is_validation {
            return Ok(Returned::default());
        }
        frame.may_commit = may_commit && routine.language == Language::Plpgsql;
        let result = frame.run(arguments, cx).await;
        keep_idle(cx, key, frame);
        result
    }
    .await;
    cx.resume(outer);
    let restored = settings.map_or(Ok(()), |outer| {
        cx.restore_settings(outer, &routine.settings)
    });
    leave(cx);
    match result {
        Err(error) if is_restart(&error) && cx.routines.commits != commits => Err(Error::new(
            code::SERIALIZATION_FAILURE,
            "could not serialize access due to concurrent update",
        )),
        Err(error) => Err(error.without_position()),
        Ok(returned) => restored.map(|()| returned),
    }
}

fn take_idle(cx: &mut Context, key: (u32, u32), call: &Arc<RoutineCall>) -> Option<Box<Frame>> {
    let (catalog, calls) = (Arc::as_ptr(cx.catalog()), calls(cx));
    let frames = calls.idle.get_mut(&key)?;
    let at = frames
        .iter()
        .rposition(|frame| frame.serves(call, catalog))?;
    calls.idle_count -= 1;
    Some(frames.swap_remove(at))
}

fn keep_idle(cx: &mut Context, key: (u32, u32), frame: Box<Frame>) {
    let calls = calls(cx);
    if calls.idle_count >= IDLE_FRAMES_MAX {
        (calls.idle, calls.idle_count) = Default::default();
    }
    if key.0 != 0 && !frame.is_outdated {
        calls.idle_count += 1;
        calls.idle.entry(key).or_default().push(frame);
    }
}
