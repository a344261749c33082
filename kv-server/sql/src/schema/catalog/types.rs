//! Domains and composite types. The descriptor of either is a [`Table`] without rows, and each table or view has a composite type too.
//!
//! A value of a domain has the base [`Type`], and the domain's negated oid as its modifier. So operators, indexes and stored rows know
//! nothing of domains, and an expression keeps its domain exactly where it keeps a length. As with lengths, an array carries the modifier
//! of its elements.

use std::sync::Arc;

use flotilla_sql_types::composite::Composite;
use flotilla_sql_types::{Modifier, NO_MODIFIER, Shape, Type, reference};

use super::{BY_OID, Catalog};
use crate::schema::extensions::{self, CITEXT};
use crate::schema::oids::{DOMAIN_ARRAY_BIT, domain_array, domain_of, type_object};
use crate::schema::{Kind, Object, Space, Table};

impl Table {
    /// The fields of its row type.
    pub(crate) fn shape(&self) -> Shape {
        self.live_columns()
            .map(|(_, it)| (it.name.clone(), it.ty))
            .collect()
    }

    /// The descriptors that define the types of its columns.
    pub(crate) fn column_types(&self) -> impl Iterator<Item = u32> {
        self.live_columns()
            .filter_map(|(_, it)| type_object(it.ty, it.modifier).or(extensions::of_type(it.ty)))
    }
}

fn type_of(object: &Object) -> Option<(Type, Modifier)> {
    match object {
        Object::Table(it) if it.kind == Kind::Domain => {
            Some((it.columns[0].ty, -it.oid.cast_signed()))
        }
        Object::Table(it) => (!it.is_system()).then(|| (Type::row_of(it.oid), NO_MODIFIER)),
        _ => Type(object.oid())
            .is_enum()
            .then(|| (Type(object.oid()), NO_MODIFIER)),
    }
}

impl Catalog {
    pub(crate) fn composite(&self, ty: Type) -> Option<&Arc<Table>> {
        self.table_by_oid(ty.relation()?)
    }

    /// The domain of a value; `None` also for an array of a domain.
    pub(crate) fn domain(&self, ty: Type, modifier: Modifier) -> Option<&Arc<Table>> {
        self.table_by_oid(domain_of(modifier)?)
            .filter(|it| it.kind == Kind::Domain && it.columns[0].ty == ty)
    }

    /// The collation that a domain declares, for the modifier of the domain or of an array of it.
    pub(crate) fn domain_collation(&self, modifier: Modifier) -> Option<&str> {
        let domain = self.table_by_oid(domain_of(modifier)?)?;
        domain.columns.first()?.collation.as_deref()
    }

    /// The modifier of a value outside of its domains. The elements of an array keep theirs.
    pub(crate) fn without_domain(&self, ty: Type, mut modifier: Modifier) -> Modifier {
        while let Some(domain) = self.domain(ty, modifier) {
            modifier = domain.columns[0].modifier;
        }
        modifier
    }

    /// The length or precision below all domains.
    #[inline]
    pub(crate) fn base_modifier(&self, mut modifier: Modifier) -> Modifier {
        while let Some(oid) = domain_of(modifier) {
            modifier = self
                .table_by_oid(oid)
                .map_or(NO_MODIFIER, |it| it.columns[0].modifier);
        }
        modifier
    }

    /// The oid by which the catalog and clients know a type.
    pub(crate) fn declared_type(&self, ty: Type, modifier: Modifier) -> Type {
        match self.domain(ty, modifier) {
            Some(domain) => Type(domain.oid),
            None => domain_of(modifier).map_or(ty, |oid| Type(domain_array(oid))),
        }
    }

    /// The inverse of [`Self::declared_type`].
    pub(crate) fn type_by_oid(&self, oid: u32) -> Option<(Type, Modifier)> {
        if let Some(ty) = reference::type_from_oid(oid) {
            return Some((ty, NO_MODIFIER));
        }
        let (ty, modifier) = type_of(self.object(oid & !DOMAIN_ARRAY_BIT)?)?;
        Some((
            if domain_of(modifier)? == oid {
                ty
            } else {
                ty.array()?
            },
            modifier,
        ))
    }

    /// The descriptor behind an oid of `pg_type`.
    pub(crate) fn type_descriptor(&self, oid: u32) -> Option<u32> {
        self.type_by_oid(oid)
            .and_then(|(ty, modifier)| type_object(ty, modifier))
    }

    /// Finds an enum, a domain, or the relation of a composite type.
    pub(crate) fn find_type(&self, schema: Option<&str>, name: &str) -> Option<&Object> {
        let within = |schema| {
            let is_table = |it: &&Object| matches!(it, Object::Table(table) if table.name == name);
            self.in_schema(Space::Types, schema, name).or_else(|| {
                self.in_schema(Space::Relations, schema, name)
                    .filter(is_table)
            })
        };
        match schema {
            None => self.searched().find_map(within),
            Some(BY_OID) => self.object(name.parse().ok()?),
            Some(schema) => within(self.schema(schema).ok()?),
        }
    }

    /// Like [`Self::find`], but the types include those that are relations.
    pub(crate) fn find_to_change(
        &self,
        space: Space,
        schema: Option<&str>,
        name: &str,
    ) -> Option<&Object> {
        if space == Space::Types {
            self.find_type(schema, name)
        } else {
            self.find(space, schema, name)
        }
    }

    pub(super) fn user_type(&self, schema: Option<&str>, name: &str) -> Option<(Type, Modifier)> {
        if name == "citext"
            && (self.has_extension(CITEXT, schema)
                || (schema == Some(BY_OID) && self.object(CITEXT).is_some()))
        {
            return Some((Type::CITEXT, NO_MODIFIER));
        }
        type_of(self.find_type(schema, name)?)
    }

    /// The fields of a relation of this catalog. They can be cached, because a domain never changes its base type.
    pub(crate) fn fields_of(&self, table: &Table) -> Arc<Composite> {
        let compute = || {
            let mut fields = Composite {
                shape: table.shape(),
                modifiers: Vec::new(),
                declared: Vec::new(),
            };
            for (_, it) in table.live_columns() {
                let element = it.ty.element().map(|ty| {
                    self.declared_type(ty, self.without_domain(it.ty, it.modifier))
                        .0
                });
                fields.modifiers.push(self.base_modifier(it.modifier));
                fields
                    .declared
                    .push((self.declared_type(it.ty, it.modifier).0, element));
            }
            Arc::new(fields)
        };
        table.composite.get_or_init(compute).clone()
    }
}
