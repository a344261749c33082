//! The steps of a scan: from values to intervals of keys, from those to pages of the store, and from those to columns.

mod decode;
mod intervals;
mod matcher;
mod postings;
mod reader;

pub(super) use decode::Stored;
pub(super) use intervals::Intervals;
pub(super) use matcher::Matcher;
pub(super) use reader::{Buckets, Page, Reader};
