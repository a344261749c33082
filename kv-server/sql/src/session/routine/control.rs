//! The interpreter's main loop, jumps, and the loops of a routine.

use std::ops::Range;

use flotilla_sql_store::Pending;
use flotilla_sql_syntax::ast::FetchDirection;
use flotilla_sql_syntax::plpgsql::{
    Address, FragmentId, Instruction, Iteration, Program, Slot, Target,
};
use flotilla_sql_types::shape;
use flotilla_sql_types::{Array, Error, NO_MODIFIER, Result, Shape, Type, Value, budget, code};

use super::frame::{Frame, position};
use crate::session::cursors;
use crate::session::portal::{Rows, state};
use crate::txn::{Context, Savepoint};

/// The number of quick steps between two checks for a cancel, and how many of them any other step counts as.
const STEPS_PER_CHECK: usize = 4096;
const FULL_STEP: usize = 128;
/// The rows that a loop reads ahead.
const LOOP_ROWS: usize = 256;

/// State that lasts while the routine stays within some steps.
pub(super) struct Region {
    pub(super) steps: Range<Address>,
    pub(super) state: State,
    /// Whether a loop has had an iteration.
    has_run: bool,
}

pub(super) enum State {
    Range {
        next: i64,
        last: i64,
        step: i64,
    },
    Rows(Box<Rows>, Shape),
    Cursor(String),
    Array {
        elements: Array,
        next: usize,
        ty: Type,
    },
    /// The body of a block with handlers.
    Protected(Box<Savepoint>),
    /// A handler, with its error.
    Caught(Error),
}

impl Frame {
    pub(super) fn enter(&mut self, end: Address, state: State) {
        self.regions.push(Region {
            steps: self.next..end,
            state,
            has_run: false,
        });
    }

    #[inline]
    pub(super) fn jump(&mut self, to: Address, cx: &mut Context) {
        self.next = to;
        while self
            .regions
            .last()
            .is_some_and(|region| !region.steps.contains(&to))
        {
            self.leave(cx);
        }
    }

    fn leave(&mut self, cx: &mut Context) {
        let Some(region) = self.regions.pop() else {
            return;
        };
        match region.state {
            State::Protected(savepoint) => return cx.release(&savepoint),
            State::Caught(_) => return,
            State::Cursor(name) => drop(state(cx).portals.remove(&name)),
            State::Range { .. } | State::Rows(..) | State::Array { .. } => {}
        }
        self.set_found(region.has_run);
    }

    pub(super) async fn interpret(&mut self, program: &Program, cx: &mut Context) -> Result<Value> {
        let mut work = 0;
        loop {
            self.follow_catalog(cx);
            while work < STEPS_PER_CHECK && self.quick_step(program, cx).is_some() {
                work += 1;
            }
            if work >= STEPS_PER_CHECK {
                work = 0;
                budget::check()?;
                cx.checkpoint().await?;
                continue;
            }
            position(cx).address = self.next;
            let step = program.steps.get(self.next).map(|step| &step.instruction);
            if !self.appended.is_empty() {
                self.complete_arrays_for(step);
            }
            (self.next, work) = (self.next + 1, work + FULL_STEP);
            let result = match step {
                None | Some(Instruction::Return(None)) => self.implicit_result().map(Some),
                Some(Instruction::Return(Some(value))) => self.result(*value, cx).await.map(Some),
                Some(Instruction::Result(statement)) => {
                    self.sql_result(*statement, cx).await.map(Some)
                }
                Some(Instruction::Assign(target, value)) => {
                    self.assign(target, *value, cx).await.map(|()| None)
                }
                Some(&Instruction::Branch(condition, wanted, to)) => {
                    self.condition(condition, cx).await.map(|holds| {
                        self.jump(if holds == wanted { to } else { self.next }, cx);
                        None
                    })
                }
                Some(other) => self.other_step(other, cx).await.map(|()| None),
            };
            match result {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => {}
                Err(error) => self.catch(error, program, cx)?,
            }
        }
    }

