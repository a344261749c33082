//! The objects of a database as one session names them: through its search path.

mod globals;
mod rights;
mod routines;
mod search;
mod types;

use std::ops::Deref;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{QualifiedName, TypeName};
use flotilla_sql_syntax::{parse_name, parse_type, quote_identifier};
use flotilla_sql_types::composite::Composite;
use flotilla_sql_types::search::Config;
use flotilla_sql_types::{
    ENUM_PREFIX, Error, Modifier, NO_MODIFIER, Names, Result, Type, code, reference,
};

use super::extensions;
pub(crate) use rights::Present;
pub(crate) use routines::FoundRoutine;

use super::keys::TEMPORARY;
use super::roles::{Actor, Roles};
use super::system::{self, COLLATIONS, INFORMATION_SCHEMA, PG_CATALOG};
use super::{Kind, Locale, Object, Objects, Sequence, Space, Table, type_object};

/// In this pseudo-schema the name of an object is its oid. Stored expressions use it.
pub(crate) const BY_OID: &str = "pg_oid";
/// The domains of `information_schema`, as their base types.
const DOMAINS: [(&str, &str, &[i64]); 5] = [
    ("cardinal_number", "int4", &[]),
    ("character_data", "varchar", &[]),
    ("sql_identifier", "name", &[]),
    ("time_stamp", "timestamptz", &[2]),
    ("yes_or_no", "varchar", &[3]),
];

