//! The descriptors of objects that are not relations.

/// A schema, an enum, a routine or an extension.
#[derive(Clone, Debug)]
pub(crate) struct Named {
    /// For an enum, the oid of the type.
    pub(crate) oid: u32,
    /// 0 for a schema.
    pub(crate) schema: u32,
    pub(crate) name: String,
    pub(crate) comment: Option<String>,
    pub(crate) definition: Definition,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Definition {
    Schema,
    /// The labels in order, each after its rank. Rows store ranks, which have gaps for labels that are added later.
    Enum(Vec<(i64, String)>),
    Routine(std::sync::Arc<super::routine::Routine>),
    /// Its functions are built in. The descriptor makes them visible.
    Extension,
    /// Hides a built-in object: the schema `public` was dropped, or the database has another [`super::Locale`].
    Dropped,
}

impl Named {
    pub(crate) fn new(oid: u32, schema: u32, name: &str, definition: Definition) -> Self {
        Self {
            oid,
            schema,
            name: name.to_owned(),
            comment: None,
            definition,
        }
    }

    pub(crate) fn labels(&self) -> &[(i64, String)] {
        match &self.definition {
            Definition::Enum(labels) => labels,
            _ => &[],
        }
    }
}
