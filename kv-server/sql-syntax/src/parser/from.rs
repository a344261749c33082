//! The items of `FROM`: tables, subqueries, functions and joins.

use super::Parser;
use crate::ast::{Alias, Expr, FromItem, Join, JoinCondition, JoinKind, Name};
use crate::error::{Result, SYNTAX_ERROR, fail};

impl Parser<'_> {
    /// The list after `word`, if that comes next.
    pub(super) fn sources(&mut self, word: &str) -> Result<Vec<FromItem>> {
        if !self.eat(word) {
            return Ok(Vec::new());
        }
        let outer = self.enter(0)?;
        // A plan joins the items one by one, so each adds a level.
        let items = self.list(|parser| parser.wrap().and_then(|()| parser.joined()))?;
        self.leave(outer);
        Ok(items)
    }

    pub(super) fn joined(&mut self) -> Result<FromItem> {
        let outer = self.enter(1)?;
        let mut item = self.source()?;
        while matches!(
            self.word,
            "join" | "inner" | "left" | "right" | "full" | "cross" | "natural"
        ) {
            self.wrap()?;
            item = self.join(item)?;
        }
        self.leave(outer);
        Ok(item)
    }

    fn join(&mut self, left: FromItem) -> Result<FromItem> {
        let is_cross = self.eat("cross");
        let is_natural = !is_cross && self.eat("natural");
        let kind = match self.word {
            _ if is_cross => JoinKind::Inner,
            "left" => JoinKind::Left,
            "right" => JoinKind::Right,
            "full" => JoinKind::Full,
            _ => JoinKind::Inner,
        };
        if kind != JoinKind::Inner {
            self.advance();
            self.eat("outer");
        } else if !is_cross {
            self.eat("inner");
        }
        self.expect("join")?;
        let (right, condition) = if is_cross || is_natural {
            let outer = self.enter(1)?;
            let right = self.source()?;
            self.leave(outer);
            (
                right,
                if is_cross {
                    JoinCondition::Cross
                } else {
                    JoinCondition::Natural
                },
            )
        } else {
            // Joins before the condition belong to the right side: `a JOIN b JOIN c ON x ON y`.
            (self.joined()?, self.join_condition()?)
        };
        Ok(FromItem::Join(Box::new(Join {
            kind,
            left,
            right,
            condition,
            alias: None,
        })))
    }

    fn join_condition(&mut self) -> Result<JoinCondition> {
        if self.either("on", "using")? {
            return self.expression().map(JoinCondition::On);
        }
        let columns = self.list_in_parentheses(Self::name)?;
        self.refuse("as", "an alias for JOIN USING")?;
        Ok(JoinCondition::Using(columns))
    }

    fn source(&mut self) -> Result<FromItem> {
        let is_lateral = self.eat("lateral");
        self.refuse("rows from", "ROWS FROM")?;
        if self.word == "(" {
            if is_lateral || self.at_subquery() {
                return self.derived_table(is_lateral);
            }
            return self.join_in_parentheses();
        }
        if self.at_call() {
            return self.function_source();
        }
        if is_lateral {
            return self.unexpected();
        }
        let table = FromItem::Table {
            name: self.relation()?,
            alias: self.alias()?,
        };
        self.refuse("tablesample", "TABLESAMPLE")?;
        Ok(table)
    }

    fn derived_table(&mut self, is_lateral: bool) -> Result<FromItem> {
        let (offset, is_values) = (self.offset(), self.peek(1) == "values");
        let query = self.subquery()?;
        match self.alias()? {
            Some(alias) => Ok(FromItem::Subquery {
                query,
                alias,
                is_lateral,
            }),
            None if is_values => fail(SYNTAX_ERROR, "VALUES in FROM must have an alias", offset),
            None => fail(SYNTAX_ERROR, "subquery in FROM must have an alias", offset),
        }
    }

    fn join_in_parentheses(&mut self) -> Result<FromItem> {
        self.advance();
        match self.joined()? {
            FromItem::Join(mut join) if join.alias.is_none() => {
                self.expect(")")?;
                join.alias = self.alias()?;
                Ok(FromItem::Join(join))
            }
            _ => self.unexpected(),
        }
    }

    fn function_source(&mut self) -> Result<FromItem> {
        let call = self.plain_call()?;
        let with_ordinality = self.eat_all("with ordinality");
        if self.at_column_definitions() {
            return self.column_definitions(call, with_ordinality);
        }
        Ok(FromItem::Function {
            call,
            alias: self.alias()?,
            column_types: Box::default(),
            with_ordinality,
        })
    }

    fn at_column_definitions(&self) -> bool {
        let name = usize::from(self.word == "as");
        self.sees("as (")
            || ((name == 1 || self.at_name())
                && self.peek(name + 1) == "("
                && !matches!(self.peek(name + 3), "," | ")" | ""))
    }

    fn column_definitions(&mut self, call: Expr, with_ordinality: bool) -> Result<FromItem> {
        self.eat("as");
        let offset = self.offset();
        if with_ordinality {
            let message = "WITH ORDINALITY cannot be used with a column definition list";
            return fail(SYNTAX_ERROR, message, offset);
        }
        let name = match self.word {
            "(" => Name {
                text: call.label().unwrap_or("?column?").to_owned(),
                offset,
            },
            _ => self.name()?,
        };
        let definitions = self.list_in_parentheses(|parser| {
            let definition = (parser.name()?, parser.type_name()?);
            parser.refuse("collate", "COLLATE in a column definition list")?;
            Ok(definition)
        })?;
        let (columns, types): (Vec<_>, Vec<_>) = definitions.into_iter().unzip();
        Ok(FromItem::Function {
            call,
            alias: Some(Alias { name, columns }),
            column_types: types.into(),
            with_ordinality,
        })
    }

    fn alias(&mut self) -> Result<Option<Alias>> {
        if !self.eat("as") && !self.at_name() {
            return Ok(None);
        }
        let name = self.name()?;

        Ok(Some(Alias {
            name,
            columns: self.optional_names()?,
        }))
    }
}
