//! Finds the calls of `nextval` that a batch of rows will make, so that one call of the oracle serves them all.

use crate::query::plan::{Expr, Op};
use crate::txn::{Context, SessionFunction};

impl Expr {
    /// Appends the oid of a sequence for each number that every evaluation takes.
    pub(crate) fn sequences(&self, cx: &Context, oids: &mut Vec<u32>) {
        match self {
            Self::Apply(Op::Session(SessionFunction::NextValue, _), operands) => {
                let is_fixed = |name: &&Self| {
                    !name.any(&mut |part| {
                        !matches!(
                            part,
                            Self::Constant(_) | Self::Parameter(_) | Self::Apply(Op::Cast(_), _)
                        )
                    })
                };
                let name = operands.first().filter(is_fixed);
                oids.extend(
                    name.and_then(|name| {
                        u32::try_from(name.eval_now(&[], cx).ok()?.as_int()?).ok()
                    }),
                );
            }
            Self::Apply(Op::Cast(_) | Op::Fit(..) | Op::Call(_), operands) => operands
                .iter()
                .for_each(|operand| operand.sequences(cx, oids)),
            _ => {}
        }
    }
}
