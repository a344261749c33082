//! The keys of a GIN index. A row has a *posting* for each term of each part: the storage, the part's number, the term and the row's key.
//!
//! So the postings of a term are in the order of the rows, and writers of different rows never share a key.

use bytes::Bytes;
use flotilla_sql_types::inverted::Class;
use flotilla_sql_types::{Context, Result, Value, budget};

use super::extensions::{self, GinClass};
use super::keys::PREFIX_BYTES;
use super::table::{Index, KEY_IN_KEY, Part};

impl Part {
    pub(crate) fn class(&self) -> Class {
        Class::of(self.ty, self.operator_class.as_deref())
    }

    pub(crate) fn gin_class(&self) -> Option<GinClass> {
        GinClass::find(self.ty, self.operator_class.as_deref())
    }
}

impl Index {
    /// The first option of a GIN index.
    pub(crate) const GIN: &str = "flotilla.method=gin";

    /// The first option of a BRIN index. It is stored like a B-tree, which answers the same conditions.
    pub(crate) const BRIN: &str = "flotilla.method=brin";

    pub(crate) fn is_brin(&self) -> bool {
        self.options
            .first()
            .is_some_and(|option| option == Self::BRIN)
    }

    #[inline]
    pub(crate) fn is_inverted(&self) -> bool {
        self.options
            .first()
            .is_some_and(|option| option == Self::GIN)
    }

    /// The oid and the name of its access method.
    pub(crate) fn method(&self) -> (u32, &'static str) {
        match self.is_hash {
            true => (405, "hash"),
            false if self.is_inverted() => (2742, "gin"),
            false if self.is_brin() => (3580, "brin"),
            false => (403, "btree"),
        }
    }

    /// The extension that provides the operator class of a part.
    pub(crate) fn extension_of(&self, part: &Part) -> Option<u32> {
        if self.is_inverted() {
            part.gin_class()?.extension
        } else {
            extensions::of_type(part.ty)
        }
    }

    pub(crate) fn extensions(&self) -> impl Iterator<Item = u32> {
        self.parts.iter().filter_map(|part| self.extension_of(part))
    }

    pub(crate) fn term_prefix(&self, part: usize) -> [u8; PREFIX_BYTES + 1] {
        let [a, b, c, d] = self.storage.to_be_bytes();
        [a, b, c, d, part as u8]
    }

    /// The keys and values of a row's postings in ascending order, given the values of the parts.
    pub(crate) fn postings(
        &self,
        values: &[Value],
        row_key: &[u8],
        cx: &Context,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let (row_key, _frame) = (
            row_key.get(PREFIX_BYTES..).unwrap_or_default(),
            budget::frame(),
        );
        let [high, low] = (row_key.len() as u16).to_be_bytes();
        let (shared, mut postings) = (Bytes::from(vec![KEY_IN_KEY, high, low]), Vec::new());
        for (at, (part, value)) in self.parts.iter().zip(values).enumerate() {
            for term in part.class().terms(part.ty, value, cx)? {
                let key = self.checked([&self.term_prefix(at), &term[..], row_key].concat())?;
                budget::allocate(4 * size_of::<Bytes>() + key.len())?;
                postings.push((key, shared.clone()));
            }
        }
        Ok(postings)
    }
}
