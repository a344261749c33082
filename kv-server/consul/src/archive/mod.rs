//! Archives of a datacenter, which [`snapshot`](crate::snapshot) serves.
//!
//! | module | its part |
//! |---|---|
//! | `file` | the form of an archive |
//! | `work` | threads that read and write archives, and the streams between them and clients |

pub(crate) mod file;
#[cfg(test)]
mod tests;
mod work;

pub(crate) use work::Archives;
