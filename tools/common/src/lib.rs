//! What the commands of the `flotilla` binary share. This package is internal to the binary and has no stable interface.

pub mod connect;
pub mod endpoints;
pub mod failure;
pub mod files;
pub mod http;
pub mod logging;
pub mod members;
pub mod output;
pub mod table;
pub mod text;
pub mod tls;
pub mod user;
pub mod version;

/// A future that only this crate compiles, if the function that returns it is not inlined.
type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
