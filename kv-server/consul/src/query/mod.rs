//! Prepared queries: how to pick instances of a service, stored under a name, for clients that only say the name.
//!
//! | module | its part |
//! |---|---|
//! | `definition` | a query as clients write it, and its rules |
//! | `template` | queries for all names that begin alike |
//! | `stored` | the queries of a datacenter, found by id and by name |
//! | `execute` | the instances that a query picks, also those of other datacenters |
//! | `instance` | a service on its node, with its health |

pub(crate) mod definition;
mod execute;
mod instance;
pub(crate) mod stored;
mod template;
#[cfg(test)]
mod tests;

pub(crate) use execute::Run;
pub(crate) use instance::{Instance, Status};
pub(crate) use stored::Cache;
