//! Compiles PL/pgSQL in one pass. This file has blocks, declarations, names, and the extent of embedded SQL.

mod control;
mod statements;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Parser;
use super::types::builtin;
use crate::ast::routine::TypeReference;
use crate::error::{Result, SYNTAX_ERROR, fail};
use crate::lexer::Kind;
use crate::plpgsql::{
    Address, Condition, Conflict, Fragment, FragmentId, Instruction, Namespace, Program, Returns,
    Selector, Signature, Slot, Step, TRIGGER_VARIABLES, Target, Variable, VariableType,
};

/// A lookup takes time in the number of names.
const NAMES_MAX: usize = 10_000;
const RESERVED: &str = "all begin by case declare else end execute for foreach from if in into loop not null or strict then to using when while";

/// A cursor that was declared with its query.
#[derive(Clone)]
struct BoundCursor {
    query: FragmentId,
    parameters: Vec<Slot>,
    scrolls: Option<bool>,
}

/// A block or a loop whose end has not come yet.
struct Enclosing {
    label: String,
    /// The target of `CONTINUE`; `None` for a block.
    head: Option<Address>,
    /// The jumps to its end.
    exits: Vec<Address>,
    outer_scope: usize,
}

struct Compiler<'a> {
    input: Parser<'a>,
    signature: &'a Signature<'a>,
    program: Program,
    names: Namespace,
    scope: usize,
    enclosing: Vec<Enclosing>,
    cursors: BTreeMap<Slot, BoundCursor>,
    /// The line of the current statement, and its offset.
    line: (usize, usize),
}

fn built_in(name: &str) -> VariableType {
    VariableType::Declared(TypeReference::Named(builtin(name, Vec::new(), 0)))
}

impl Program {
    /// Compiles PL/pgSQL. It fails with 57014 once `must_stop` returns true.
    pub fn parse(
        body: &str,
        signature: &Signature<'_>,
        must_stop: fn() -> bool,
    ) -> std::result::Result<Self, crate::SyntaxError> {
        compile(body, signature, must_stop).map_err(|error| *error)
    }
}

fn compile(body: &str, signature: &Signature<'_>, must_stop: fn() -> bool) -> Result<Program> {
    let lower = body.to_ascii_lowercase();
    let parameters: Vec<_> = signature.parameters.iter().copied().map(Some).collect();
    let names = Namespace::of_parameters(signature.name, &parameters, Conflict::Error);
    let mut compiler = Compiler {
        input: Parser::new(body, &lower, must_stop),
        signature,
        program: Program::default(),
        scope: names.last_scope(),
        names,
        enclosing: Vec::new(),
        cursors: BTreeMap::new(),
        line: (1, 0),
    };
    compiler.routine()?;
    Ok(Program {
        names: Arc::new(compiler.names),
        ..compiler.program
    })
}

impl<'a> Compiler<'a> {
    fn routine(&mut self) -> Result<()> {
        for (at, name) in self.signature.parameters.iter().enumerate() {
            if !name.is_empty() && self.signature.parameters[..at].contains(name) {
                return self.error(
                    "42P13",
                    &format!("parameter name \"{name}\" used more than once"),
                );
            }
            self.program
                .variables
                .push(Variable::new(name, VariableType::Parameter));
        }
        self.program.found = self.declare("found", built_in("bool"))?;
        if self.signature.returns == Returns::Trigger {
            for (name, ty) in TRIGGER_VARIABLES {
                self.declare(name, built_in(ty))?;
            }
        } else if self.signature.returns == Returns::Value {
            self.declare("$0", VariableType::Result)?;
        }
        while self.input.eat("#") {
            self.option()?;
        }
        let label = self.label()?;
        self.block(label)?;
        self.input.eat(";");
        self.input.expect("")
    }

    fn option(&mut self) -> Result<()> {
        self.input.refuse("option", "#option")?;
        if self
            .input
            .either("print_strict_params", "variable_conflict")?
        {
            self.program.prints_parameters = Some(self.input.either("on", "off")?);
        } else if self.input.eat("use_variable") {
            self.names.conflict = Conflict::Variable;
        } else if self.input.either("use_column", "error")? {
            self.names.conflict = Conflict::Column;
        }
        Ok(())
    }

