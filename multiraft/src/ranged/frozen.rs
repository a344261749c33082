//! Gives a caller the view behind a read, so that it can list an interval's history.

use raft_log::Term;

use super::leader::Halt;
use super::{Ground, Leader, Operation, Span, Taken, Timestamp, Told, View as _};

impl<G: Ground> Leader<G> {
    /// Returns a view in which the interval's versions below a timestamp are committed and complete, and the term in which this store
    /// leads. As after any read, the range rejects later writes below that timestamp.
    ///
    /// # Errors
    /// [`Told::History`], or [`Told::Nothing`] if the caller has to retry.
    #[doc(hidden)]
    pub async fn freeze(&self, span: Span, at: Timestamp) -> Result<(G::View, Term), Told> {
        let gate = self.gate().await.ok_or(Told::Nothing)?;
        for looks in 0..gate.pauses_of_scans() {
            self.ground.pause(looks).await;
        }
        match self.final_view(&gate, at, &[Operation::Digest(span)]).await {
            Ok(view) if self.ground.confirm(gate.term).await => Ok((view, gate.term)),
            // A floor never falls, so this is true whoever leads.
            Err(Halt::Told(Taken::BelowFloor)) => {
                let view = self.ground.view().map_err(|_| Told::Nothing)?;
                Err(Told::History(view.standing().floor))
            }
            _ => Err(Told::Nothing),
        }
    }
}
