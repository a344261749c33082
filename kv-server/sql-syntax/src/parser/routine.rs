//! The statements of [`crate::ast::routine`].

use std::mem::discriminant;

use super::Parser;
use super::query::new_query;
use crate::ast::routine::{
    Attribute, Body, CreateRoutine, CreateTrigger, Mode, Parameter, RoutineChange, RoutineCommand,
    RoutineName, TriggerChange, TypeReference, fires,
};
use crate::ast::{Name, QueryBody, Select, SelectItem, Statement, StatementKind};
use crate::error::{FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR, fail};
use crate::keyword::Class;
use crate::lexer::Kind;

const INVALID_DEFINITION: &str = "42P13";
const REDUNDANT: &str = "conflicting or redundant options";

const FLAGS: [(&str, Attribute); 15] = [
    ("immutable", Attribute::Volatility(b'i')),
    ("stable", Attribute::Volatility(b's')),
    ("volatile", Attribute::Volatility(b'v')),
    ("parallel safe", Attribute::Parallel(b's')),
    ("parallel restricted", Attribute::Parallel(b'r')),
    ("parallel unsafe", Attribute::Parallel(b'u')),
    ("strict", Attribute::Strict(true)),
    ("returns null on null input", Attribute::Strict(true)),
    ("called on null input", Attribute::Strict(false)),
    ("security definer", Attribute::SecurityDefiner(true)),
    ("security invoker", Attribute::SecurityDefiner(false)),
    (
        "external security definer",
        Attribute::SecurityDefiner(true),
    ),
    (
        "external security invoker",
        Attribute::SecurityDefiner(false),
    ),
    ("leakproof", Attribute::Leakproof(true)),
    ("not leakproof", Attribute::Leakproof(false)),
];

