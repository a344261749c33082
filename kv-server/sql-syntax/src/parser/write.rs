//! `INSERT`, `UPDATE`, `DELETE` and `COPY`.

use super::Parser;
use crate::ast::{
    Assignment, ConflictAction, ConflictTarget, Copy, CopySource, Delete, Expr, ExprKind, Insert,
    Name, NamedOption, OnConflict, OptionValue, Overriding, SelectItem, Selector, StatementKind,
    Target, Update, With,
};
use crate::error::{FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR, fail};
use crate::lexer::Kind;

impl Parser<'_> {
    /// A statement that has a plan: a query or a write.
    pub(super) fn plannable(&mut self) -> Result<StatementKind> {
        self.query_or_write(false)
    }

    /// Like [`Self::plannable`], but gives `SELECT INTO` as `CREATE TABLE AS`.
    pub(super) fn plannable_or_into(&mut self) -> Result<StatementKind> {
        let kind = self.query_or_write(true)?;
        Ok(match (kind, self.into.take()) {
            (StatementKind::Query(query), Some(into)) => {
                StatementKind::CreateTableAs(Box::new(crate::ast::CreateTableAs {
                    name: into.0,
                    if_not_exists: false,
                    columns: Vec::new(),
                    options: into.1,
                    query: *query,
                    with_data: true,
                    on_commit: None,
                    is_view: false,
                }))
            }
            (kind, _) => kind,
        })
    }

    fn query_or_write(&mut self, allows_into: bool) -> Result<StatementKind> {
        let outer = self.enter(1)?;
        let with = self.after("with", Self::with)?;
        if allows_into {
            self.into_at = (0..)
                .find(|ahead| self.peek(*ahead) != "(")
                .map(|ahead| self.at + ahead);
        }
        let kind = match self.word {
            "insert" => self.insert(with).map(StatementKind::Insert),
            "update" => self.update(with).map(StatementKind::Update),
            "delete" => self.delete(with).map(StatementKind::Delete),
            "merge" => self.merge(with).map(StatementKind::Merge),
            _ => self.query_after(with).map(StatementKind::Query),
        };
        self.leave(outer);
        kind
    }

    fn insert(&mut self, with: Option<With>) -> Result<Box<Insert>> {
        self.advance();
        self.expect("into")?;
        let (table, alias) = (self.qualified_name()?, self.after("as", Self::name)?);
        let mut columns = Vec::new();
        if self.word == "(" && self.peek(1) != "(" && !self.at_bare_query(1) {
            columns = self.list_in_parentheses(Self::target_column)?;
        }
        let overriding = self.overriding()?;
        let is_default =
            columns.is_empty() && overriding.is_none() && self.clause("default", "values")?;
        let source = if is_default {
            None
        } else {
            Some(*self.query()?)
        };
        let on_conflict = self.after("on", Self::on_conflict)?;
        let returning = self.returning()?;
        Ok(Box::new(Insert {
            with,
            table,
            alias,
            columns,
            overriding,
            source,
            on_conflict,
            returning,
        }))
    }

    pub(super) fn overriding(&mut self) -> Result<Option<Overriding>> {
        if !self.eat("overriding") {
            return Ok(None);
        }
        let is_system = self.either("system", "user")?;
        self.expect("value")?;
        Ok(Some(if is_system {
            Overriding::System
        } else {
            Overriding::User
        }))
    }

    pub(super) fn target_column(&mut self) -> Result<Target> {
        let (column, mut path) = (self.name()?, Vec::new());
        if matches!(self.word, "[" | ".") {
            let (offset, outer) = (self.offset(), self.enter(1)?);
            let mut part = self.indirection(Expr {
                kind: ExprKind::Null,
                offset,
            })?;
            self.leave(outer);
            loop {
                let (whole, selector) = match part.kind {
                    ExprKind::Field { value, name } => (value, Selector::Field(name)),
                    ExprKind::Subscript { value, index } => (value, Selector::Element(*index)),
                    ExprKind::Slice { value, .. } => (value, Selector::Slice),
                    ExprKind::AllFields(value) => (value, Selector::AllFields),
                    _ => break,
                };
                path.insert(0, selector);
                part = *whole;
            }
        }
        Ok(Target { column, path })
    }

    fn on_conflict(&mut self) -> Result<Box<OnConflict>> {
        let offset = self.tokens[self.at - 1].start;
        self.expect("conflict")?;
        let target = if self.word == "(" {
            let elements = self.list_in_parentheses(Self::index_element)?;
            ConflictTarget::Index {
                elements,
                predicate: self.after("where", Self::expression)?,
            }
        } else if self.clause("on", "constraint")? {
            ConflictTarget::Constraint(self.name()?)
        } else {
            ConflictTarget::Any
        };
        self.expect("do")?;
        if self.either("nothing", "update")? {
            return Ok(Box::new(OnConflict {
                target,
                action: ConflictAction::Nothing,
            }));
        }
        let assignments = self.assignments()?;
        let filter = self.after("where", Self::expression)?;
        if matches!(target, ConflictTarget::Any) {
            let message =
                "ON CONFLICT DO UPDATE requires inference specification or constraint name";
            return fail(SYNTAX_ERROR, message, offset);
        }
        Ok(Box::new(OnConflict {
            target,
            action: ConflictAction::Update {
                assignments,
                filter,
            },
        }))
    }

    fn returning(&mut self) -> Result<Vec<SelectItem>> {
        if self.eat("returning") {
            self.list(Self::select_item)
        } else {
            Ok(Vec::new())
        }
    }

    fn update(&mut self, with: Option<With>) -> Result<Box<Update>> {
        self.advance();
        Ok(Box::new(Update {
            with,
            table: self.relation()?,
            alias: self.target_alias()?,
            assignments: self.assignments()?,
            from: self.sources("from")?,
            filter: self.target_filter()?,
            returning: self.returning()?,
        }))
    }

    fn delete(&mut self, with: Option<With>) -> Result<Box<Delete>> {
        self.advance();
        self.expect("from")?;
        Ok(Box::new(Delete {
            with,
            table: self.relation()?,
            alias: self.target_alias()?,
            using: self.sources("using")?,
            filter: self.target_filter()?,
            returning: self.returning()?,
        }))
    }

    pub(super) fn target_alias(&mut self) -> Result<Option<Name>> {
        let has_alias = self.eat("as") || (self.word != "set" && self.at_name());
        if has_alias {
            self.name().map(Some)
        } else {
            Ok(None)
        }
    }

    fn target_filter(&mut self) -> Result<Option<Expr>> {
        if self.peek(2) == "of" {
            self.refuse("where current", "WHERE CURRENT OF")?;
        }
        self.after("where", Self::expression)
    }

    pub(super) fn assignments(&mut self) -> Result<Vec<Assignment>> {
        self.expect("set")?;
        let mut assignments = Vec::new();
        while assignments.is_empty() || self.eat(",") {
            if self.word == "(" {
                self.row_assignment(&mut assignments)?;
            } else {
                let target = self.target_column()?;
                self.expect("=")?;
                assignments.push(Assignment::Value {
                    target,
                    value: self.expression()?,
                });
            }
        }
        Ok(assignments)
    }

    fn row_assignment(&mut self, assignments: &mut Vec<Assignment>) -> Result<()> {
        let columns = self.list_in_parentheses(Self::target_column)?;
        self.expect("=")?;
        let Expr { kind, offset } = self.expression()?;
        if let ExprKind::Subquery(query) = kind {
            assignments.push(Assignment::Subquery {
                targets: columns,
                query,
                offset,
            });
            return Ok(());
        }
        let ExprKind::Row(values) = kind else {
            let message =
                "assigning several columns from anything but a row or a subquery is not supported";
            return fail(FEATURE_NOT_SUPPORTED, message, offset);
        };
        if let Some(star) = values
            .iter()
            .find(|it| matches!(it.kind, ExprKind::Star(_)))
        {
            let message = "assigning columns from a row with * is not supported";
            return fail(FEATURE_NOT_SUPPORTED, message, star.offset);
        }
        if values.len() != columns.len() {
            return fail(
                SYNTAX_ERROR,
                "number of columns does not match number of values",
                offset,
            );
        }
        let pairs = columns.into_iter().zip(values);
        assignments.extend(pairs.map(|(target, value)| Assignment::Value { target, value }));
        Ok(())
    }

    /// Parses the text after `COPY`.
    pub(super) fn copy(&mut self) -> Result<StatementKind> {
        let mut options = Vec::new();
        let (source, is_from) = if self.eat("(") {
            self.refuse_write("in COPY")?;
            let query = self.query()?;
            self.expect_all(") to")?;
            (CopySource::Query(query), false)
        } else {
            if self.word == "binary" {
                options.push(self.old_copy_option()?);
            }
            let (name, columns) = (self.qualified_name()?, self.optional_names()?);
            (
                CopySource::Table { name, columns },
                self.either("from", "to")?,
            )
        };
        if self.word == "program" || self.kind() == Kind::String {
            return self.unsupported("COPY with a file or program on the server");
        }
        self.either("stdin", "stdout")?;
        if self.eat_all("using delimiters") || self.eat("delimiters") {
            let name = Name {
                text: "delimiter".to_owned(),
                offset: self.offset(),
            };
            options.push(NamedOption {
                name,
                value: OptionValue::Text(self.string()?),
            });
        }
        self.eat("with");
        if self.word == "(" {
            options.append(&mut self.list_in_parentheses(Self::copy_option)?);
        } else {
            while !self.at_statement_end() && self.word != "where" {
                options.push(self.old_copy_option()?);
            }
        }
        if is_from {
            self.refuse("where", "COPY FROM with WHERE")?;
        }
        Ok(StatementKind::Copy(Box::new(Copy {
            source,
            is_from,
            options,
        })))
    }

    fn copy_option(&mut self) -> Result<NamedOption> {
        let name = self.label()?;
        let value = match self.peek(0) {
            "(" => OptionValue::List(self.list_in_parentheses(Self::word_or_string)?),
            _ if self.eat("*") => OptionValue::Star,
            _ => self.option_value()?,
        };
        Ok(NamedOption { name, value })
    }

    fn old_copy_option(&mut self) -> Result<NamedOption> {
        let (offset, word) = (self.offset(), self.word);
        let (name, value) = match word {
            "binary" | "csv" => ("format", OptionValue::Text(self.advance().to_owned())),
            "freeze" | "header" => (self.advance(), OptionValue::None),
            "delimiter" | "null" | "quote" | "escape" | "encoding" => {
                if self.advance() != "encoding" {
                    self.eat("as");
                }
                (word, OptionValue::Text(self.string()?))
            }
            _ if self.eat_all("force quote *") => ("force_quote", OptionValue::Star),
            _ => {
                self.expect("force")?;
                let name = if self.clause("not", "null")? {
                    "force_not_null"
                } else if self.either("null", "quote")? {
                    "force_null"
                } else {
                    "force_quote"
                };
                (
                    name,
                    OptionValue::List(self.list(|parser| Ok(parser.name()?.text))?),
                )
            }
        };
        Ok(NamedOption {
            name: Name {
                text: name.to_owned(),
                offset,
            },
            value,
        })
    }
}
