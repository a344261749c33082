//! Moves a forward cursor ahead to a key.

use super::{Cursor, Origin, Source};
use crate::EngineError;
use crate::lsm::keys::compare;
use crate::lsm::memtable::Slot;
use crate::lsm::run_cursor::Scope;

impl Source {
    /// Moves to the first row at or after a key that lies ahead, or parks before it. False at the end.
    #[inline]
    fn seek(&mut self, scope: &Scope, target: &[u8]) -> Result<bool, EngineError> {
        match &mut self.origin {
            Origin::Run(run) => return Ok(run.seek(scope, target, &mut self.key)),
            Origin::List {
                rows, list, left, ..
            } => {
                let slots = &list[left.clone()];
                let is_below = |slot: &Slot| compare(rows.row(*slot).0, target).is_lt();
                // The steps double, so the cost depends on the distance and not on the list.
                let mut step = 1;
                while slots.get(step - 1).is_some_and(is_below) {
                    step *= 2;
                }
                let unknown = &slots[step / 2..slots.len().min(step - 1)];
                left.start += step / 2 + unknown.partition_point(is_below);
            }
        }
        self.advance(scope)
    }
}

impl Cursor {
    /// Skips the keys below a target, which is within the scope and above all keys that were returned. Returns the number of sources that
    /// had to leave their page.
    #[inline]
    pub(in crate::lsm) fn seek(&mut self, target: &[u8]) -> Result<usize, EngineError> {
        (self.is_started, self.is_leading) = (false, false);
        let mut jumps = 0;
        while let Some(source) = self.order.first().map(|first| &mut self.sources[*first])
            && compare(&source.key, target).is_lt()
        {
            if source.seek(&self.scope, target)? {
                jumps += usize::from(source.is_parked());
                self.sort(0);
            } else {
                self.order.remove(0);
            }
        }
        Ok(jumps)
    }

    /// The value of the target of the last [`Self::seek`].
    #[inline]
    pub(in crate::lsm) fn value_of(&mut self, target: &[u8]) -> Result<Option<&[u8]>, EngineError> {
        while let Some(&first) = self.order.first()
            && compare(&self.sources[first].key, target).is_eq()
        {
            if !self.sources[first].is_parked() {
                self.load(first)?;
                return Ok(self.sources[first].value());
            }
            self.unpark(0)?;
        }
        Ok(None)
    }

    /// As [`Self::visit`], for the keys below `to`. It passes no tombstone beyond them. The next call must be [`Self::seek`].
    pub(in crate::lsm) fn visit_below(
        &mut self,
        to: &[u8],
        mut see: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        while let Some(at) = self.step()?
            && compare(&self.sources[at].key, to).is_lt()
        {
            let source = &self.sources[at];
            let Some(value) = source.value() else {
                self.count_dead(at);
                continue;
            };
            if !see(&source.key, value) || self.visit_page(at, Some(to), &mut see) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
