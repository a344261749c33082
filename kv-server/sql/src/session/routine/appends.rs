//! Lets a loop build an array in linear time. An array value cannot grow, so appended elements wait until a step may read the variable.

use flotilla_sql_syntax::plpgsql::{FragmentId, Instruction, Selector, Slot, Target};
use flotilla_sql_types::{NO_MODIFIER, Result, Value, budget, shape};

use super::fragments::Usage;
use super::frame::Frame;
use crate::query::{Expr, check_parts};
use crate::txn::Context;

/// A larger array takes the ordinary path, which knows the limit of a value.
const BYTES_MAX: usize = 32 << 20;

impl Frame {
    /// The subscript after an array and its waiting elements, if it can take more of them.
    pub(super) fn next_subscript(&self, slot: Slot) -> Option<i64> {
        let Value::Array(all) = &self.values[slot] else {
            return None;
        };
        let (first, length) = (all.first_subscript()?, all.len());
        let next = first + (length + self.appended.get(&slot).map_or(0, Vec::len)) as i64;
        (self.declared[slot].1 == NO_MODIFIER
            && next < i32::MAX.into()
            && !self.actual[slot].is_vector()
            && self.sizes[slot] < BYTES_MAX)
            .then_some(next)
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
        self.next_subscript(target.slot)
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
        if let Some(rest) = self.appended.remove(&slot) {
            self.values[slot] = shape::extended(&self.values[slot], rest);
        }
    }
}
