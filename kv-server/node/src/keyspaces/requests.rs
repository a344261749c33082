//! The requests of the ranges to the keyspace reconciler. A trait, because the reconciler also calls the ranges.

pub(crate) trait Requests: Send + Sync {
    /// Registers the range directory, unless it exists.
    fn want_map(&self);

    /// Stops the member.
    fn fail(&self, reason: String);
}
