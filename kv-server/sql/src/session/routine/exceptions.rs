//! Raises and catches errors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use flotilla_sql_syntax::plpgsql::{FragmentId, Instruction, Program, Raise, Target, is_sqlstate};
use flotilla_sql_types::{Error, Result, Type, Value, budget, code, reference, to_text};

use super::calls;
use super::control::State;
use super::frame::{Frame, position};
use crate::session::portal::close_since;
use crate::txn::{Context, error_size, is_restart};

const RAISE_EXCEPTION: &str = "P0001";
const ASSERT_FAILURE: &str = "P0004";
/// The most SQLSTATEs that routines can raise in the life of a process. An error refers to its code for ever.
const CUSTOM_CODES_MAX: usize = 100_000;
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const CONTEXT_BYTES_MAX: usize = 32 << 10;

/// The SQLSTATEs that a condition means.
pub(super) fn codes_of(condition: &str) -> Result<Vec<&str>> {
    match if is_sqlstate(condition) {
        vec![condition]
    } else {
        reference::condition_codes(condition)
    } {
        codes if codes.is_empty() => Err(Error::new(
            code::UNDEFINED_OBJECT,
            format!("unrecognized exception condition \"{condition}\""),
        )),
        codes => Ok(codes),
    }
}

fn code_to_raise(condition: &str) -> Result<&'static str> {
    static CODES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let (wanted, mut known) = (
        codes_of(condition)?[0],
        CODES.lock().unwrap_or_else(PoisonError::into_inner),
    );
    if let Some(code) = known.get(wanted) {
        return Ok(code);
    } else if known.len() >= CUSTOM_CODES_MAX {
        return Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!("routines can raise at most {CUSTOM_CODES_MAX} different SQLSTATEs"),
        ));
    }
    let code = &*String::leak(wanted.to_owned());
    known.insert(code);
    Ok(code)
}

fn handles(condition: &str, code: &str) -> bool {
    match condition {
        "others" => ![code::QUERY_CANCELED, ASSERT_FAILURE].contains(&code),
        _ => codes_of(condition).is_ok_and(|all| {
            all.iter()
                .any(|it| code.starts_with(it.strip_suffix("000").unwrap_or(it)))
        }),
    }
}

fn add_line(context: &mut Option<String>, line: &str) {
    match context {
        Some(text) if text.len() > CONTEXT_BYTES_MAX => {}
        Some(text) => text.extend(["\n", line]),
        None => *context = Some(line.to_owned()),
    }
}

/// Continues a context with the calls in progress, without the innermost `skipped` ones.
fn with_callers(mut context: Option<String>, skipped: usize, cx: &mut Context) -> Option<String> {
    calls(cx)
        .positions
        .iter()
        .rev()
        .skip(skipped)
        .for_each(|it| add_line(&mut context, &it.describe()));
    context
}

fn shortened(mut text: String) -> String {
    if text.len() > MESSAGE_BYTES_MAX {
        text = text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned() + "...";
    }
    text
}

impl Frame {
    /// Continues at the handler of an error, after rolling its block back. Fails if the routine has none.
    pub(super) fn catch(
        &mut self,
        mut error: Error,
        program: &Program,
        cx: &mut Context,
    ) -> Result<()> {
        let place = position(cx);
        if !matches!(
            program.steps.get(place.address).map(|it| &it.instruction),
            Some(Instruction::Reraise)
        ) {
            add_line(&mut error.context, &place.describe());
        }
        place.statement = None;
        // No handler can keep a statement alive that was cancelled, or that must start again.
        if let Err(mut cancel) = cx.cancel.check() {
            if !self.is_protected() {
                return Err(error);
            }
            // The client must not get an error that a handler might have caught.
            cancel.context = error.context.take();
            return Err(cancel);
        } else if is_restart(&error) {
            return Err(error);
        }
        while let Some(region) = self.regions.pop() {
            let (
                State::Protected(savepoint),
                Instruction::Try {
                    handlers,
                    state: slot,
                    end,
                },
            ) = (
                region.state,
                &program.steps[region.steps.start - 1].instruction,
            )
            else {
                continue;
            };
            let Some(handler) = handlers
                .iter()
                .find(|it| it.0.iter().any(|condition| handles(condition, error.code)))
            else {
                continue;
            };
            cx.catalog().name_types(&mut error.message);
            close_since(cx, &savepoint);
            cx.roll_back_to(&savepoint);
            cx.release(&savepoint);
            cx.routines.due = None;
            budget::release();
            error.message = shortened(std::mem::take(&mut error.message));
            (self.values[*slot], self.values[slot + 1], self.next) = (
                Value::text(error.code),
                Value::text(&error.message),
                handler.1,
            );
            self.count(slot + 1, error.message.len() + error_size(&error))?;
            self.enter(*end, State::Caught(error));
            return Ok(());
        }
        Err(error)
    }