    fn error<T>(&self, code: &'static str, message: &str) -> Result<T> {
        fail(code, message, self.input.offset())
    }

    /// Takes one of some words, which have spaces between them.
    fn one_of(&mut self, words: &'static str) -> Option<&'static str> {
        words.split(' ').find(|word| self.input.eat(word))
    }

    fn start_line(&mut self) {
        let offset = self.input.offset();
        self.line = (
            self.line.0 + self.input.text[self.line.1..offset].matches('\n').count(),
            offset,
        );
    }

    fn here(&self) -> Address {
        self.program.steps.len()
    }

    fn emit(&mut self, place: &'static str, instruction: Instruction) -> Address {
        self.program.steps.push(Step {
            instruction,
            line: self.line.0,
            place,
        });
        self.here() - 1
    }

    /// Points an earlier instruction to the next one.
    fn land(&mut self, from: Address) {
        let here = self.here();
        if let Instruction::Jump(to) | Instruction::Branch(.., to) | Instruction::Loop(_, to) =
            &mut self.program.steps[from].instruction
        {
            *to = here;
        }
    }

    fn add_name(&mut self, name: &str, slot: Slot) -> Result<Slot> {
        if self.names.visible(self.scope).count() > NAMES_MAX
            || self.program.variables.len() > NAMES_MAX
        {
            return self.error(
                "54000",
                &format!("a routine can have at most {NAMES_MAX} variables"),
            );
        }
        self.scope = self.names.add(self.scope, name, Some(slot));
        Ok(slot)
    }

    fn declare(&mut self, name: &str, ty: VariableType) -> Result<Slot> {
        self.program.variables.push(Variable::new(name, ty));
        self.add_name(name, self.program.variables.len() - 1)
    }

    fn identifier(&mut self) -> Result<String> {
        match self.input.kind() {
            Kind::Parameter => Ok(self.input.advance().to_owned()),
            _ if RESERVED.split(' ').any(|word| word == self.input.word) => self.input.unexpected(),
            _ => Ok(self.input.label()?.text),
        }
    }

    fn dotted(&mut self) -> Result<Vec<String>> {
        let mut parts = vec![self.identifier()?];
        while self.input.eat(".") {
            parts.push(self.input.label()?.text);
        }
        Ok(parts)
    }

    fn rewind(&mut self, at: usize) {
        self.input.at = at;
        self.input.word = self.input.peek(0);
    }

    /// Takes the name of a variable, if one comes next.
    fn variable(&mut self) -> Option<Slot> {
        let start = self.input.at;
        let found = self
            .dotted()
            .ok()
            .and_then(|parts| self.names.find(self.scope, &parts, &|_| false));
        if found.is_none() {
            self.rewind(start);
        }
        found.map(|found| found.0)
    }

    fn target(&mut self) -> Result<Target> {
        let parts = self.dotted()?;
        let find = |is_record| self.names.find(self.scope, &parts, &|_| is_record);
        let Some((slot, used)) = find(false).or_else(|| find(true)) else {
            return self.error(
                SYNTAX_ERROR,
                &format!("\"{}\" is not a known variable", parts.join(".")),
            );
        };
        if self.program.variables[slot].is_constant {
            return self.error(
                "22005",
                &format!("variable \"{}\" is declared CONSTANT", parts[used - 1]),
            );
        }
        Ok(Target {
            slot,
            path: parts.into_iter().skip(used).map(Selector::Field).collect(),
        })
    }

    fn targets(&mut self) -> Result<Vec<Target>> {
        let mut targets = vec![self.target()?];
        while self.input.eat(",") {
            targets.push(self.target()?);
        }
        Ok(targets)
    }

    /// Takes the text up to a semicolon, or one of some words outside of brackets and `CASE`.
    fn text_until(&mut self, ends: &[&str]) -> Result<&'a str> {
        let input = &mut self.input;
        let (start, mut depth, mut cases, mut previous) = (input.offset(), 0_usize, 0_usize, "");
        loop {
            let is_label = matches!(previous, "." | "as");
            match input.word {
                _ if matches!(input.kind(), Kind::End | Kind::Fault(_)) => {
                    return input.unexpected();
                }
                word if depth == 0
                    && (word == ";" || (cases == 0 && !is_label && ends.contains(&word))) =>
                {
                    break;
                }
                "(" | "[" => depth += 1,
                ")" | "]" if depth > 0 => depth -= 1,
                ")" | "]" | ";" => return self.error(SYNTAX_ERROR, "mismatched parentheses"),
                "case" if !is_label => cases += 1,
                "end" if !is_label => cases = cases.saturating_sub(1),
                _ => {}
            }
            previous = input.advance();
        }
        Ok(&input.text[start..input.previous_end().max(start)])
    }