    /// Runs the next step if it neither waits nor fails. Otherwise it changes no variable.
    #[inline]
    fn quick_step(&mut self, program: &Program, cx: &mut Context) -> Option<()> {
        let mut next = self.next + 1;
        match &program.steps.get(self.next)?.instruction {
            Instruction::Jump(to) => next = *to,
            Instruction::Branch(condition, wanted, to) => {
                let plain = self.plain_expression(*condition);
                let holds = match plain.and_then(|it| it.quick_condition(&self.values)) {
                    Some(holds) => holds,
                    None => {
                        self.pure_value(*condition, (Type::BOOL, NO_MODIFIER), cx)?
                            .as_bool()
                            == Some(true)
                    }
                };
                if holds == *wanted {
                    next = *to;
                }
            }
            Instruction::Assign(Target { slot, path }, value) if path.is_empty() => {
                let to = self.declared[*slot];
                let plain = self.plain_expression(*value).filter(|_| to.0.is_integer());
                match plain.and_then(|it| it.quick_integer(&self.values)) {
                    Some(number) => self.values[*slot] = Value::Int(number),
                    // An array may grow in place.
                    None if self.values[*slot].as_array().is_some() => return None,
                    None => {
                        let value = self.pure_value(*value, to, cx)?;
                        self.put_whole(*slot, (value, to.0)).ok()?;
                    }
                }
            }
            Instruction::Clear(slot)
                if self.declared[*slot].1 >= NO_MODIFIER && self.appended.is_empty() =>
            {
                (self.values[*slot], self.actual[*slot]) = (Value::Null, self.declared[*slot].0);
            }
            Instruction::Next(targets) => {
                let region = self.regions.last_mut()?;
                let State::Range {
                    next: counter,
                    last,
                    step,
                } = &mut region.state
                else {
                    return None;
                };
                if (*last - *counter) * step.signum() < 0 {
                    next = region.steps.end;
                } else {
                    (self.values[targets[0].slot], region.has_run) = (Value::Int(*counter), true);
                    *counter += *step;
                }
            }
            Instruction::Try { handlers, .. } => {
                self.next = next;
                self.enter(handlers[0].1, State::Protected(Box::new(cx.savepoint())));
            }
            _ => return None,
        }
        self.jump(next, cx);
        Some(())
    }

