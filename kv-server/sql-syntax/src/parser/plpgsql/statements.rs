//! The statements that contain no others.

use super::Compiler;
use crate::ast::{FetchDirection, StatementKind};
use crate::error::{FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR};
use crate::lexer::Kind;
use crate::plpgsql::{Fetch, FragmentId, Instruction, Query, Raise, Returns, Selector, Slot};

const DATATYPE_MISMATCH: &str = "42804";
const STACKED_ITEMS: &str = "returned_sqlstate message_text pg_exception_detail pg_exception_hint pg_exception_context column_name \
    constraint_name pg_datatype_name table_name schema_name pg_context";

/// Splits the format of `RAISE` at its placeholders.
fn format_parts(format: &str) -> Vec<String> {
    let (mut parts, mut part, mut letters) = (Vec::new(), String::new(), format.chars().peekable());
    while let Some(letter) = letters.next() {
        if letter == '%' && letters.next_if_eq(&'%').is_none() {
            parts.push(std::mem::take(&mut part));
        } else {
            part.push(letter);
        }
    }
    parts.push(part);
    parts
}

impl Compiler<'_> {
    pub(super) fn at_assignment(&self) -> bool {
        matches!(self.input.peek(self.input.name_length()), ":=" | "=" | "[")
    }

    pub(super) fn simple_statement(&mut self) -> Result<()> {
        let is_assignment = self.at_assignment();
        let keywords = "null get exit continue return raise assert perform execute open fetch move close commit rollback";
        let (place, instruction) = match if is_assignment {
            None
        } else {
            self.one_of(keywords)
        } {
            None if is_assignment => ("at assignment", self.assignment()?),
            None if self.input.word == "call" => ("at CALL", self.embedded()?),
            None => ("at SQL statement", self.embedded()?),
            Some("null") => return Ok(()),
            Some("get") => return self.diagnostics(),
            Some("exit") => ("at EXIT", self.exit(true)?),
            Some("continue") => ("at CONTINUE", self.exit(false)?),
            Some("return") => self.any_return()?,
            Some("raise") => ("at RAISE", self.raise()?),
            Some("assert") => {
                let condition = self.expression(&[","])?;
                let message = self
                    .input
                    .eat(",")
                    .then(|| self.expression(&[]))
                    .transpose()?;
                ("at ASSERT", Instruction::Assert(condition, message))
            }
            Some("perform") => ("at PERFORM", Instruction::Perform(self.expression(&[])?)),
            Some("execute") => ("at EXECUTE", self.execute()?),
            Some("open") => {
                let cursor = self.cursor()?;
                ("at OPEN", self.open_cursor(cursor, "at OPEN")?)
            }
            Some("fetch") => ("at FETCH", self.fetch(false)?),
            Some("move") => ("at MOVE", self.fetch(true)?),
            Some("close") => ("at CLOSE", Instruction::Close(self.cursor()?)),
            Some(word) => {
                let is_commit = word == "commit";
                let is_chained = matches!(
                    self.input.end_transaction(true)?,
                    StatementKind::Commit { is_chained: true }
                );
                (
                    if is_commit {
                        "at COMMIT"
                    } else {
                        "at ROLLBACK"
                    },
                    Instruction::EndTransaction {
                        is_commit,
                        is_chained,
                    },
                )
            }
        };
        self.emit(place, instruction);
        Ok(())
    }

    fn assignment(&mut self) -> Result<Instruction> {
        let mut target = self.target()?;
        while let Some(word) = self.one_of("[ .") {
            self.input.wrap()?;
            target.path.push(if word == "." {
                Selector::Field(self.input.label()?.text)
            } else {
                self.input.refuse(":", "assigning to a slice")?;
                let index = self.expression(&["]", ":"])?;
                self.input.refuse(":", "assigning to a slice")?;
                self.input.expect("]").map(|()| Selector::Element(index))?
            });
        }
        self.input.either(":=", "=")?;
        Ok(Instruction::Assign(target, self.expression(&[])?))
    }

    /// An SQL statement, from which this removes `INTO`.
    fn embedded(&mut self) -> Result<Instruction> {
        let (mut text, mut targets, mut is_strict) = (String::new(), Vec::new(), false);
        let (mut start, mut previous, mut atomic_depth) = (self.input.offset(), "", 0_usize);
        while self.input.word != ";" || atomic_depth > 0 {
            match (previous, self.input.word) {
                _ if matches!(self.input.kind(), Kind::End | Kind::Fault(_)) => {
                    return self.input.unexpected();
                }
                ("insert" | "merge" | "." | "as", _) => {}
                ("begin", "atomic") => atomic_depth += 1,
                (_, "case") if atomic_depth > 0 => atomic_depth += 1,
                (_, "end") => atomic_depth = atomic_depth.saturating_sub(1),
                (_, "into") if !targets.is_empty() => {
                    return self.error(SYNTAX_ERROR, "INTO specified more than once");
                }
                (_, "into") => {
                    let into = self.input.offset();
                    previous = self.input.advance();
                    (is_strict, targets) = (self.input.eat("strict"), self.targets()?);
                    text = self.input.text[start..into].to_owned()
                        + &" ".repeat(self.input.offset() - into);
                    start = self.input.offset();
                    continue;
                }
                _ => {}
            }
            previous = self.input.advance();
        }
        text += &self.input.text[start..self.input.offset()];
        Ok(Instruction::Run {
            query: Query::Static(self.fragment("", text.trim_end())?),
            targets,
            is_strict,
        })
    }

    fn using(&mut self) -> Result<Vec<FragmentId>> {
        let mut values = Vec::new();
        while self
            .input
            .eat(if values.is_empty() { "using" } else { "," })
        {
            values.push(self.expression(&[",", "into", "loop"])?);
        }
        Ok(values)
    }

    /// Compiles the text after `EXECUTE`, up to any `INTO`.
    pub(super) fn dynamic(&mut self) -> Result<Query> {
        Ok(Query::Dynamic(
            self.expression(&["using", "into", "loop"])?,
            self.using()?,
        ))
    }

    fn query(&mut self) -> Result<Query> {
        if self.input.eat("execute") {
            self.dynamic()
        } else {
            self.sql().map(Query::Static)
        }
    }

    fn execute(&mut self) -> Result<Instruction> {
        let (mut query, mut targets, mut is_strict) = (self.dynamic()?, Vec::new(), false);
        if self.input.eat("into") {
            (is_strict, targets) = (self.input.eat("strict"), self.targets()?);
        }
        if let Query::Dynamic(_, values) = &mut query
            && values.is_empty()
        {
            *values = self.using()?;
        }
        Ok(Instruction::Run {
            query,
            targets,
            is_strict,
        })
    }

    fn any_return(&mut self) -> Result<(&'static str, Instruction)> {
        let (returns, returns_set) = (self.signature.returns, self.signature.returns_set);
        let is_variable = !returns_set
            && self
                .names
                .find(self.scope, &[self.input.word.to_owned()], &|_| false)
                .is_some();
        let form = if is_variable {
            None
        } else {
            self.one_of("next query")
        };
        let problem = match (form, returns, self.input.word == ";") {
            (Some("next"), ..) if !returns_set => "cannot use RETURN NEXT in a non-SETOF function",
            (Some(_), ..) if !returns_set => "cannot use RETURN QUERY in a non-SETOF function",
            (Some("query"), ..) => {
                return Ok(("at RETURN QUERY", Instruction::ReturnQuery(self.query()?)));
            }
            (Some(_), Returns::Outputs, true) => {
                return Ok(("at RETURN NEXT", Instruction::ReturnNext(None)));
            }
            (Some(_), Returns::Outputs, false) => {
                "RETURN NEXT cannot have a parameter in function with OUT parameters"
            }
            (Some(_), ..) => {
                return Ok((
                    "at RETURN NEXT",
                    Instruction::ReturnNext(Some(self.expression(&[])?)),
                ));
            }
            (None, _, false) if returns_set => {
                "RETURN cannot have a parameter in function returning set"
            }
            (None, Returns::Value | Returns::Trigger, _) if !returns_set => {
                return Ok((
                    "at RETURN",
                    Instruction::Return(Some(self.expression(&[])?)),
                ));
            }
            (None, _, true) => return Ok(("at RETURN", Instruction::Return(None))),
            (None, Returns::Procedure, _) => {
                return self.error(
                    SYNTAX_ERROR,
                    "RETURN cannot have a parameter in a procedure",
                );
            }
            (None, Returns::Outputs, _) => {
                "RETURN cannot have a parameter in function with OUT parameters"
            }
            (None, ..) => "RETURN cannot have a parameter in function returning void",
        };
        self.error(DATATYPE_MISMATCH, problem)
    }

    fn raise(&mut self) -> Result<Instruction> {
        if self.input.word == ";" {
            return Ok(Instruction::Reraise);
        }
        let level = self
            .one_of("exception warning notice info log debug")
            .unwrap_or("exception");
        let mut raise = Raise {
            level,
            ..Raise::default()
        };
        if self.input.kind() == Kind::String {
            raise.format = format_parts(&self.input.string()?);
            while self.input.eat(",") {
                raise.arguments.push(self.expression(&[",", "using"])?);
            }
            if raise.arguments.len() + 1 != raise.format.len() {
                let amount = if raise.arguments.len() < raise.format.len() {
                    "few"
                } else {
                    "many"
                };
                return self.error(
                    SYNTAX_ERROR,
                    &format!("too {amount} parameters specified for RAISE"),
                );
            }
        } else if self.input.word != "using" {
            raise.condition = Some(self.condition()?);
        }
        while self.input.eat(if raise.options.is_empty() {
            "using"
        } else {
            ","
        }) {
            let Some(option) =
                self.one_of("errcode message detail hint column constraint datatype table schema")
            else {
                return self.error(SYNTAX_ERROR, "unrecognized RAISE statement option");
            };
            self.input.either(":=", "=")?;
            raise.options.push((option, self.expression(&[","])?));
        }
        Ok(Instruction::Raise(Box::new(raise)))
    }

    fn diagnostics(&mut self) -> Result<()> {
        let is_stacked = self.one_of("current stacked") == Some("stacked");
        let (place, items) = if is_stacked {
            ("at GET STACKED DIAGNOSTICS", STACKED_ITEMS)
        } else {
            ("at GET DIAGNOSTICS", "row_count pg_context")
        };
        self.input.expect("diagnostics")?;
        loop {
            let target = self.target()?;
            self.input.either(":=", "=")?;
            let Some(item) = self.one_of(items) else {
                return self.error(
                    SYNTAX_ERROR,
                    &format!(
                        "diagnostics item {} is not allowed {place}",
                        self.input.word.to_ascii_uppercase()
                    ),
                );
            };
            self.emit(
                place,
                Instruction::Diagnostic {
                    target,
                    item,
                    is_stacked,
                },
            );
            if !self.input.eat(",") {
                return Ok(());
            }
        }
    }

    fn cursor(&mut self) -> Result<Slot> {
        match self.variable() {
            Some(slot) => Ok(slot),
            None => self.error(
                SYNTAX_ERROR,
                &format!("\"{}\" is not a known variable", self.input.word),
            ),
        }
    }

    /// Emits the assignments of a cursor's arguments, and returns the instruction that opens it.
    pub(super) fn open_cursor(&mut self, cursor: Slot, place: &'static str) -> Result<Instruction> {
        let Some(bound) = self.cursors.get(&cursor).cloned() else {
            let scrolls = self.scrolls();
            self.input.expect("for")?;
            return Ok(Instruction::Open {
                cursor,
                query: self.query()?,
                scrolls,
            });
        };
        let (name, mut values) = (
            self.program.variables[cursor].name.clone(),
            vec![None; bound.parameters.len()],
        );
        for position in 0..values.len() {
            if !self.input.eat(if position == 0 { "(" } else { "," }) {
                return self.error(
                    SYNTAX_ERROR,
                    &format!("not enough arguments for cursor \"{name}\""),
                );
            }
            let mut at = position;
            if self.input.peek(1) == ":=" {
                let given = self.identifier()?;
                self.input.advance();
                at = match bound
                    .parameters
                    .iter()
                    .position(|slot| self.program.variables[*slot].name == given)
                {
                    Some(at) => at,
                    None => {
                        return self.error(
                            SYNTAX_ERROR,
                            &format!("cursor \"{name}\" has no argument named \"{given}\""),
                        );
                    }
                };
            }
            if values[at].replace(self.expression(&[",", ")"])?).is_some() {
                return self.error(
                    SYNTAX_ERROR,
                    &format!("value for a parameter of cursor \"{name}\" specified more than once"),
                );
            }
        }
        if !values.is_empty() && !self.input.eat(")") {
            return self.error(
                SYNTAX_ERROR,
                &format!("too many arguments for cursor \"{name}\""),
            );
        }
        for (slot, value) in bound
            .parameters
            .into_iter()
            .zip(values.into_iter().flatten())
        {
            self.emit(place, Instruction::Assign(slot.into(), value));
        }
        Ok(Instruction::Open {
            cursor,
            query: Query::Static(bound.query),
            scrolls: bound.scrolls,
        })
    }

    fn fetch(&mut self, is_move: bool) -> Result<Instruction> {
        use FetchDirection::{Absolute, Backward, Forward, Relative};
        let at_cursor = |it: &Self| matches!(it.input.peek(it.input.name_length()), "into" | ";");
        let word = if at_cursor(self) {
            Some("next")
        } else {
            self.one_of("next prior first last absolute relative forward backward")
        };
        let can_count = !matches!(word, Some("next" | "prior" | "first" | "last"));
        let is_single = !can_count || matches!(word, Some("absolute" | "relative"));
        let rows = if !is_single && self.input.eat("all") {
            i64::MAX
        } else {
            1
        };
        let has_count = can_count
            && (is_single || !(matches!(self.input.word, "from" | "in") || at_cursor(self)));
        let count = has_count
            .then(|| self.expression(&["from", "in"]))
            .transpose()?;
        let direction = match word {
            Some("first" | "absolute") => Absolute(1),
            Some("last") => Absolute(-1),
            Some("relative") => Relative(1),
            Some("prior" | "backward") => Backward(rows),
            _ => Forward(rows),
        };
        self.one_of("from in");
        let (cursor, mut targets) = (self.cursor()?, Vec::new());
        if !is_move {
            self.input.expect("into")?;
            targets = self.targets()?;
            if !is_single && (has_count || rows > 1) {
                return self.error(
                    FEATURE_NOT_SUPPORTED,
                    "FETCH statement cannot return multiple rows",
                );
            }
        }
        Ok(Instruction::Fetch(Fetch {
            cursor,
            direction,
            count,
            targets,
        }))
    }
}
