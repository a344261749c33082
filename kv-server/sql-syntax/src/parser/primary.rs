//! The operands of operators: constants, columns, parentheses, `CASE`, arrays and rows.

use super::Parser;
use super::expression::number;
use super::types::{builtin, named_type};
use crate::ast::{Expr, ExprKind, SliceBounds, TypeName};
use crate::error::{Result, fail};
use crate::keyword::Class;
use crate::lexer::Kind;

impl Parser<'_> {
    pub(super) fn primary(&mut self) -> Result<Expr> {
        let offset = self.offset();
        if self.word == "(" {
            return self.parenthesized();
        }
        let kind = match self.kind() {
            Kind::Integer | Kind::Decimal => Ok(number(self.advance())),
            Kind::String => self.string_constant(),
            Kind::BitString => self.bit_string(),
            Kind::Parameter => self.parameter(),
            Kind::Word | Kind::QuotedName => self.named(),
            _ => self.unexpected(),
        }?;
        let has_parts = matches!(kind, ExprKind::Column(_) | ExprKind::Parameter(_));
        let expr = Expr { kind, offset };
        if has_parts {
            self.indirection(expr)
        } else {
            Ok(expr)
        }
    }

    fn string_constant(&mut self) -> Result<ExprKind> {
        let (offset, is_national) = (self.offset(), self.word.starts_with('n'));
        let kind = ExprKind::String(self.decode()?);
        Ok(if is_national {
            cast(kind, offset, builtin("bpchar", Vec::new(), offset))
        } else {
            kind
        })
    }

    /// It is given as a cast of a string that starts with `b` or `x`.
    fn bit_string(&mut self) -> Result<ExprKind> {
        let (offset, prefix) = (self.offset(), self.word[..1].to_owned());
        let kind = ExprKind::String(prefix + &self.decode()?);
        Ok(cast(kind, offset, builtin("bit", Vec::new(), offset)))
    }

    fn parameter(&mut self) -> Result<ExprKind> {
        let (offset, word) = (self.offset(), self.advance());
        match word[1..].parse() {
            Ok(number @ 1..=65_535) => Ok(ExprKind::Parameter(number)),
            _ => fail("42P02", &format!("there is no parameter {word}"), offset),
        }
    }

    fn parenthesized(&mut self) -> Result<Expr> {
        let offset = self.offset();
        if self.at_subquery() {
            let kind = ExprKind::Subquery(self.subquery()?);
            return self.indirection(Expr { kind, offset });
        }
        self.advance();
        let first = self.expression()?;
        if !self.eat(",") {
            self.expect(")")?;
            return self.indirection(first);
        }
        let mut fields = self.list(Self::expression)?;
        fields.insert(0, first);
        self.expect(")")?;
        self.refuse("overlaps", "OVERLAPS")?;
        Ok(Expr {
            kind: ExprKind::Row(fields),
            offset,
        })
    }

    /// Subscripts and fields after a value.
    pub(super) fn indirection(&mut self, mut expr: Expr) -> Result<Expr> {
        while matches!(self.word, "[" | ".") {
            self.wrap()?;
            let (offset, value) = (expr.offset, Box::new(expr));
            let kind = if self.advance() == "[" {
                self.subscripts(value)?
            } else if self.eat("*") {
                ExprKind::AllFields(value)
            } else {
                ExprKind::Field {
                    value,
                    name: self.label()?.text,
                }
            };
            expr = Expr { kind, offset };
        }
        Ok(expr)
    }

    /// Adjacent brackets, after the first `[`. If one has a colon, they are one slice, in which `[n]` means `[1:n]`.
    fn subscripts(&mut self, value: Box<Expr>) -> Result<ExprKind> {
        let (offset, mut dimensions, mut is_slice) = (value.offset, Vec::new(), false);
        loop {
            let first = (self.word != ":").then(|| self.expression()).transpose()?;
            if self.either("]", ":")? {
                let (kind, offset) = (ExprKind::Integer(1), self.offset() - 1);
                let low = Some(Expr { kind, offset });
                dimensions.push(SliceBounds { low, high: first });
            } else {
                is_slice = true;
                let high = (self.word != "]").then(|| self.expression()).transpose()?;
                dimensions.push(SliceBounds { low: first, high });
                self.expect("]")?;
            }
            if !self.eat("[") {
                break;
            }
            self.wrap()?;
        }
        if !is_slice {
            let indexes = dimensions
                .into_iter()
                .filter_map(|it| it.high)
                .map(Box::new);
            let subscript = |value, index| {
                Box::new(Expr {
                    kind: ExprKind::Subscript { value, index },
                    offset,
                })
            };
            return Ok(indexes.fold(value, subscript).kind);
        }
        Ok(ExprKind::Slice {
            value,
            dimensions: dimensions.into(),
        })
    }

    /// Parses an expression that begins with a word or a quoted name.
    fn named(&mut self) -> Result<ExprKind> {
        let next = self.peek(1);
        let constant = match self.word {
            "null" => ExprKind::Null,
            "true" => ExprKind::Bool(true),
            "false" => ExprKind::Bool(false),
            "default" => ExprKind::Default,
            "case" => return self.case(),
            "array" => return self.array(),
            "exists" | "row" if next == "(" => return self.exists_or_row(),
            "unique" if next == "(" => return self.unsupported("the UNIQUE predicate"),
            _ if self.at_keyword_literal() => return self.keyword_literal(),
            _ if self.at_call() => return self.call_or_literal(),
            _ => return self.column(),
        };
        self.advance();
        Ok(constant)
    }

    /// A column, or a constant after the name of its type.
    fn column(&mut self) -> Result<ExprKind> {
        let is_type = matches!(self.class(), Some(Class::Unreserved | Class::Function));
        let length = self.name_length();
        let names_type = if length > 1 { self.at_name() } else { is_type };
        if names_type && self.token(length).kind == Kind::String {
            let to = named_type(self.qualified_label()?, &[])?;
            return self.literal_of(to);
        }
        if self.class() == Some(Class::Function) {
            // It can only be a function's name, so the fault is in what follows.
            self.advance();
            return self.unexpected();
        }
        let mut names = vec![self.name()?.text];
        while self.eat(".") {
            if self.eat("*") {
                return Ok(ExprKind::Star(names));
            }
            names.push(self.label()?.text);
        }
        Ok(ExprKind::Column(names))
    }

    /// How many tokens the dotted name has that begins here.
    pub(super) fn name_length(&self) -> usize {
        let mut length = 1;
        while self.peek(length) == "."
            && matches!(self.token(length + 1).kind, Kind::Word | Kind::QuotedName)
        {
            length += 2;
        }
        length
    }

    /// Takes a string, and casts it.
    pub(super) fn literal_of(&mut self, to: TypeName) -> Result<ExprKind> {
        let offset = self.offset();
        Ok(cast(ExprKind::String(self.string()?), offset, to))
    }

    fn exists_or_row(&mut self) -> Result<ExprKind> {
        if self.advance() == "exists" {
            return self.subquery().map(ExprKind::Exists);
        }
        let fields = if self.eat_all("( )") {
            Vec::new()
        } else {
            self.list_in_parentheses(Self::expression)?
        };
        self.refuse("overlaps", "OVERLAPS")?;
        Ok(ExprKind::Row(fields))
    }

    fn case(&mut self) -> Result<ExprKind> {
        self.advance();
        let operand = if self.word == "when" {
            None
        } else {
            Some(Box::new(self.expression()?))
        };
        let mut branches = Vec::new();
        while branches.is_empty() || self.word == "when" {
            self.expect("when")?;
            let condition = self.expression()?;
            self.expect("then")?;
            branches.push((condition, self.expression()?));
        }
        let otherwise = self.after("else", Self::expression)?.map(Box::new);
        self.expect("end")?;
        Ok(ExprKind::Case {
            operand,
            branches,
            otherwise,
        })
    }

    fn array(&mut self) -> Result<ExprKind> {
        self.advance();
        if self.word == "(" {
            return self.subquery().map(ExprKind::ArrayQuery);
        }
        Ok(self.brackets()?.kind)
    }

    fn brackets(&mut self) -> Result<Expr> {
        let (offset, outer) = (self.offset(), self.enter(1)?);
        self.expect("[")?;
        let elements = match self.word {
            "]" => Vec::new(),
            "[" => self.list(Self::brackets)?,
            _ => self.list(Self::expression)?,
        };
        self.expect("]")?;
        self.leave(outer);
        Ok(Expr {
            kind: ExprKind::Array(elements),
            offset,
        })
    }
}

pub(super) fn cast(kind: ExprKind, offset: usize, to: TypeName) -> ExprKind {
    ExprKind::Cast {
        value: Box::new(Expr { kind, offset }),
        to: Box::new(to),
    }
}