    fn other_step<'a>(
        &'a mut self,
        instruction: &'a Instruction,
        cx: &'a mut Context,
    ) -> Pending<'a, Result<()>> {
        let error = match instruction {
            Instruction::Clear(slot) => return Box::pin(self.clear(*slot, cx)),
            Instruction::Loop(iteration, end) => {
                return Box::pin(self.start_loop(iteration, *end, cx));
            }
            Instruction::Next(targets) => return Box::pin(self.iterate(targets, cx)),
            Instruction::ReturnNext(value) => return Box::pin(self.return_next(*value, cx)),
            Instruction::ReturnQuery(query) => return Box::pin(self.return_query(query, cx)),
            Instruction::Raise(raise) => return Box::pin(self.raise(raise, cx)),
            Instruction::Assert(condition, message) => {
                return Box::pin(self.assert(*condition, *message, cx));
            }
            Instruction::Perform(statement) => return Box::pin(self.perform(*statement, cx)),
            Instruction::Run {
                query,
                targets,
                is_strict,
            } => return Box::pin(self.run_statement(query, targets, *is_strict, cx)),
            Instruction::Diagnostic {
                target,
                item,
                is_stacked,
            } => return Box::pin(self.diagnostic(target, item, *is_stacked, cx)),
            Instruction::Open {
                cursor,
                query,
                scrolls,
            } => return Box::pin(self.open(*cursor, query, *scrolls, cx)),
            Instruction::Fetch(fetch) => return Box::pin(self.fetch(fetch, cx)),
            Instruction::Close(cursor) => {
                return Box::pin(std::future::ready(
                    self.cursor_name(*cursor)
                        .and_then(|name| cursors::close(cx, &name)),
                ));
            }
            Instruction::EndTransaction {
                is_commit,
                is_chained,
            } => return Box::pin(self.end_transaction(*is_commit, *is_chained, cx)),
            Instruction::Reraise => self
                .caught("RAISE without parameters")
                .cloned()
                .unwrap_or_else(|error| error),
            Instruction::CaseNotFound => {
                Error::new("20000", "case not found").hint("CASE statement is missing ELSE part.")
            }
            _ => Error::internal("a step of a routine was not run"),
        };
        Box::pin(std::future::ready(Err(error)))
    }

    async fn clear(&mut self, slot: Slot, cx: &mut Context) -> Result<()> {
        self.store(&slot.into(), Value::Null, self.declared[slot].0, cx)
            .await
    }

    /// Evaluates a number that must not be null. `what` is for the error.
    pub(super) async fn integer(
        &mut self,
        id: FragmentId,
        what: &str,
        cx: &mut Context,
    ) -> Result<i64> {
        let value = self
            .evaluate(id, Some((Type::INT4, NO_MODIFIER)), cx)
            .await?
            .0;
        value.as_int().ok_or_else(|| {
            Error::new(
                code::NULL_VALUE_NOT_ALLOWED,
                format!("{what} cannot be null"),
            )
        })
    }

    async fn start_loop(
        &mut self,
        iteration: &Iteration,
        end: Address,
        cx: &mut Context,
    ) -> Result<()> {
        let state = match iteration {
            Iteration::Range {
                bounds,
                step,
                is_reverse,
            } => {
                let next = self
                    .integer(bounds[0], "lower bound of FOR loop", cx)
                    .await?;
                let last = self
                    .integer(bounds[1], "upper bound of FOR loop", cx)
                    .await?;
                let step = match step {
                    Some(step) => self.integer(*step, "BY value of FOR loop", cx).await?,
                    None => 1,
                };
                if step <= 0 {
                    return Err(Error::new(
                        code::INVALID_PARAMETER_VALUE,
                        "BY value of FOR loop must be greater than zero",
                    ));
                }
                State::Range {
                    next,
                    last,
                    step: if *is_reverse { -step } else { step },
                }
            }
            Iteration::Query(query) => {
                let rows = self.rows_of(query, cx).await?;
                let shape = self.shapes.of(&rows.columns);
                State::Rows(rows, shape)
            }
            Iteration::Cursor(cursor) => State::Cursor(self.cursor_name(*cursor)?),
            Iteration::Array { array, slice } => {
                let (value, ty) = self.evaluate(*array, None, cx).await?;
                self.array_loop(value, ty, *slice)?
            }
        };
        self.enter(end, state);
        Ok(())
    }

    fn array_loop(&self, value: Value, ty: Type, slice: i64) -> Result<State> {
        let takes_array = matches!(&self.compiled.program.steps[self.next].instruction,
            Instruction::Next(targets) if targets[0].path.is_empty() && self.declared[targets[0].slot].0.element().is_some());
        let dimensions = shape::lengths(&value).len();
        let (code, text) = match (value, ty.element()) {
            (Value::Null, _) => (
                code::NULL_VALUE_NOT_ALLOWED,
                "FOREACH expression must not be null".to_owned(),
            ),
            (Value::Array(_), _) if slice > dimensions as i64 => (
                "2202E",
                format!("slice dimension ({slice}) is out of the valid range 0..{dimensions}"),
            ),
            (Value::Array(elements), Some(element)) => match (slice, takes_array) {
                (0, false) => {
                    return Ok(State::Array {
                        elements,
                        next: 0,
                        ty: element,
                    });
                }
                (0, true) => (
                    code::DATATYPE_MISMATCH,
                    "FOREACH loop variable must not be of an array type".to_owned(),
                ),
                (_, true) => {
                    return Ok(State::Array {
                        elements: shape::parts(&Value::Array(elements), slice as usize).into(),
                        next: 0,
                        ty,
                    });
                }
                (_, false) => (
                    code::DATATYPE_MISMATCH,
                    "FOREACH ... SLICE loop variable must be of an array type".to_owned(),
                ),
            },
            _ => (
                code::DATATYPE_MISMATCH,
                format!("FOREACH expression must yield an array, not type {ty}"),
            ),
        };
        Err(Error::new(code, text))
    }

    async fn iterate(&mut self, targets: &[Target], cx: &mut Context) -> Result<()> {
        let region = self.regions.last_mut().expect("the loop has started");
        let end = region.steps.end;
        let (row, shape) = match &mut region.state {
            State::Rows(rows, shape) => (rows.next(LOOP_ROWS, cx).await?, shape.clone()),
            State::Cursor(name) => {
                let mut fetched =
                    Box::pin(cursors::fetch(cx, name, FetchDirection::Forward(1), false)).await?;
                (fetched.rows.pop()?, self.shapes.of(&fetched.columns))
            }
            State::Array { elements, next, ty } if *next < elements.len() => {
                let (element, ty) = (elements[*next].clone(), *ty);
                (*next, region.has_run) = (*next + 1, true);
                match (element, targets) {
                    (element, [only]) => return self.store(only, element, ty, cx).await,
                    (Value::Record(record), _) => {
                        (Some(record.values.clone()), record.shape.clone())
                    }
                    (Value::Null, _) => (Some(Vec::new()), Shape::default()),
                    _ => {
                        return Err(Error::new(
                            code::DATATYPE_MISMATCH,
                            "cannot assign non-composite value to a row variable",
                        ));
                    }
                }
            }
            _ => {
                self.jump(end, cx);
                return Ok(());
            }
        };
        let (is_over, is_first) = (row.is_none(), !region.has_run);
        region.has_run |= !is_over;
        if !is_over || is_first {
            self.store_row(targets, row, &shape, cx).await?;
        }
        if is_over {
            self.jump(end, cx);
        }
        Ok(())
    }
}