impl Parser<'_> {
    /// Parses a statement if it is about routines or triggers.
    pub(super) fn routine_statement(&mut self) -> Result<Option<RoutineCommand>> {
        let (verb, skipped) = match self.word {
            "create" if self.sees("create or replace") => (self.word, 3),
            "create" | "alter" | "drop" => (self.word, 1),
            "comment" if self.peek(1) == "on" => (self.word, 2),
            _ => return Ok(None),
        };
        let kinds = [
            "function",
            "procedure",
            "trigger",
            if verb == "create" {
                "constraint"
            } else {
                "routine"
            },
        ];
        let Some(kind) = kinds.into_iter().find(|kind| *kind == self.peek(skipped)) else {
            return Ok(None);
        };
        for _ in 0..=skipped {
            self.advance();
        }
        match (verb, kind) {
            ("create", "trigger" | "constraint") => {
                self.create_trigger(skipped > 1, kind == "constraint")
            }
            ("create", _) => self.create_routine(skipped > 1, kind == "procedure"),
            (_, "trigger") => self.change_trigger(verb),
            _ => self.change_routine(verb, kind),
        }
        .map(Some)
    }

    /// Parses the text after `DO`.
    pub(super) fn do_block(&mut self) -> Result<StatementKind> {
        let mut language = self.after("language", Self::word_or_string)?;
        let body = self.string()?;
        if language.is_none() {
            language = self.after("language", Self::word_or_string)?;
        }
        Ok(StatementKind::Do {
            language: language.unwrap_or_else(|| "plpgsql".to_owned()),
            body,
        })
    }

    /// `name` or `name(parameters)`.
    pub(super) fn routine_name(&mut self, kind: &'static str) -> Result<RoutineName> {
        let name = self.qualified_label()?;
        let parameters = (self.word == "(").then(|| self.parameters()).transpose()?;
        Ok(RoutineName {
            kind,
            name,
            parameters,
        })
    }

    fn parameters(&mut self) -> Result<Vec<Parameter>> {
        if self.eat_all("( )") {
            Ok(Vec::new())
        } else {
            self.list_in_parentheses(Self::declared_parameter)
        }
    }

    fn mode(&mut self) -> Option<Mode> {
        let modes = [
            ("in out", Mode::InOut),
            ("in", Mode::In),
            ("inout", Mode::InOut),
            ("out", Mode::Out),
            ("variadic", Mode::Variadic),
        ];
        modes
            .into_iter()
            .find(|mode| self.eat_all(mode.0))
            .map(|mode| mode.1)
    }

    pub(super) fn declared_parameter(&mut self) -> Result<Parameter> {
        let (mut mode, mut name) = (self.mode(), String::new());
        let has_name = matches!(self.class(), Some(Class::Unreserved | Class::Function))
            && matches!(self.token(1).kind, Kind::Word | Kind::QuotedName)
            && !matches!(self.peek(1), "default" | "array" | "precision" | "order");
        if has_name {
            name = self.label()?.text;
            mode = mode.or_else(|| self.mode());
        }
        let ty = self.type_reference()?;
        let default = (self.eat("default") || self.eat("="))
            .then(|| self.expression())
            .transpose()?;
        Ok(Parameter {
            name,
            mode: mode.unwrap_or(Mode::In),
            ty,
            default,
        })
    }

    pub(super) fn type_reference(&mut self) -> Result<TypeReference> {
        if self.peek(self.name_length()) != "%" {
            return self.type_name().map(TypeReference::Named);
        }
        let name = self.qualified_label()?;
        self.expect_all("% type")?;
        Ok(TypeReference::Column(name))
    }

    fn create_routine(&mut self, replaces: bool, is_procedure: bool) -> Result<RoutineCommand> {
        let (name, mut parameters) = (self.qualified_label()?, self.parameters()?);
        let (mut result, mut returns_set) = (None, false);
        if !is_procedure && self.eat_all("returns table") {
            if parameters.iter().any(|it| it.mode.is_output()) {
                return fail(
                    SYNTAX_ERROR,
                    "OUT and INOUT arguments aren't allowed in TABLE functions",
                    name.offset,
                );
            }
            returns_set = true;
            parameters.extend(self.list_in_parentheses(|parser| {
                Ok(Parameter {
                    name: parser.label()?.text,
                    mode: Mode::Table,
                    ty: parser.type_reference()?,
                    default: None,
                })
            })?);
        } else if !is_procedure && self.peek(1) != "null" && self.eat("returns") {
            returns_set = self.eat("setof");
            result = Some(self.type_reference()?);
        }
        let (mut language, mut text, mut attributes) = (None, None, Vec::new());
        while !self.at_statement_end() && !matches!(self.word, "return" | "begin") {
            let offset = self.offset();
            let repeated = if self.eat("language") {
                language.replace(self.word_or_string()?)
            } else if self.eat("as") {
                text.replace(self.string()?)
            } else {
                self.refuse(",", "a function in a shared library")?;
                self.routine_attribute(&mut attributes).map(|()| None)?
            };
            if repeated.is_some() {
                return fail(SYNTAX_ERROR, REDUNDANT, offset);
            }
        }
        let body = match (text, self.standard_body()?) {
            (Some(text), None) => Body::Text(text),
            (None, Some(body)) => body,
            (None, None) => {
                return fail(
                    INVALID_DEFINITION,
                    "no function body specified",
                    name.offset,
                );
            }
            _ => {
                return fail(
                    INVALID_DEFINITION,
                    "duplicate function body specified",
                    name.offset,
                );
            }
        };
        Ok(RoutineCommand::Create(Box::new(CreateRoutine {
            name,
            replaces,
            is_procedure,
            parameters,
            result,
            returns_set,
            language,
            attributes,
            body,
        })))
    }

    fn standard_body(&mut self) -> Result<Option<Body>> {
        if self.word == "return" {
            return Ok(Some(Body::Return(self.body_statement()?)));
        } else if !self.clause("begin", "atomic")? {
            return Ok(None);
        }
        let mut statements = Vec::new();
        while !self.eat("end") {
            if !self.eat(";") {
                statements.push(self.body_statement()?);
                self.expect(";")?;
            }
        }
        Ok(Some(Body::Atomic(statements)))
    }

    fn body_statement(&mut self) -> Result<Statement> {
        self.refuse_any(
            "alter,call,create,drop,merge,notify,set,truncate",
            "BEGIN ATOMIC with",
        )?;
        self.spanned(|parser| {
            if !parser.eat("return") {
                return parser.plannable();
            }
            let items = vec![SelectItem::Expr {
                expr: parser.expression()?,
                alias: None,
            }];
            Ok(StatementKind::Query(new_query(QueryBody::Select(
                Box::new(Select {
                    items,
                    ..Select::default()
                }),
            ))))
        })
    }

    fn routine_attribute(&mut self, all: &mut Vec<Attribute>) -> Result<()> {
        self.refuse_any(
            "window,transform,support,depends,no depends,owner",
            "a routine with",
        )?;
        let offset = self.offset();
        let attribute = match self.word {
            "set" | "reset" => return self.routine_setting().map(|setting| all.push(setting)),
            word @ ("cost" | "rows") => {
                self.advance();
                match self.signed_number()?.parse() {
                    Ok(number) if number > 0.0 && word == "cost" => Attribute::Cost(number),
                    Ok(number) if number > 0.0 => Attribute::Rows(number),
                    _ => {
                        return fail(
                            "22023",
                            &format!("{} must be positive", word.to_ascii_uppercase()),
                            offset,
                        );
                    }
                }
            }
            _ => match FLAGS.into_iter().find(|flag| self.eat_all(flag.0)) {
                Some(flag) => flag.1,
                None => return self.unexpected(),
            },
        };
        if all
            .iter()
            .any(|other| discriminant(other) == discriminant(&attribute))
        {
            return fail(SYNTAX_ERROR, REDUNDANT, offset);
        }
        all.push(attribute);
        Ok(())
    }

    fn routine_setting(&mut self) -> Result<Attribute> {
        if self.advance() == "reset" {
            return self.setting_or_all().map(Attribute::Reset);
        } else if self.peek(self.name_length()) == "from" {
            let name = self.setting_name()?;
            return self
                .expect_all("from current")
                .map(|()| Attribute::Set(name, Vec::new()));
        }
        match self.set()? {
            StatementKind::Set { name, values, .. } if values.is_empty() => {
                Ok(Attribute::Reset(Some(name)))
            }
            StatementKind::Set { name, values, .. } => Ok(Attribute::Set(name, values)),
            _ => self.unexpected(),
        }
    }

    fn routine_comment(&mut self) -> Result<Option<String>> {
        self.expect("is")?;
        let text = (!self.eat("null")).then(|| self.string()).transpose()?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn change_routine(&mut self, verb: &str, kind: &'static str) -> Result<RoutineCommand> {
        if verb == "drop" {
            let (if_exists, mut names) = (self.eat_all("if exists"), Vec::new());
            while names.is_empty() || self.eat(",") {
                names.push(self.routine_name(kind)?);
            }
            return Ok(RoutineCommand::Drop {
                names,
                if_exists,
                is_cascade: self.is_cascade(),
            });
        }
        let name = self.routine_name(kind)?;
        let change = if verb == "comment" {
            RoutineChange::Comment(self.routine_comment()?)
        } else if self.clause("rename", "to")? {
            RoutineChange::Rename(self.name()?)
        } else if self.eat_all("set schema") {
            RoutineChange::SetSchema(self.name()?)
        } else {
            let mut attributes = Vec::new();
            while attributes.is_empty() || !(self.eat("restrict") || self.at_statement_end()) {
                self.routine_attribute(&mut attributes)?;
            }
            RoutineChange::Attributes(attributes)
        };
        Ok(RoutineCommand::Change(name, change))
    }

    fn trigger_events(&mut self, columns: &mut Vec<Name>) -> Result<u8> {
        let mut events = 0;
        while events == 0 || self.eat("or") {
            let Some((event, _)) = fires::EVENTS
                .into_iter()
                .find(|event| event.1.eq_ignore_ascii_case(self.word))
            else {
                return self.unexpected();
            };
            if events & event != 0 {
                return fail(
                    SYNTAX_ERROR,
                    "duplicate trigger events specified",
                    self.offset(),
                );
            }
            events |= event;
            if self.advance() == "update" && self.eat("of") {
                *columns = self.list(Self::name)?;
            }
        }
        Ok(events)
    }

    fn transition_names(&mut self) -> Result<[Option<String>; 2]> {
        let mut names = [None, None];
        while names == [None, None] || matches!(self.word, "old" | "new") {
            let (offset, word) = (self.offset(), self.word.to_ascii_uppercase());
            let is_new = self.either("new", "old")?;
            self.refuse("row", "ROW variable naming in the REFERENCING clause")?;
            self.expect("table")?;
            self.eat("as");
            if names[usize::from(is_new)]
                .replace(self.name()?.text)
                .is_some()
            {
                return fail(
                    "42P17",
                    &format!("{word} TABLE cannot be specified multiple times"),
                    offset,
                );
            }
        }
        Ok(names)
    }

    fn create_trigger(&mut self, replaces: bool, is_constraint: bool) -> Result<RoutineCommand> {
        if is_constraint {
            self.expect("trigger")?;
        }
        let (name, mut columns) = (self.name()?, Vec::new());
        let mut kind = match is_constraint {
            true if replaces => {
                return fail(
                    FEATURE_NOT_SUPPORTED,
                    "CREATE OR REPLACE CONSTRAINT TRIGGER is not supported",
                    name.offset,
                );
            }
            false if self.eat("before") => fires::BEFORE,
            false if self.clause("instead", "of")? => fires::INSTEAD,
            _ => self.expect("after").map(|()| fires::AFTER)?,
        };
        kind |= self.trigger_events(&mut columns)?;
        self.expect("on")?;
        let table = self.qualified_name()?;
        let (mut referenced, mut constraint, mut transitions) = (None, None, [None, None]);
        if is_constraint {
            referenced = self.after("from", Self::qualified_name)?;
            let (is_deferrable, is_deferred, _) = self.constraint_attributes(false, name.offset)?;
            constraint = Some((is_deferrable, is_deferred));
            kind |= self.expect_all("for each row").map(|()| fires::ROW)?;
        } else {
            transitions = self
                .after("referencing", Self::transition_names)?
                .unwrap_or_default();
            if (self.eat_all("for each") || self.eat("for")) && self.either("row", "statement")? {
                kind |= fires::ROW;
            }
        }
        let condition = self.after("when", Self::expression_in_parentheses)?;
        self.expect("execute")?;
        self.either("function", "procedure")?;
        let (function, mut arguments) = (self.qualified_label()?, Vec::new());
        if !self.eat_all("( )") {
            arguments = self.list_in_parentheses(|parser| match parser.kind() {
                Kind::Integer | Kind::Decimal => Ok(parser.advance().to_owned()),
                Kind::String => parser.string(),
                _ => Ok(parser.label()?.text),
            })?;
        }
        Ok(RoutineCommand::CreateTrigger(Box::new(CreateTrigger {
            name,
            table,
            replaces,
            kind,
            columns,
            constraint,
            referenced,
            transitions,
            condition,
            function,
            arguments,
        })))
    }

    fn change_trigger(&mut self, verb: &str) -> Result<RoutineCommand> {
        let (if_exists, name) = (verb == "drop" && self.eat_all("if exists"), self.name()?);
        self.expect("on")?;
        let table = self.qualified_name()?;
        let change = match verb {
            "drop" => {
                self.is_cascade();
                TriggerChange::Drop { if_exists }
            }
            "comment" => TriggerChange::Comment(self.routine_comment()?),
            _ => {
                self.refuse_any("depends,no depends", "ALTER TRIGGER")?;
                self.expect_all("rename to")?;
                TriggerChange::Rename(self.name()?)
            }
        };
        Ok(RoutineCommand::ChangeTrigger {
            name,
            table,
            change,
        })
    }
}
