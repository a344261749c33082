//! Lets a loop build an array in linear time. An array value cannot grow, so appended elements wait until a step may read the variable.

use flotilla_sql_syntax::plpgsql::{FragmentId, Instruction, Selector, Slot, Target};
use flotilla_sql_types::{NO_MODIFIER, Result, Value, budget};

use super::fragments::Usage;
use super::frame::Frame;
use crate::query::{Expr, check_parts};
use crate::txn::Context;

/// A larger array takes the ordinary path, which knows the limit of a value.
const BYTES_MAX: usize = 32 << 20;

impl Frame {
    /// The length of an array with its waiting elements, if it can take more of them.
    pub(super) fn growing_length(&self, slot: Slot) -> Option<usize> {
        let length =
            self.values[slot].as_array()?.len() + self.appended.get(&slot).map_or(0, Vec::len);
        (self.declared[slot].1 == NO_MODIFIER
            && !flotilla_sql_types::shape::is_nested(&self.values[slot])
            && !self.actual[slot].is_vector()
            && self.sizes[slot] < BYTES_MAX)
            .then_some(length)
    }

    pub(super) fn append(&mut self, slot: Slot, value: Value) -> Result<()> {
        let bytes = value.memory_size();
        budget::spend(bytes)?;
        check_parts(std::slice::from_ref(&value))?;
        self.count(slot, self.sizes[slot] + bytes)?;
        self.appended.entry(slot).or_default().push(value);
        Ok(())
    }

    /// The `x` of `a := a || x`, once that is bound.
    fn appended_element(&self, target: &Target, id: FragmentId) -> Option<&Expr> {
        self.growing_length(target.slot)
            .filter(|_| target.path.is_empty())?;
        let bound = self.cached(id, Usage::Value(Some(self.declared[target.slot])))?;
        bound.expression.as_ref()?.0.appended_to(target.slot)
    }

    /// Runs an assignment if it has that form.
    pub(super) async fn try_append(
        &mut self,
        target: &Target,
        id: FragmentId,
        cx: &mut Context,
    ) -> Result<bool> {
        let Some(element) = self.appended_element(target, id) else {
            return Ok(false);
        };
        cx.routines.is_view_stale |= self.is_volatile();
        cx.scratch = None;
        let value = element.eval(&self.values, cx).await?;
        self.append(target.slot, value).map(|()| true)
    }

    fn may_read(&self, step: Option<&Instruction>, slot: Slot) -> bool {
        let reads = |expr: &Expr| expr.reads(&|read| read == slot);
        let fragment = |id: FragmentId| {
            self.fragments[id]
                .as_ref()
                .and_then(|it| it.expression.as_ref())
                .is_none_or(|it| reads(&it.0))
        };
        let subscript = |target: &Target| {
            target
                .path
                .iter()
                .any(|it| matches!(it, Selector::Element(id) if fragment(*id)))
        };
        match step {
            Some(Instruction::Assign(target, id)) => self
                .appended_element(target, *id)
                .map_or_else(|| subscript(target) || fragment(*id), reads),
            Some(Instruction::Branch(id, ..)) => fragment(*id),
            Some(Instruction::Next(targets)) => targets.iter().any(subscript),
            Some(Instruction::Clear(_)) => false,
            _ => true,
        }
    }

    /// Completes the arrays that a step may read. Quick steps need not: they give up at a subscript beyond the end.
    pub(super) fn complete_arrays_for(&mut self, step: Option<&Instruction>) {
        while let Some(&slot) = self
            .appended
            .keys()
            .find(|slot| self.may_read(step, **slot))
        {
            self.complete_array(slot);
        }
    }

    pub(super) fn complete_array(&mut self, slot: Slot) {
        if let (Some(rest), Value::Array(first)) =
            (self.appended.remove(&slot), &mut self.values[slot])
        {
            *first = first.iter().cloned().chain(rest).collect();
        }
    }
}