    fn fragment(&mut self, prefix: &str, text: &str) -> Result<FragmentId> {
        if text.is_empty() {
            return self.error(
                SYNTAX_ERROR,
                &format!("missing expression at or near \"{}\"", self.input.word),
            );
        }
        self.program.fragments.push(Fragment {
            text: [prefix, text].concat().into(),
            scope: self.scope,
        });
        Ok(self.program.fragments.len() - 1)
    }

    fn expression(&mut self, ends: &[&str]) -> Result<FragmentId> {
        let text = self.text_until(ends)?;
        self.fragment("SELECT ", text)
    }

    /// An expression and the word that ends it.
    fn expression_before(&mut self, end: &str) -> Result<FragmentId> {
        let expression = self.expression(&[end])?;
        self.input.expect(end).map(|()| expression)
    }

    fn sql(&mut self) -> Result<FragmentId> {
        let text = self.text_until(&[])?;
        self.fragment("", text)
    }

    /// `<<label>>`, or the empty string.
    fn label(&mut self) -> Result<String> {
        if !self.input.eat("<<") {
            return Ok(String::new());
        }
        let label = self.identifier()?;
        self.input.expect(">>").map(|()| label)
    }

    fn open(&mut self, label: String) {
        let outer_scope = self.scope;
        self.scope = self.names.add(outer_scope, &label, None);
        self.enclosing.push(Enclosing {
            label,
            head: None,
            exits: Vec::new(),
            outer_scope,
        });
    }

    /// Ends a block or a loop, after its `END`.
    fn close(&mut self) -> Result<()> {
        let Enclosing {
            label,
            exits,
            outer_scope,
            ..
        } = self.enclosing.pop().expect("it was opened");
        exits.into_iter().for_each(|exit| self.land(exit));
        self.scope = outer_scope;
        if self.input.at_statement_end() {
            return Ok(());
        }
        match self.identifier()? {
            end if end == label => Ok(()),
            end if label.is_empty() => self.error(
                SYNTAX_ERROR,
                &format!("end label \"{end}\" specified for unlabeled block"),
            ),
            end => self.error(
                SYNTAX_ERROR,
                &format!("end label \"{end}\" differs from block's label \"{label}\""),
            ),
        }
    }

    fn block(&mut self, label: String) -> Result<()> {
        self.open(label);
        if self.input.word == "declare" {
            while self.input.word != "begin" {
                if !self.input.eat("declare") {
                    self.declaration()?;
                    self.input.expect(";")?;
                }
            }
        }
        self.start_line();
        self.input.expect("begin")?;
        let start = self.emit(
            "during statement block entry",
            Instruction::Jump(self.here() + 1),
        );
        self.statements()?;
        if self.input.eat("exception") {
            self.program.steps[start].instruction = self.handlers()?;
        }
        self.input.expect("end")?;
        self.close()
    }

    fn handlers(&mut self) -> Result<Instruction> {
        let state = self.declare("sqlstate", built_in("text"))?;
        self.declare("sqlerrm", built_in("text"))?;
        self.program.variables[state..]
            .iter_mut()
            .for_each(|it| it.is_constant = true);
        let (mut handlers, mut exits) = (Vec::new(), vec![self.emit("", Instruction::Jump(0))]);
        while handlers.is_empty() || self.input.word == "when" {
            self.input.expect("when")?;
            let mut conditions = vec![self.condition()?];
            while self.input.either("or", "then")? {
                conditions.push(self.condition()?);
            }
            handlers.push((conditions, self.here()));
            self.statements()?;
            exits.push(self.emit("", Instruction::Jump(0)));
        }
        exits.into_iter().for_each(|exit| self.land(exit));
        Ok(Instruction::Try {
            handlers,
            state,
            end: self.here(),
        })
    }

