//! Documents: rows that others look into. One may be bound to a session, and ends with it.

use std::sync::Arc;

use bytes::Bytes;

use super::work::{Stop, Work, check_name, compare};
use crate::consul::{Document, Item, Kind, NAME_BYTES_MAX, Row, Subject, Verb, Why};

/// The longest name: some consist of two others.
pub(super) const DOCUMENT_NAME_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + 2;

impl Work<'_> {
    pub(super) fn document(
        &mut self,
        verb: Verb,
        mut document: Document,
        rows: &mut Vec<Row>,
    ) -> Result<(), Stop> {
        let kind = document.kind();
        if kind == Kind::None {
            return Err(Why::Empty("kind").into());
        }
        check_name("name", &document.name, DOCUMENT_NAME_BYTES_MAX)?;
        let former = self.catalog().document(kind, &document.name).cloned();
        let index = former.as_ref().map(|former| former.modify_index);
        compare(verb, index, document.modify_index)?;
        match verb {
            Verb::Get => rows.extend(former.map(Row::Document)),
            Verb::Delete | Verb::DeleteCas => self.remove_document(document.kind, &document.name),
            Verb::Set | Verb::Cas => {
                let session = &document.session;
                if !session.is_empty() && self.catalog().session(session).is_none() {
                    return Err(Why::NoSession(session.clone()).into());
                }
                // The log entry that they are parts of would stay in memory.
                document.name = Bytes::copy_from_slice(&document.name);
                document.body = Bytes::copy_from_slice(&document.body);
                (document.create_index, document.modify_index) = (self.index, self.index);
                if let Some(former) = former {
                    document.create_index = former.create_index;
                    document.modify_index = former.modify_index;
                    if document == *former {
                        rows.push(Row::Document(former));
                        return Ok(());
                    }
                    document.modify_index = self.index;
                }
                let document = Arc::new(document);
                self.put(Item::Document(Arc::clone(&document)));
                self.touch_list(&Subject::Documents(kind), false);
                rows.push(Row::Document(document));
            }
        }
        Ok(())
    }

    /// Removes a document if there is one.
    pub(super) fn remove_document(&mut self, kind: i32, name: &Bytes) {
        let Ok(kind) = Kind::try_from(kind) else {
            return;
        };
        if let Some(document) = self.catalog().document(kind, name).cloned() {
            self.remove(&Item::Document(document));
            self.touch_list(&Subject::Documents(kind), true);
        }
    }

    /// Removes what an agent knows of a service (`s`) or a check (`c`), so that it does not come back by itself.
    pub(super) fn remove_definition(&mut self, node: &str, kind: u8, id: &str) {
        let name = [node.as_bytes(), &[0, kind], id.as_bytes()].concat();
        self.remove_document(Kind::Definition as i32, &name.into());
    }
}
