//! The catalogs of all datacenters, as DNS and prepared queries read them.

use std::sync::Arc;

use flotilla_keyspace::consul::Catalog;

use crate::permission::Caller;

/// Where answers come from.
pub(crate) trait Catalogs: Send + Sync + 'static {
    /// The catalog of a datacenter as last applied here; none if there is no such datacenter.
    fn catalog(&self, datacenter: &str) -> Option<Arc<Catalog>>;

    /// Whether the CORRUPT alarm applies to any datacenter on this member. A response can draw on all of them.
    fn is_corrupt(&self) -> bool {
        false
    }

    /// The names of all datacenters, in order.
    fn datacenters(&self) -> Vec<String>;

    /// The rules of a token in a datacenter, as far as this member knows; an empty one is the DNS token. None for an unknown one.
    fn caller(&self, secret: &str, datacenter: &str) -> Option<Caller>;
}
