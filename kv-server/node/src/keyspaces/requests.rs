//! What the ranges ask of the keyspace reconciler, which in turn uses them.

#[cfg_attr(
    all(feature = "lean", not(feature = "sharding")),
    expect(dead_code, reason = "only ranges ask")
)]
pub(crate) trait Requests: Send + Sync {
    /// Registers the range directory, unless it exists.
    fn want_map(&self);

    /// Stops the member.
    fn fail(&self, reason: String);
}
