//! The requests of the ranges to the keyspace reconciler. A trait, because the reconciler also calls the ranges.

#[cfg_attr(
    not(feature = "sharding"),
    expect(dead_code, reason = "only ranges ask")
)]
pub(crate) trait Requests: Send + Sync {
    /// Registers the range directory, unless it exists.
    fn want_map(&self);

    /// Stops the member.
    fn fail(&self, reason: String);
}