    fn condition(&mut self) -> Result<Condition> {
        if !self.input.eat("sqlstate") {
            return self.identifier();
        }
        match self.input.string()? {
            code if crate::plpgsql::is_sqlstate(&code) => Ok(code),
            _ => self.error(SYNTAX_ERROR, "invalid SQLSTATE code"),
        }
    }

    fn variable_type(&mut self) -> Result<VariableType> {
        let length = self.input.name_length();
        match (self.input.peek(length), self.input.peek(length + 1)) {
            ("%", "rowtype") => {
                let name = self.input.qualified_label()?;
                return self
                    .input
                    .expect_all("% rowtype")
                    .map(|()| VariableType::Row(name));
            }
            ("%", _) => {
                if let Some(slot) = self.variable() {
                    return self
                        .input
                        .expect_all("% type")
                        .map(|()| VariableType::Like(slot));
                }
            }
            _ => {}
        }
        self.input.type_reference().map(VariableType::Declared)
    }

    fn declaration(&mut self) -> Result<()> {
        const PLACE: &str = "during statement block local variable initialization";
        self.start_line();
        let name = self.identifier()?;
        if self
            .names
            .visible(self.scope)
            .take_while(|it| it.slot.is_some())
            .any(|it| it.name == name)
        {
            return self.error(
                SYNTAX_ERROR,
                &format!("duplicate declaration at or near \"{name}\""),
            );
        } else if self.input.eat_all("alias for") {
            return match self.variable() {
                Some(slot) => self.add_name(&name, slot).map(drop),
                None => self.error(
                    "42704",
                    &format!("variable \"{}\" does not exist", self.input.word),
                ),
            };
        } else if matches!(self.input.word, "cursor" | "scroll" | "no") {
            let (cursor, slot) = (
                self.cursor_declaration(&name)?,
                self.declare(&name, built_in("refcursor"))?,
            );
            self.cursors.insert(slot, cursor);
            let name = self.fragment("SELECT ", &format!("'{}'", name.replace('\'', "''")))?;
            self.emit(PLACE, Instruction::Assign(slot.into(), name));
            return Ok(());
        }
        let (is_constant, ty) = (self.input.eat("constant"), self.variable_type()?);
        let collation = self
            .input
            .after("collate", Parser::catalog_name)?
            .map(|name| name.text);
        let is_not_null = self.input.clause("not", "null")?;
        let default = self
            .one_of(":= = default")
            .map(|_| self.expression(&[]))
            .transpose()?;
        if is_not_null && default.is_none() {
            return self.error(
                "22004",
                &format!(
                    "variable \"{name}\" must have a default value, since it's declared NOT NULL"
                ),
            );
        }
        let slot = self.add_name(&name, self.program.variables.len())?;
        self.program.variables.push(Variable {
            name,
            ty,
            collation,
            is_constant,
            is_not_null,
        });
        self.emit(
            PLACE,
            default.map_or(Instruction::Clear(slot), |value| {
                Instruction::Assign(slot.into(), value)
            }),
        );
        Ok(())
    }

    fn scrolls(&mut self) -> Option<bool> {
        if self.input.eat_all("no scroll") {
            Some(false)
        } else {
            self.input.eat("scroll").then_some(true)
        }
    }

    fn cursor_declaration(&mut self, name: &str) -> Result<BoundCursor> {
        let (scrolls, outer, mut parameters) = (self.scrolls(), self.scope, Vec::new());
        self.input.expect("cursor")?;
        self.scope = self.names.add(outer, name, None);
        if self.input.eat("(") {
            while parameters.is_empty() || self.input.either(",", ")")? {
                let (name, ty) = (self.identifier()?, self.variable_type()?);
                parameters.push(self.declare(&name, ty)?);
            }
        }
        self.input.either("for", "is")?;
        let query = self.sql()?;
        self.scope = outer;
        Ok(BoundCursor {
            query,
            parameters,
            scrolls,
        })
    }
}
