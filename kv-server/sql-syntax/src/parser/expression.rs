//! Operators, by precedence climbing over PostgreSQL's table.

use super::Parser;
use super::call::call;
use crate::ast::{Expr, ExprKind, IsTest, Link, StoredExpr};
use crate::error::Result;
use crate::lexer::Kind;

/// How tightly an operator binds, from the weakest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Lowest,
    Or,
    And,
    Not,
    Is,
    Comparison,
    Pattern,
    Other,
    Sum,
    Product,
    Power,
    Zone,
    Collate,
    Sign,
    Cast,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Anywhere,
    /// Where keywords follow, as after `DEFAULT` or `BETWEEN`: most operators that are words end it.
    Restricted,
    /// The top of an item of a select list, where a last word such as `and` is the column's name.
    Item,
}

impl Parser<'_> {
    pub(crate) fn expression(&mut self) -> Result<Expr> {
        self.operand(Level::Lowest, Place::Anywhere)
    }

    pub(super) fn restricted_expression(&mut self) -> Result<Expr> {
        self.operand(Level::Lowest, Place::Restricted)
    }

    pub(super) fn item_expression(&mut self) -> Result<Expr> {
        self.operand(Level::Lowest, Place::Item)
    }

    pub(super) fn expression_in_parentheses(&mut self) -> Result<Expr> {
        self.expect("(")?;
        let expr = self.expression()?;
        self.expect(")")?;
        Ok(expr)
    }

    /// Runs `rule`, and keeps the text that it took.
    pub(super) fn stored(&mut self, rule: fn(&mut Self) -> Result<Expr>) -> Result<StoredExpr> {
        let start = self.offset();
        let expr = rule(self)?;
        Ok(StoredExpr {
            expr,
            text: self.text[start..self.previous_end()].to_owned(),
        })
    }

    pub(super) fn stored_in_parentheses(&mut self) -> Result<StoredExpr> {
        self.expect("(")?;
        let stored = self.stored(Self::expression)?;
        self.expect(")")?;
        Ok(stored)
    }

    /// An expression whose operators all bind tighter than `floor`.
    fn operand(&mut self, floor: Level, place: Place) -> Result<Expr> {
        let outer = self.enter(1)?;
        let inner = if place == Place::Item {
            Place::Anywhere
        } else {
            place
        };
        let (mut left, mut operators) = (self.prefixed(inner)?, 0);
        while let Some(level) = self.infix_level(place).filter(|level| *level > floor) {
            left = match level {
                Level::Or | Level::And => self.connective(left, level),
                Level::Other | Level::Sum | Level::Product | Level::Power
                    if self.is_listed(&mut operators)? =>
                {
                    self.link(left, level, inner)
                }
                _ => self.infix(left, level, inner),
            }?;
        }
        self.leave(outer);
        Ok(left)
    }

    /// The last operand of an operator. Comparisons and their like do not chain: `a < b < c`.
    fn last_operand(&mut self, level: Level, place: Place) -> Result<Box<Expr>> {
        let operand = self.operand(level, place)?;
        if level <= Level::Pattern && self.infix_level(place) == Some(level) {
            return self.unexpected();
        }
        Ok(Box::new(operand))
    }

    fn infix_level(&self, place: Place) -> Option<Level> {
        let is_pattern = |word| matches!(word, "between" | "in" | "like" | "ilike" | "similar");
        match self.kind() {
            Kind::Operator => return Some(operator_level(self.word)),
            Kind::Word => {}
            _ => return (self.word == "::").then_some(Level::Cast),
        }
        let level = match self.word {
            "is" => Level::Is,
            "operator" => Level::Other,
            _ if place == Place::Restricted => return None,
            "isnull" | "notnull" => return Some(Level::Is),
            "or" => Level::Or,
            "and" => Level::And,
            "at" => Level::Zone,
            "collate" => Level::Collate,
            "not" if is_pattern(self.peek(1)) => Level::Pattern,
            "similar" if self.peek(1) != "to" => return None,
            word if is_pattern(word) => Level::Pattern,
            _ => return None,
        };
        let is_label = place == Place::Item && (self.peek(1) == "," || self.ends_items(1));
        (!is_label).then_some(level)
    }

    fn prefixed(&mut self, place: Place) -> Result<Expr> {
        let offset = self.offset();
        let level = match self.word {
            "not" | "default" if place == Place::Restricted => return self.unexpected(),
            "not" => Level::Not,
            "+" | "-" => Level::Sign,
            "operator" if self.peek(1) == "(" => Level::Other,
            word if self.kind() == Kind::Operator && operator_level(word) == Level::Other => {
                Level::Other
            }
            _ => return self.primary(),
        };
        let kind = if self.eat("not") {
            ExprKind::Not(Box::new(self.operand(level, place)?))
        } else {
            let name = self.operator_name()?;
            let right = self.operand(level, place)?;
            if level == Level::Sign && name == "-" {
                return Ok(negate(right, offset));
            }
            ExprKind::Operator {
                name,
                left: None,
                right: Box::new(right),
            }
        };
        Ok(Expr { kind, offset })
    }

    /// An operator, plain or as `OPERATOR(schema.name)`. Only `pg_catalog` is dropped.
    pub(super) fn operator_name(&mut self) -> Result<String> {
        let is_wrapped = self.clause("operator", "(")?;
        let mut name = String::new();
        while is_wrapped && self.kind() != Kind::Operator {
            let schema = self.name()?.text;
            self.expect(".")?;
            if schema != "pg_catalog" {
                name.extend([&schema, "."]);
            }
        }
        if self.kind() != Kind::Operator {
            return self.unexpected();
        }
        name.push_str(match self.advance() {
            "!=" => "<>",
            other => other,
        });
        if is_wrapped {
            self.expect(")")?;
        }
        Ok(name)
    }

    /// `AND` or `OR`, whose chains are one node.
    fn connective(&mut self, left: Expr, level: Level) -> Result<Expr> {
        let (mut operands, offset) = match (left.kind, level) {
            (ExprKind::And(operands), Level::And) | (ExprKind::Or(operands), Level::Or) => {
                (operands, left.offset)
            }
            (kind, _) => {
                self.wrap()?;
                (
                    vec![Expr {
                        kind,
                        offset: left.offset,
                    }],
                    self.offset(),
                )
            }
        };
        self.advance();
        operands.push(self.operand(level, Place::Anywhere)?);
        let node = if level == Level::And {
            ExprKind::And
        } else {
            ExprKind::Or
        };
        Ok(Expr {
            kind: node(operands),
            offset,
        })
    }

    /// Appends an operator to a long chain.
    fn link(&mut self, left: Expr, level: Level, place: Place) -> Result<Expr> {
        let offset = self.offset();
        if !matches!(left.kind, ExprKind::Chain { .. }) {
            self.wrap()?;
        }
        let kind = match self.binary(Box::new(left), level, place)? {
            ExprKind::Operator {
                name,
                left: Some(left),
                right,
            } => {
                let (first, mut links) = match left.kind {
                    ExprKind::Chain { first, links } => (first, links),
                    _ => (left, Vec::new()),
                };
                links.push(Link {
                    name,
                    right: *right,
                    offset,
                });
                ExprKind::Chain { first, links }
            }
            quantified => self.wrap().map(|()| quantified)?,
        };
        Ok(Expr { kind, offset })
    }

    fn infix(&mut self, left: Expr, level: Level, place: Place) -> Result<Expr> {
        self.wrap()?;
        let offset = self.offset();
        let value = Box::new(left);
        let kind = match level {
            Level::Is => self.is_test(value, place),
            Level::Pattern => self.pattern(value),
            Level::Cast | Level::Collate | Level::Zone => self.conversion(value),
            _ => self.binary(value, level, place),
        }?;
        Ok(Expr { kind, offset })
    }

    fn binary(&mut self, left: Box<Expr>, level: Level, place: Place) -> Result<ExprKind> {
        let name = self.operator_name()?;
        if place != Place::Restricted && self.at_quantifier() {
            return self.quantified(left, name);
        }
        Ok(ExprKind::Operator {
            name,
            left: Some(left),
            right: self.last_operand(level, place)?,
        })
    }

    fn conversion(&mut self, value: Box<Expr>) -> Result<ExprKind> {
        let offset = self.offset();
        Ok(match self.advance() {
            "::" => ExprKind::Cast {
                value,
                to: Box::new(self.type_name()?),
            },
            "collate" => ExprKind::Collate {
                value,
                collation: self.catalog_name()?.text,
            },
            _ => {
                self.expect_all("time zone")?;
                let zone = self.operand(Level::Zone, Place::Anywhere)?;
                call("timezone", vec![zone, *value], offset)
            }
        })
    }

    fn at_quantifier(&self) -> bool {
        matches!(self.word, "any" | "some" | "all")
    }

    fn quantified(&mut self, left: Box<Expr>, operator: String) -> Result<ExprKind> {
        let is_all = self.advance() == "all";
        Ok(if self.at_subquery() {
            ExprKind::AnyQuery {
                left,
                operator,
                is_all,
                query: self.subquery()?,
            }
        } else {
            let array = Box::new(self.expression_in_parentheses()?);
            ExprKind::AnyArray {
                left,
                operator,
                is_all,
                array,
            }
        })
    }

    fn is_test(&mut self, value: Box<Expr>, place: Place) -> Result<ExprKind> {
        let first = self.advance();
        if first != "is" {
            return Ok(ExprKind::Is {
                value,
                test: IsTest::Null,
                is_negated: first == "notnull",
            });
        }
        let is_negated = self.eat("not");
        let test = match self.word {
            "distinct" => {
                self.expect_all("distinct from")?;
                let right = self.last_operand(Level::Is, place)?;
                return Ok(ExprKind::Distinct {
                    left: value,
                    right,
                    is_negated,
                });
            }
            "document" => return self.unsupported("IS DOCUMENT"),
            _ if place == Place::Restricted => return self.unexpected(),
            "null" => IsTest::Null,
            "true" => IsTest::True,
            "false" => IsTest::False,
            "unknown" => IsTest::Unknown,
            "normalized" | "nfc" | "nfd" | "nfkc" | "nfkd" => {
                let (offset, mut arguments) = (value.offset, vec![*value]);
                if !self.eat("normalized") {
                    arguments.push(self.normal_form()?);
                    self.expect("normalized")?;
                }
                let kind = call("is_normalized", arguments, offset);
                if !is_negated {
                    return Ok(kind);
                }
                return self
                    .wrap()
                    .map(|()| ExprKind::Not(Box::new(Expr { kind, offset })));
            }
            _ => return self.unexpected(),
        };
        self.advance();
        Ok(ExprKind::Is {
            value,
            test,
            is_negated,
        })
    }

    fn pattern(&mut self, value: Box<Expr>) -> Result<ExprKind> {
        let offset = self.offset();
        let is_negated = self.eat("not");
        match self.advance() {
            "between" => self.between(value, is_negated),
            "in" => self.membership(value, is_negated, offset),
            "like" => self.like(value, if is_negated { "!~~" } else { "~~" }, offset),
            "ilike" => self.like(value, if is_negated { "!~~*" } else { "~~*" }, offset),
            _ => {
                self.expect("to")?;
                self.like(value, if is_negated { "!~" } else { "~" }, offset)
            }
        }
    }

    fn between(&mut self, value: Box<Expr>, is_negated: bool) -> Result<ExprKind> {
        let is_symmetric = !self.eat("asymmetric") && self.eat("symmetric");
        let low = Box::new(self.restricted_expression()?);
        self.expect("and")?;
        let high = self.last_operand(Level::Pattern, Place::Anywhere)?;
        Ok(ExprKind::Between {
            value,
            low,
            high,
            is_negated,
            is_symmetric,
        })
    }

    fn membership(&mut self, left: Box<Expr>, is_negated: bool, offset: usize) -> Result<ExprKind> {
        if !self.at_subquery() {
            let list = self.list_in_parentheses(Self::expression)?;
            return Ok(ExprKind::InList {
                value: left,
                list,
                is_negated,
            });
        }
        let query = self.subquery()?;
        let kind = ExprKind::AnyQuery {
            left,
            operator: "=".to_owned(),
            is_all: false,
            query,
        };
        if !is_negated {
            return Ok(kind);
        }
        self.wrap()?;
        Ok(ExprKind::Not(Box::new(Expr { kind, offset })))
    }

    fn like(&mut self, left: Box<Expr>, operator: &str, offset: usize) -> Result<ExprKind> {
        let (name, is_similar) = (operator.to_owned(), !operator.contains("~~"));
        if !is_similar && self.at_quantifier() {
            return self.quantified(left, name);
        }
        let mut right = self.last_operand(Level::Pattern, Place::Anywhere)?;
        if is_similar || self.word == "escape" {
            let mut arguments = vec![*right];
            if self.eat("escape") {
                arguments.push(*self.last_operand(Level::Pattern, Place::Anywhere)?);
            }
            self.wrap()?;
            let function = if is_similar {
                "similar_to_escape"
            } else {
                "like_escape"
            };
            right = Box::new(Expr {
                kind: call(function, arguments, offset),
                offset,
            });
        }
        Ok(ExprKind::Operator {
            name,
            left: Some(left),
            right,
        })
    }
}

fn operator_level(name: &str) -> Level {
    match name {
        "=" | "<" | ">" | "<=" | ">=" | "<>" | "!=" => Level::Comparison,
        "+" | "-" => Level::Sum,
        "*" | "/" | "%" => Level::Product,
        "^" => Level::Power,
        _ => Level::Other,
    }
}

/// The constant that a number's text stands for.
pub(super) fn number(text: &str) -> ExprKind {
    text.parse()
        .map_or_else(|_| ExprKind::Numeric(text.to_owned()), ExprKind::Integer)
}

/// A minus becomes part of a constant, so the least value of each integer type has that type.
pub(super) fn negate(operand: Expr, offset: usize) -> Expr {
    let kind = match &operand.kind {
        ExprKind::Integer(i64::MIN) => ExprKind::Numeric(i64::MIN.unsigned_abs().to_string()),
        ExprKind::Integer(value) => ExprKind::Integer(-value),
        ExprKind::Numeric(text) => text
            .strip_prefix('-')
            .map_or_else(|| number(&format!("-{text}")), number),
        _ => ExprKind::Operator {
            name: "-".to_owned(),
            left: None,
            right: Box::new(operand),
        },
    };
    Expr { kind, offset }
}
