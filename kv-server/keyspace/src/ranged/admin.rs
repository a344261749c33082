//! The administration of ranged keyspaces as front ends see it. `ranged.proto` documents each call.

use flotilla_proto::v1::{
    ConfigureRequest, CreateRequest, Database, OverviewResponse, RestoreResponse,
};
use multiraft::ranged::Span;
use raft_log::GroupId;

use super::{RangedError, RangedKeyspaces, Transaction};

/// What the service `flotilla.v1.Admin` needs.
#[doc(hidden)]
pub trait RangedAdmin: RangedKeyspaces {
    /// Creates a keyspace that serves no client until [`Self::finish_restore`].
    fn begin_restore(
        &self,
        request: CreateRequest,
    ) -> impl Future<Output = Result<RestoreResponse, RangedError>> + Send;

    /// Writes keys into the keyspace of a restore. No copy of the transaction can overwrite what clients write after the restore.
    fn fill(
        &self,
        restore: u64,
        transaction: Transaction,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// Opens the keyspace of a restore; with a name for it, as a SQL database.
    fn finish_restore(
        &self,
        name: &str,
        restore: u64,
        database: Option<&str>,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// The keyspaces whose restore has not finished, as far as this member knows.
    fn restoring(&self) -> Vec<String>;

    /// The keyspaces that are SQL databases, as of now.
    fn databases(&self) -> impl Future<Output = Result<Vec<Database>, RangedError>> + Send;

    /// The quotas of keyspaces and the zones of members, as of now.
    fn overview(&self) -> impl Future<Output = Result<OverviewResponse, RangedError>> + Send;

    /// Changes the settings of a keyspace.
    fn configure(
        &self,
        request: ConfigureRequest,
    ) -> impl Future<Output = Result<(), RangedError>> + Send;

    /// The bytes of a range's keys and current values.
    fn measure(&self, range: GroupId) -> impl Future<Output = Result<u64, RangedError>> + Send;

    /// Merges the ranges of a keyspace that hold keys of an interval, and returns the resulting range.
    fn merge(
        &self,
        _name: &str,
        _span: Span,
    ) -> impl Future<Output = Result<GroupId, RangedError>> + Send {
        std::future::ready(Err(RangedError::Invalid(
            "these ranges cannot merge".to_owned(),
        )))
    }

    /// Makes all members record the newest protocol version, and returns it.
    fn finish_upgrade(&self) -> impl Future<Output = Result<u32, RangedError>> + Send;
}