    /// The error of the innermost handler. `statement` is for the failure.
    pub(super) fn caught(&self, statement: &str) -> Result<&Error> {
        let found = self.regions.iter().rev().find_map(|it| {
            if let State::Caught(error) = &it.state {
                Some(error)
            } else {
                None
            }
        });
        found.ok_or_else(|| {
            Error::new(
                "0Z002",
                format!("{statement} cannot be used outside an exception handler"),
            )
        })
    }

    /// The text of an expression's value, for a message.
    async fn text(&mut self, id: FragmentId, cx: &mut Context) -> Result<Option<String>> {
        let (value, ty) = self.evaluate(id, None, cx).await?;
        let _output = cx.hold_output(std::slice::from_ref(&value)).await?;
        Ok((!value.is_null()).then(|| shortened(to_text(ty, &value, &cx.types))))
    }

    pub(super) async fn raise(&mut self, raise: &Raise, cx: &mut Context) -> Result<()> {
        let mut options = BTreeMap::from_iter(
            raise
                .condition
                .clone()
                .map(|condition| ("errcode", condition)),
        );
        if let Some((first, rest)) = raise.format.split_first() {
            let mut message = first.clone();
            for (argument, text) in raise.arguments.iter().zip(rest) {
                let value = self.text(*argument, cx).await?;
                message = shortened(message + value.as_deref().unwrap_or("<NULL>") + text);
            }
            options.insert("message", message);
        }
        for &(name, value) in &raise.options {
            let value = self.text(value, cx).await?.ok_or_else(|| {
                Error::new(
                    code::NULL_VALUE_NOT_ALLOWED,
                    "RAISE statement option cannot be null",
                )
            })?;
            if options.insert(name, value).is_some() {
                return Err(Error::new(
                    code::SYNTAX_ERROR,
                    format!(
                        "RAISE option already specified: {}",
                        name.to_ascii_uppercase()
                    ),
                ));
            }
        }
        let mut take = |name| options.remove(name);
        let condition = take("errcode");
        let code = match (
            condition
                .as_deref()
                .filter(|it| *it != code::SUCCESSFUL_COMPLETION),
            raise.level,
        ) {
            (Some(condition), _) => code_to_raise(condition)?,
            (None, "exception") => RAISE_EXCEPTION,
            (None, "warning") => code::WARNING,
            (None, _) => code::SUCCESSFUL_COMPLETION,
        };
        let mut error = Error::new(
            code,
            take("message")
                .or(condition)
                .unwrap_or_else(|| code.to_owned()),
        )
        .routine("exec_stmt_raise");
        (error.detail, error.hint, error.schema) = (take("detail"), take("hint"), take("schema"));
        (error.table, error.column, error.constraint) =
            (take("table"), take("column"), take("constraint"));
        if raise.level == "exception" {
            calls(cx).datatype = take("datatype").map(|name| (error.message.clone(), name));
            return Err(error);
        }
        error.context = Some(position(cx).describe());
        cx.raise_notice(raise.level, error)
    }

    pub(super) async fn assert(
        &mut self,
        condition: FragmentId,
        message: Option<FragmentId>,
        cx: &mut Context,
    ) -> Result<()> {
        if cx.show("plpgsql.check_asserts")? == "off" || self.condition(condition, cx).await? {
            return Ok(());
        }
        let message = match message {
            Some(message) => self.text(message, cx).await?,
            None => None,
        };
        Err(Error::new(
            ASSERT_FAILURE,
            message.as_deref().unwrap_or("assertion failed"),
        ))
    }

    pub(super) async fn diagnostic(
        &mut self,
        target: &Target,
        item: &str,
        is_stacked: bool,
        cx: &mut Context,
    ) -> Result<()> {
        let error = is_stacked
            .then(|| self.caught("GET STACKED DIAGNOSTICS"))
            .transpose()?;
        let text = match (item, error) {
            ("pg_context", _) => with_callers(None, 0, cx),
            (_, None) => {
                return self
                    .store(
                        target,
                        Value::Int(self.row_count.cast_signed()),
                        Type::INT8,
                        cx,
                    )
                    .await;
            }
            (_, Some(error)) => match item {
                "returned_sqlstate" => Some(error.code.to_owned()),
                "message_text" => Some(error.message.clone()),
                "pg_exception_detail" => error.detail.clone(),
                "pg_exception_hint" => error.hint.clone(),
                "pg_exception_context" => with_callers(error.context.clone(), 1, cx),
                "column_name" => error.column.clone(),
                "constraint_name" => error.constraint.clone(),
                "table_name" => error.table.clone(),
                "schema_name" => error.schema.clone(),
                _ => calls(cx)
                    .datatype
                    .clone()
                    .filter(|it| it.0 == error.message)
                    .map(|it| it.1),
            },
        };
        self.store(
            target,
            Value::text(&text.unwrap_or_default()),
            Type::TEXT,
            cx,
        )
        .await
    }
}