#[derive(Clone, Copy)]
pub(crate) enum Relation<'a> {
    /// A table or a view.
    Table(&'a Arc<Table>),
    Index(u32),
    Sequence(&'a Arc<Sequence>),
}

impl Relation<'_> {
    pub(crate) fn oid(self) -> u32 {
        match self {
            Self::Table(table) => table.oid,
            Self::Index(oid) => oid,
            Self::Sequence(sequence) => sequence.oid,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Catalog {
    pub(crate) objects: Arc<Objects>,
    /// The setting `search_path`.
    pub(crate) search_path: Arc<[String]>,
    /// The schemas of that setting that exist.
    pub(crate) path: Vec<u32>,
    pub(crate) has_ascii_locale: bool,
    pub(crate) database: String,
    pub(crate) roles: Arc<Roles>,
    /// The current role. It is a part of the catalog, so that a plan is valid only for the role whose privileges the binder has checked.
    pub(crate) actor: Actor,
    /// The source of privileges, if `objects` are those of an older snapshot.
    present: Option<Present>,
}

impl Deref for Catalog {
    type Target = Objects;

    fn deref(&self) -> &Objects {
        &self.objects
    }
}

pub(crate) fn wrong_kind(name: &str, kind: &str) -> Error {
    Error::new(code::WRONG_OBJECT_TYPE, format!("\"{name}\" is not {kind}"))
}

fn dotted(schema: Option<&str>, name: &str) -> String {
    schema.map_or(name.to_owned(), |schema| format!("{schema}.{name}"))
}

impl Catalog {
    pub(crate) fn new(
        objects: Arc<Objects>,
        search_path: Arc<[String]>,
        roles: Arc<Roles>,
        actor: Actor,
        present: Option<Present>,
        database: &str,
    ) -> Self {
        let mut catalog = Self {
            has_ascii_locale: Locale::of(&objects).is_ascii(),
            objects,
            search_path: search_path.clone(),
            path: Vec::new(),
            roles: roles.clone(),
            actor,
            present,
            database: database.to_owned(),
        };
        let user = roles.get(catalog.actor.oid).map_or("", |role| role.name());
        for name in &*search_path {
            let schema = catalog
                .schema(if name == "$user" { user } else { name })
                .ok()
                .filter(|schema| catalog.may_use_schema(*schema));
            catalog
                .path
                .extend(schema.filter(|schema| !catalog.path.contains(schema)));
        }
        catalog
    }

    /// Fails if a name is qualified with another database.
    pub(crate) fn check_database(&self, name: &QualifiedName) -> Result<()> {
        match (&name.database, &name.schema) {
            (Some(database), Some(schema)) if *database != self.database => {
                let text = format!(
                    "cross-database references are not implemented: \"{database}.{schema}.{}\"",
                    name.name
                );
                Err(Error::new(code::FEATURE_NOT_SUPPORTED, text))
            }
            _ => Ok(()),
        }
    }

    /// The installed extension that provides a function. `Some(None)` says that it is not installed.
    pub(crate) fn extension_of(&self, function: &str) -> Option<Option<&Object>> {
        let (name, ..) = system::EXTENSIONS
            .iter()
            .find(|extension| extension.2.contains(&function))?;
        Some(self.in_schema(Space::Extensions, 0, name))
    }

    /// The oid of a schema, or 3F000.
    pub(crate) fn schema(&self, name: &str) -> Result<u32> {
        match self.in_schema(Space::Schemas, 0, name) {
            Some(schema) => Ok(schema.oid()),
            None if name == "pg_temp" => Ok(TEMPORARY),
            None => Err(Error::new(
                code::INVALID_SCHEMA_NAME,
                format!("schema \"{name}\" does not exist"),
            )),
        }
    }

    /// The schemas in which names are looked up, with the two that the setting need not list.
    pub(crate) fn searched(&self) -> impl Iterator<Item = u32> {
        let implicit = [TEMPORARY, PG_CATALOG]
            .into_iter()
            .filter(|schema| !self.path.contains(schema));
        implicit.chain(self.path.iter().copied())
    }

    /// The schema of a new object.
    pub(crate) fn creation_schema(&self, name: Option<&str>) -> Result<u32> {
        let none = || {
            Error::new(
                code::INVALID_SCHEMA_NAME,
                "no schema has been selected to create in",
            )
        };
        match name.map_or_else(
            || self.path.first().copied().ok_or_else(none),
            |name| self.schema(name),
        )? {
            schema @ (PG_CATALOG | INFORMATION_SCHEMA) => {
                let text = format!("permission denied for schema {}", self.schema_name(schema));
                Err(Error::new(code::INSUFFICIENT_PRIVILEGE, text))
            }
            schema => Ok(schema),
        }
    }

    /// The descriptor that defines a name. For an index that is its table.
    pub(crate) fn find(&self, space: Space, schema: Option<&str>, name: &str) -> Option<&Object> {
        match schema {
            None if matches!(space, Space::Schemas | Space::Extensions) => {
                self.in_schema(space, 0, name)
            }
            None => self
                .searched()
                .find_map(|schema| self.in_schema(space, schema, name)),
            Some(BY_OID) => self
                .object(name.parse().ok()?)
                .filter(|object| object.space() == space),
            Some(schema) => self.in_schema(space, self.schema(schema).ok()?, name),
        }
    }

    /// Resolves a name. The error is 42P01, or 0A000 for a system catalog that is not implemented.
    pub(crate) fn relation(&self, schema: Option<&str>, name: &str) -> Result<Relation<'_>> {
        self.check_qualifier(schema)?;
        match self.find(Space::Relations, schema, name) {
            Some(Object::Sequence(sequence)) => return Ok(Relation::Sequence(sequence)),
            Some(Object::Table(table)) if table.is_type() => {
                return Err(Error::new(
                    code::WRONG_OBJECT_TYPE,
                    format!("\"{name}\" is a composite type"),
                ));
            }
            Some(Object::Table(table)) => {
                let index = table
                    .all_indexes()
                    .find(|index| index.name == name && schema != Some(BY_OID));
                return Ok(index.map_or(Relation::Table(table), |index| Relation::Index(index.oid)));
            }
            _ => {}
        }
        let is_system = schema == Some("pg_toast")
            || reference::has_relation(&dotted(schema.filter(|it| *it != "pg_catalog"), name));
        let name = dotted(schema, name);
        Err(if is_system {
            Error::unsupported(format_args!("system catalog \"{name}\""))
        } else {
            Error::new(
                code::UNDEFINED_TABLE,
                format!("relation \"{name}\" does not exist"),
            )
        })
    }

    /// Like [`Self::relation`], for a table that statements can change.
    pub(crate) fn table(&self, schema: Option<&str>, name: &str) -> Result<&Arc<Table>> {
        match self.relation(schema, name)? {
            Relation::Table(table) if table.is_system() => Err(system::is_read_only(name)),
            Relation::Table(table) if table.kind == Kind::Table => Ok(table),
            _ => Err(wrong_kind(name, "a table")),
        }
    }

    /// The schema and the name of a relation.
    pub(crate) fn relation_name(&self, oid: u32) -> Option<(u32, &str)> {
        match self.object(oid) {
            Some(object) => {
                (object.space() == Space::Relations).then(|| (object.schema(), object.name()))
            }
            None => self
                .owner(oid)
                .and_then(|table| Some((table.schema, &*table.index_by_oid(oid)?.name))),
        }
    }

    /// Whether a name without its schema means the object in this schema.
    pub(crate) fn is_visible(&self, space: Space, schema: u32, name: &str) -> bool {
        self.find(space, None, name)
            .is_some_and(|found| found.schema() == schema)
    }

    /// A name with its schema, quoted where necessary.
    pub(crate) fn qualified(&self, schema: u32, name: &str) -> String {
        let schema = if schema == TEMPORARY {
            "pg_temp"
        } else {
            self.schema_name(schema)
        };
        format!("{}.{}", quote_identifier(schema), quote_identifier(name))
    }

    /// A name with its schema only if the search path does not find it.
    pub(crate) fn shown(&self, space: Space, schema: u32, name: &str) -> String {
        match self.is_visible(space, schema, name) {
            true => quote_identifier(name).into_owned(),
            false => self.qualified(schema, name),
        }
    }

    /// Resolves the name of a type.
    pub(crate) fn named_type(&self, name: &TypeName) -> Result<(Type, Modifier)> {
        let (ty, modifier) = self
            .element_type(name)
            .map_err(|error| error.at(name.offset))?;
        let missing = || Error::unsupported(format_args!("an array of {ty}")).at(name.offset);
        if name.is_array && ty.element().is_some() && self.domain(ty, modifier).is_some() {
            return Err(missing());
        }
        Ok((
            if name.is_array && ty.element().is_none() {
                ty.array().ok_or_else(missing)?
            } else {
                ty
            },
            modifier,
        ))
    }

    fn element_type(
        &self,
        TypeName {
            schema,
            name,
            modifiers,
            ..
        }: &TypeName,
    ) -> Result<(Type, Modifier)> {
        let schema = schema.as_deref();
        self.check_qualifier(schema)?;
        let domain = DOMAINS.iter().position(|it| it.0 == name);
        let missing = match schema.map(|schema| (schema, self.schema(schema))) {
            None => match Type::by_name(name, modifiers) {
                Err(error)
                    if [code::UNDEFINED_OBJECT, code::FEATURE_NOT_SUPPORTED]
                        .contains(&error.code) =>
                {
                    error
                }
                built_in => return built_in,
            },
            Some((schema, Err(error))) if schema != BY_OID => return Err(error),
            Some((_, Ok(INFORMATION_SCHEMA))) if domain.is_some() => {
                let (_, base, modifiers) = DOMAINS[domain.unwrap_or(0)];
                return Type::by_name(base, modifiers);
            }
            Some(_) => Error::new(
                code::UNDEFINED_OBJECT,
                format!("type \"{}\" does not exist", dotted(schema, name)),
            ),
        };
        let array = || {
            let (ty, modifier) = self.user_type(schema, name.strip_prefix('_')?)?;
            Some((ty.array()?, modifier))
        };
        let found = self.user_type(schema, name).or_else(array).ok_or_else(|| {
            match self.relation(schema, name) {
                Ok(Relation::Table(_)) => {
                    Error::unsupported(format_args!("the row type of table \"{name}\""))
                }
                _ => missing,
            }
        })?;
        if !modifiers.is_empty() {
            return Err(Error::new(
                code::SYNTAX_ERROR,
                format!("type modifier is not allowed for type \"{name}\""),
            ));
        }
        Ok(found)
    }

    /// The name of a type in SQL.
    pub(crate) fn format_type(&self, ty: Type, modifier: Modifier) -> String {
        let Some(oid) = type_object(ty, modifier) else {
            return self.member_name(extensions::of_type(ty), &ty.format(modifier));
        };
        let Some(it) = self.object(oid) else {
            return "???".to_owned();
        };
        let name = match Type::by_name(it.name(), &[]) {
            Ok(_) => self.qualified(it.schema(), it.name()),
            Err(_) => self.shown(it.space(), it.schema(), it.name()),
        };
        let is_array = ty.element().is_some() && self.domain(ty, modifier).is_none();
        name + if is_array { "[]" } else { "" }
    }

    /// Replaces the oids of enums in a message by their names.
    pub(crate) fn name_types(&self, message: &mut String) {
        let mut parts = message.split(ENUM_PREFIX);
        let mut named = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
            match part[..part.len() - rest.len()].parse().map(Type) {
                Ok(ty) if ty.is_user_defined() => {
                    named.extend([&self.format_type(ty, NO_MODIFIER), rest])
                }
                _ => named.extend([ENUM_PREFIX, part]),
            }
        }
        *message = named;
    }

    fn oid_by_name(&self, ty: Type, text: &str) -> Result<u32> {
        if ty == Type::REGTYPE {
            let name = parse_type(text).map_err(|error| Error::new(error.code, error.message))?;
            // Tools compare with the oids of types that no value can have here.
            return match self.parameter_type(&name)? {
                Type::UNKNOWN => self.named_type(&name).map(|it| it.0.0),
                ty => Ok(ty.0),
            };
        }
        if matches!(ty, Type::REGOPER | Type::REGOPERATOR) {
            return self.operator_oid(ty, text);
        }
        if matches!(ty, Type::REGPROC | Type::REGPROCEDURE) {
            return self.function_oid(ty, text);
        }
        // The name of a role needs no quotes for characters such as `-` and `@`.
        if ty == Type::REGROLE
            && !text.is_empty()
            && !text.starts_with('"')
            && !text.contains([' ', '.'])
        {
            return self.role(&text.to_ascii_lowercase());
        }
        let name =
            parse_name(text).map_err(|_| Error::new(code::INVALID_NAME, "invalid name syntax"))?;
        let (schema, name) = (name.schema.as_deref(), &*name.name);
        match ty {
            Type::REGCLASS => {
                schema.map(|schema| self.schema(schema)).transpose()?;
                match self.find(Space::Relations, schema, name) {
                    Some(Object::Table(table)) if table.is_type() => Ok(table.oid),
                    _ => self.relation(schema, name).map(Relation::oid),
                }
            }
            Type::REGNAMESPACE => self.schema(name),
            Type::REGCOLLATION => {
                let missing = || {
                    Error::new(
                        code::UNDEFINED_OBJECT,
                        format!("collation \"{name}\" does not exist"),
                    )
                };
                Ok(COLLATIONS
                    .iter()
                    .find(|it| it.1 == name)
                    .ok_or_else(missing)?
                    .0)
            }
            Type::REGCONFIG => Self::search_config(text).map(|it| it as u32),
            Type::REGDICTIONARY => self.dictionary(schema, name).map(|it| it as u32),
            _ => self.role(name),
        }
    }
}

impl Names for Catalog {
    fn has_ascii_locale(&self) -> bool {
        self.has_ascii_locale
    }

    fn fields(&self, ty: Type) -> Option<Arc<Composite>> {
        self.composite(ty).map(|table| self.fields_of(table))
    }

    fn number(&self, ty: Type, text: &str) -> Result<i64> {
        if ty.is_enum() {
            let found = self
                .named_by_oid(ty.0)
                .and_then(|named| named.labels().iter().find(|label| label.1 == text));
            return found.map(|label| label.0).ok_or_else(|| {
                let message = format!(
                    "invalid input value for enum {}: \"{text}\"",
                    self.format_type(ty, NO_MODIFIER)
                );
                Error::new(code::INVALID_TEXT_REPRESENTATION, message)
            });
        }
        let oid = match text.parse() {
            Ok(oid) => Ok(oid),
            Err(_) if text == "-" => Ok(0),
            Err(_) => self.oid_by_name(ty, text),
        };
        oid.map(i64::from).map_err(Error::without_position)
    }

    fn text(&self, ty: Type, number: i64) -> String {
        let oid = number as u32;
        let name = match ty {
            _ if ty.is_enum() => {
                let labels = self
                    .named_by_oid(ty.0)
                    .map_or(&[][..], |named| named.labels());
                labels
                    .binary_search_by_key(&number, |label| label.0)
                    .ok()
                    .map(|at| labels[at].1.clone())
            }
            _ if oid == 0 => Some("-".to_owned()),
            Type::REGTYPE if reference::data_type(Type(oid)).is_some() => {
                Some(Type(oid).to_string())
            }
            Type::REGCLASS => self
                .relation_name(oid)
                .map(|(schema, name)| self.shown(Space::Relations, schema, name)),
            Type::REGTYPE => self
                .type_by_oid(oid)
                .map(|(ty, modifier)| self.format_type(ty, modifier)),
            Type::REGNAMESPACE => self
                .object(oid)
                .map(|schema| quote_identifier(schema.name()).into_owned()),
            Type::REGCONFIG => Config::by_oid(number).ok().map(|it| it.name().to_owned()),
            Type::REGDICTIONARY => self.dictionary_name(number),
            Type::REGCOLLATION => COLLATIONS
                .iter()
                .find(|it| it.0 == oid)
                .map(|it| quote_identifier(it.1).into_owned()),
            Type::REGOPER | Type::REGOPERATOR => globals::operator_name(ty, oid),
            Type::REGROLE => self
                .role_name(oid)
                .map(|name| quote_identifier(name).into_owned()),
            _ => match self.routine(oid) {
                Some(found) if ty == Type::REGPROCEDURE => Some(self.routine_signature(found)),
                Some((named, _)) if self.visible_routines(None, &named.name).len() == 1 => {
                    Some(self.routine_name(named))
                }
                Some((named, _)) => Some(self.qualified(named.schema, &named.name)),
                None => globals::function_name(ty, oid),
            },
        };
        name.unwrap_or_else(|| number.to_string())
    }
}
