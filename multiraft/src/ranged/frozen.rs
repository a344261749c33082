//! Gives a caller the view behind a read, so that it can read in batches or list an interval's history.

use raft_log::Term;

use super::leader::Halt;
use super::{Ground, Leader, Operation, Span, Taken, Timestamp, Told, View as _};

impl<G: Ground> Leader<G> {
    /// Does all that [`Self::read`] does for operations, but leaves their evaluation to the caller. It does not pause for writers.
    ///
    /// # Errors
    /// Anything but [`Told::Found`].
    pub async fn view_for(&self, reads: &[Operation], at: Timestamp) -> Result<G::View, Told> {
        let gate = self.gate().await.ok_or(Told::Nothing)?;
        let (view, told) = match self.final_view(&gate, at, reads).await {
            Ok(view) => (Some(view), Ok(Told::Found(Vec::new(), true))),
            Err(halt) => (None, Err(halt)),
        };
        let told = self.confirmed(&gate, at, told).await;
        view.filter(|_| matches!(told, Told::Found(..))).ok_or(told)
    }

    /// Returns a view in which the interval's versions below a timestamp are committed and complete, and the term in which this store
    /// leads. As after any read, the range rejects later writes below that timestamp.
    ///
    /// # Errors
    /// [`Told::History`], or [`Told::Nothing`] if the caller has to retry.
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
