//! `MERGE`.

use super::Parser;
use crate::ast::{Merge, MergeAction, MergeClause, With};
use crate::error::{Result, SYNTAX_ERROR, fail};

impl Parser<'_> {
    pub(super) fn merge(&mut self, with: Option<With>) -> Result<Box<Merge>> {
        if with.as_ref().is_some_and(|with| with.is_recursive) {
            return fail(
                SYNTAX_ERROR,
                "WITH RECURSIVE is not supported for MERGE statement",
                self.offset(),
            );
        }
        self.expect_all("merge into")?;
        let (table, alias) = (self.relation()?, self.target_alias()?);
        self.expect("using")?;
        let source = self.joined()?;
        self.expect("on")?;
        let (on, mut clauses) = (self.expression()?, Vec::new());
        while clauses.is_empty() || self.word == "when" {
            clauses.push(self.merge_clause()?);
        }
        Ok(Box::new(Merge {
            with,
            table,
            alias,
            source,
            on,
            clauses,
        }))
    }

    fn merge_clause(&mut self) -> Result<MergeClause> {
        self.expect("when")?;
        let is_matched = !self.eat("not");
        self.expect("matched")?;
        let condition = self.after("and", Self::expression)?;
        self.expect("then")?;
        let action = if self.clause("do", "nothing")? {
            MergeAction::Nothing
        } else if !is_matched {
            self.merge_insert()?
        } else if self.either("delete", "update")? {
            MergeAction::Delete
        } else {
            MergeAction::Update(self.assignments()?)
        };
        Ok(MergeClause {
            is_matched,
            condition,
            action,
        })
    }

    fn merge_insert(&mut self) -> Result<MergeAction> {
        self.expect("insert")?;
        let (mut columns, mut overriding, mut values) = (Vec::new(), None, Vec::new());
        if !self.eat_all("default values") {
            if self.word == "(" {
                columns = self.list_in_parentheses(Self::target_column)?;
            }
            overriding = self.overriding()?;
            self.expect("values")?;
            values = self.list_in_parentheses(Self::expression)?;
        }
        Ok(MergeAction::Insert {
            columns,
            overriding,
            values,
        })
    }
}
