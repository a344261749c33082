//! Conditionals and loops.

use super::{Compiler, built_in};
use crate::error::{Result, SYNTAX_ERROR};
use crate::plpgsql::{Instruction, Iteration, Query, Target, VariableType};

/// The variable with the operand of `CASE`. No identifier without quotes can hide it.
const OPERAND: &str = "case operand";

impl Compiler<'_> {
    /// Compiles statements up to the word that ends their list.
    pub(super) fn statements(&mut self) -> Result<()> {
        while self.at_assignment()
            || !matches!(
                self.input.word,
                "end" | "else" | "elsif" | "elseif" | "when" | "exception"
            )
        {
            let (outer, label) = (self.input.enter(1)?, self.label()?);
            self.start_line();
            match self.input.word {
                "declare" | "begin" => self.block(label),
                "loop" | "while" | "for" | "foreach" => self.any_loop(label),
                _ if !label.is_empty() => self.input.unexpected(),
                "if" => self.conditional(),
                "case" => self.case(),
                _ => self.simple_statement(),
            }?;
            self.input.leave(outer);
            self.input.expect(";")?;
        }
        Ok(())
    }

    fn conditional(&mut self) -> Result<()> {
        let (mut exits, line) = (Vec::new(), self.line.0);
        while self.one_of("if elsif elseif").is_some() {
            let condition = self.expression_before("then")?;
            let test = self.emit("at IF", Instruction::Branch(condition, false, 0));
            self.program.steps[test].line = line;
            self.statements()?;
            exits.push(self.emit("", Instruction::Jump(0)));
            self.land(test);
        }
        if self.input.eat("else") {
            self.statements()?;
        }
        exits.into_iter().for_each(|exit| self.land(exit));
        self.input.expect_all("end if")
    }

    fn case(&mut self) -> Result<()> {
        const PLACE: &str = "at CASE";
        self.input.advance();
        let (outer, has_operand, mut exits, line) = (
            self.scope,
            self.input.word != "when",
            Vec::new(),
            self.line.0,
        );
        if has_operand {
            let (value, slot) = (
                self.expression(&["when"])?,
                self.declare(OPERAND, VariableType::Any)?,
            );
            self.emit(PLACE, Instruction::Assign(slot.into(), value));
        }
        while exits.is_empty() || self.input.word == "when" {
            self.input.expect("when")?;
            let condition = match self.text_until(&["then"])? {
                values if has_operand => {
                    self.fragment("SELECT ", &format!("\"{OPERAND}\" IN ({values})"))
                }
                condition => self.fragment("SELECT ", condition),
            }?;
            self.input.expect("then")?;
            let test = self.emit(PLACE, Instruction::Branch(condition, false, 0));
            self.program.steps[test].line = line;
            self.statements()?;
            exits.push(self.emit("", Instruction::Jump(0)));
            self.land(test);
        }
        if self.input.eat("else") {
            self.statements()?;
        } else {
            let failure = self.emit(PLACE, Instruction::CaseNotFound);
            self.program.steps[failure].line = line;
        }
        exits.into_iter().for_each(|exit| self.land(exit));
        self.scope = outer;
        self.input.expect_all("end case")
    }

    fn any_loop(&mut self, label: String) -> Result<()> {
        let (mut head, mut exit, at) = (self.here(), None, self.enclosing.len());
        self.open(label);
        match self.input.advance() {
            "loop" => {}
            "while" => {
                let condition = self.expression_before("loop")?;
                exit = Some(self.emit("at WHILE", Instruction::Branch(condition, false, 0)));
            }
            word => {
                let (place, iteration, targets) = if word == "for" {
                    self.for_head()
                } else {
                    self.foreach_head()
                }?;
                self.input.expect("loop")?;
                exit = Some(self.emit(place, Instruction::Loop(iteration, 0)));
                head = self.emit(place, Instruction::Next(targets));
            }
        }
        self.enclosing[at].head = Some(head);
        self.enclosing[at].exits.extend(exit);
        self.statements()?;
        self.emit("at LOOP", Instruction::Jump(head));
        self.input.expect_all("end loop")?;
        self.close()
    }

    fn foreach_head(&mut self) -> Result<(&'static str, Iteration, Vec<Target>)> {
        let targets = self.targets()?;
        let slice = self
            .input
            .after("slice", |input| input.small_integer())?
            .unwrap_or(0);
        self.input.expect_all("in array")?;
        Ok((
            "at FOREACH over array",
            Iteration::Array {
                array: self.expression(&["loop"])?,
                slice,
            },
            targets,
        ))
    }

    fn for_head(&mut self) -> Result<(&'static str, Iteration, Vec<Target>)> {
        // Loops over integers and cursors declare their variable, and the others assign existing ones.
        let (start, is_single) = (self.input.at, self.input.peek(1) == "in");
        let mut name = self.error(
            SYNTAX_ERROR,
            "this FOR loop must have only one target variable",
        );
        let targets = self.targets();
        if is_single {
            self.rewind(start);
            name = Ok(self.identifier()?);
        } else if let Err(error) = targets {
            return Err(error);
        }
        self.input.expect("in")?;
        if self.input.eat("execute") {
            return Ok((
                "at FOR over EXECUTE statement",
                Iteration::Query(self.dynamic()?),
                targets?,
            ));
        }
        let start = self.input.at;
        if let Some(cursor) = self
            .variable()
            .filter(|slot| self.cursors.contains_key(slot))
        {
            const PLACE: &str = "at FOR over cursor";
            let open = self.open_cursor(cursor, PLACE)?;
            self.emit(PLACE, open);
            return Ok((
                PLACE,
                Iteration::Cursor(cursor),
                vec![self.declare(&name?, built_in("record"))?.into()],
            ));
        }
        self.rewind(start);
        let (is_reverse, text) = (self.input.eat("reverse"), self.text_until(&["..", "loop"])?);
        if !is_reverse && self.input.word != ".." {
            return Ok((
                "at FOR over SELECT rows",
                Iteration::Query(Query::Static(self.fragment("", text)?)),
                targets?,
            ));
        }
        self.input.expect("..")?;
        let bounds = [
            self.fragment("SELECT ", text)?,
            self.expression(&["by", "loop"])?,
        ];
        let step = self
            .input
            .eat("by")
            .then(|| self.expression(&["loop"]))
            .transpose()?;
        let counter = self.declare(&name?, built_in("int4"))?;
        Ok((
            "at FOR with integer loop variable",
            Iteration::Range {
                bounds,
                step,
                is_reverse,
            },
            vec![counter.into()],
        ))
    }

    /// Compiles the text after `EXIT` or `CONTINUE`.
    pub(super) fn exit(&mut self, is_exit: bool) -> Result<Instruction> {
        let label = (!matches!(self.input.word, "when" | ";"))
            .then(|| self.identifier())
            .transpose()?;
        let condition = self
            .input
            .eat("when")
            .then(|| self.expression(&[]))
            .transpose()?;
        let here = self.here();
        let found = self.enclosing.iter_mut().rfind(|it| {
            label
                .as_ref()
                .map_or(it.head.is_some(), |label| *label == it.label)
        });
        let problem = match (found, label) {
            (Some(found), _) if is_exit || found.head.is_some() => {
                found.exits.extend(is_exit.then_some(here));
                let to = found.head.unwrap_or(0);
                return Ok(condition.map_or(Instruction::Jump(to), |condition| {
                    Instruction::Branch(condition, true, to)
                }));
            }
            (Some(found), _) => {
                format!("block label \"{}\" cannot be used in CONTINUE", found.label)
            }
            (None, Some(label)) => format!(
                "there is no label \"{label}\" attached to any block or loop enclosing this statement"
            ),
            (None, None) if is_exit => {
                "EXIT cannot be used outside a loop, unless it has a label".to_owned()
            }
            (None, None) => "CONTINUE cannot be used outside a loop".to_owned(),
        };
        self.error(SYNTAX_ERROR, &problem)
    }
}
