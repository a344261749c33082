//! Reads the rows that a condition names by their `ctid`, which starts with their key. The scan's filter compares the rest.

use std::sync::Arc;

use flotilla_sql_store::Direction;

use super::access::Reader;
use super::cost;
use super::group::Candidate;
use crate::query::plan::{Access, Comparison, Expr, Op, Probe, Step, SubqueryKind};

impl Reader<'_> {
    pub(super) fn by_addresses(&self) -> Option<Candidate> {
        if self.uses[self.item.slots().end - 1] == 0 || self.item.table.is_system() {
            return None;
        }
        let addresses = self.conditions.iter().find_map(|it| self.addresses(it))?;
        let (keys, columns) = (self.estimator.length(&addresses), self.columns(&[]));
        let estimate = self.estimate(
            keys * cost::SEEK,
            keys.max(self.rows),
            self.conditions,
            &columns,
        );
        let access = Access {
            index: None,
            equal: vec![Probe::Addresses(addresses)],
            is_unique: true,
            range: None,
            direction: Direction::Forward,
        };
        let scan = self.scan(access, self.conditions, columns);
        Some(Candidate {
            node: Step::Scan(Arc::new(scan)).costing(estimate),
            sorted: 0,
        })
    }

    /// An array with the address of each row that can satisfy a condition.
    fn addresses(&self, condition: &Expr) -> Option<Expr> {
        let slots = self.item.slots();
        let is_address = |expr: &Expr| matches!(expr, Expr::Apply(Op::Address(_), key) if key[0].as_column() == Some(slots.end - 1));
        let is_equal = |op: &Op| matches!(op, Op::Compare(Comparison::Equal, _));
        let Expr::Apply(op, operands) = condition else {
            return None;
        };
        let array = match (op, &operands[..]) {
            (_, [own, value] | [value, own]) if is_equal(op) && is_address(own) => {
                Expr::Apply(Op::Array, vec![value.copy()])
            }
            (Op::Quantified(test, false), [own, array]) if is_equal(test) && is_address(own) => {
                array.copy()
            }
            (Op::Subquery(query), [own])
                if !query.is_correlated
                    && is_address(own)
                    && matches!(&query.kind, SubqueryKind::Quantified { tests, is_all: false } if is_equal(&tests[0])) =>
            {
                Expr::Apply(Op::SubqueryValues(query.clone()), Vec::new())
            }
            _ => return None,
        };
        (!array.reads(&|slot| slots.contains(&slot)) && !array.is_volatile()).then_some(array)
    }
}
