//! `MERGE` and grouping sets, in the forms of [`crate::lowered`].

use super::Parser;
use super::call::call;
use crate::ast::{Assignment, Expr, ExprKind, Name, Overriding, Update, With};
use crate::error::{Result, SYNTAX_ERROR, fail};
use crate::lowered::{SCHEMA, grouping_construct};

fn lowered(name: &str, arguments: Vec<Expr>, filter: Option<Expr>, offset: usize) -> Expr {
    let mut kind = call(name, arguments, offset);
    if let ExprKind::Call(call) = &mut kind {
        (call.name.schema, call.filter) = (Some(SCHEMA.to_owned()), filter);
    }
    Expr { kind, offset }
}

impl Parser<'_> {
    /// Takes the keywords of a construct, if the caller accepts lowered forms.
    fn start_lowered(&mut self, words: &str) -> Result<()> {
        match self.commands {
            Some(_) => self.expect_all(words),
            None => self.unsupported(&words.to_ascii_uppercase()),
        }
    }

    /// Parses the text after `GROUP BY`.
    pub(super) fn group_by(&mut self) -> Result<Vec<Expr>> {
        let (offset, is_distinct) = (self.offset(), !self.eat("all") && self.eat("distinct"));
        let outer = self.enter(is_distinct.into())?;
        let items = self.list(Self::group_item)?;
        self.leave(outer);
        Ok(
            match is_distinct && items.iter().any(|item| grouping_construct(item).is_some()) {
                true => vec![lowered("distinct", items, None, offset)],
                false => items,
            },
        )
    }

    fn group_item(&mut self) -> Result<Expr> {
        let offset = self.offset();
        match (self.word, self.peek(1)) {
            ("(", ")") => self.start_lowered("( )").map(|()| Expr {
                kind: ExprKind::Row(Vec::new()),
                offset,
            }),
            (word @ ("rollup" | "cube"), "(") => self.grouping_call(word, Self::expression),
            ("grouping", "sets") => self.grouping_call("grouping sets", Self::group_item),
            _ => self.expression(),
        }
    }

    pub(super) fn grouping_call(
        &mut self,
        words: &str,
        item: fn(&mut Self) -> Result<Expr>,
    ) -> Result<Expr> {
        let (offset, outer) = (self.offset(), self.enter(1)?);
        self.start_lowered(words)?;
        let items = self.list_in_parentheses(item)?;
        self.leave(outer);
        Ok(lowered(words, items, None, offset))
    }

    pub(super) fn merge(&mut self, with: Option<With>) -> Result<Box<Update>> {
        if with.as_ref().is_some_and(|with| with.is_recursive) {
            return fail(
                SYNTAX_ERROR,
                "WITH RECURSIVE is not supported for MERGE statement",
                self.offset(),
            );
        }
        self.start_lowered("merge")?;
        self.expect("into")?;
        let (table, alias) = (self.relation()?, self.target_alias()?);
        self.expect("using")?;
        let from = vec![self.joined()?];
        self.expect("on")?;
        let (filter, mut assignments) = (Some(self.expression()?), Vec::new());
        while assignments.is_empty() || self.word == "when" {
            let outer = self.enter(1)?;
            self.merge_clause(&mut assignments)?;
            self.leave(outer);
        }
        Ok(Box::new(Update {
            with,
            table,
            alias,
            assignments,
            from,
            filter,
            returning: Vec::new(),
        }))
    }

    fn merge_clause(&mut self, all: &mut Vec<Assignment>) -> Result<()> {
        let offset = self.offset();
        self.expect("when")?;
        let is_matched = !self.eat("not");
        self.expect("matched")?;
        let condition = self.after("and", Self::expression)?;
        self.expect("then")?;
        let (mut own, mut values) = (Vec::new(), Vec::new());
        let action = match (is_matched, self.clause("do", "nothing")?) {
            (true, true) => "keep",
            (false, true) => "skip",
            (true, false) if self.either("delete", "update")? => "delete",
            (true, false) => {
                own = self.assignments()?;
                "update"
            }
            (false, false) if self.eat_all("insert default values") => "insert",
            (false, false) => {
                self.expect("insert")?;
                if self.word == "(" {
                    for column in self.list_in_parentheses(Self::target_column)? {
                        own.push(Assignment {
                            column,
                            value: Expr {
                                kind: ExprKind::Default,
                                offset,
                            },
                        });
                    }
                }
                let overriding = self.overriding()?;
                self.expect("values")?;
                values = self.list_in_parentheses(Self::expression)?;
                match overriding {
                    None => "insert",
                    Some(Overriding::System) => "overriding system",
                    Some(Overriding::User) => "overriding user",
                }
            }
        };
        all.push(Assignment {
            column: Name {
                text: String::new(),
                offset,
            },
            value: lowered(action, values, condition, offset),
        });
        all.append(&mut own);
        Ok(())
    }
}
