//! The rows that one descriptor contributes to the system tables.
//!
//! A `pg_node_tree` is the number of the column whose value it computes (or 0), a colon, and the stored text.

use std::collections::BTreeSet;

use flotilla_sql_syntax::ast::ReferentialAction;
use flotilla_sql_types::{Category, Result, Type, Value, reference};

use super::{Cell, EXTENSIONS, PG_CATALOG, Rows, builtins, row, search, user_types};
use crate::schema::keys::is_temporary;
use crate::schema::properties::{COLUMN_OPTIONS, name_of};
use crate::schema::{
    CONSTRAINT, Column, Definition, Expression, Identity, Index, Kind, Named, Object, Part,
    Sequence, Source, Table, Timing,
};

// The oids of system tables.
pub(super) const TYPE: u32 = 1247;
pub(super) const CLASS: u32 = 1259;
const ATTRDEF: u32 = 2604;
pub(super) const PG_CONSTRAINT: u32 = 2606;
pub(super) const NAMESPACE: u32 = 2615;
const REWRITE: u32 = 2618;
const EXTENSION: u32 = 3079;

pub(crate) const COLLATIONS: [(u32, &str); 5] = [
    (100, "default"),
    (950, "C"),
    (951, "POSIX"),
    (12_340, "ucs_basic"),
    (12_341, "C.utf8"),
];

/// The oid, the name and the type of each operator class. The first one of a type is its default.
#[rustfmt::skip]
const OPERATOR_CLASSES: [(u32, &str, u32); 34] = [
    (10_034, "record_ops", 2249),
    (1978, "int4_ops", 23), (1979, "int2_ops", 21), (1981, "oid_ops", 26), (3122, "date_ops", 1082), (3123, "float8_ops", 701),
    (3124, "int8_ops", 20), (3125, "numeric_ops", 1700), (3126, "text_ops", 25), (3127, "timestamptz_ops", 1184),
    (3128, "timestamp_ops", 1114), (10_000, "array_ops", 2277), (10_003, "bool_ops", 16), (10_004, "bpchar_ops", 1042),
    (10_006, "bytea_ops", 17), (10_007, "char_ops", 18), (10_012, "float4_ops", 700), (10_015, "inet_ops", 869),
    (10_022, "interval_ops", 1186), (10_028, "name_ops", 19), (10_038, "time_ops", 1083), (10_065, "uuid_ops", 2950),
    (10_069, "enum_ops", 3500), (10_088, "jsonb_ops", 3802), (10_009, "cidr_ops", 869), (10_044, "varchar_ops", 25),
    (4217, "text_pattern_ops", 25), (4218, "varchar_pattern_ops", 25), (4219, "bpchar_pattern_ops", 1042),
    (10_002, "bit_ops", 1560), (10_041, "timetz_ops", 1266), (10_043, "varbit_ops", 1562),
    (10_071, "tsvector_ops", 3614), (10_074, "tsquery_ops", 3615),
];

/// The oid of an operator class for a type, or of the type's default one.
pub(crate) fn operator_class(ty: Type, name: Option<&str>) -> Option<u32> {
    let input = match ty {
        Type::VARCHAR => Type::TEXT.0,
        Type::CIDR => Type::INET.0,
        _ if ty.is_oid_alias() => Type::OID.0,
        _ if ty.is_enum() => 3500,
        _ if ty.is_composite() => Type::RECORD.0,
        _ if ty.element().is_some() => 2277,
        _ => ty.0,
    };
    let found = OPERATOR_CLASSES
        .iter()
        .chain(&search::CITEXT_CLASSES)
        .find(|class| class.2 == input && name.is_none_or(|name| name == class.1));
    found.map(|class| class.0)
}

/// The oid of a collation, or of a type's default one; 0 for a type without any.
pub(super) fn collation_oid(ty: Type, name: Option<&str>) -> u32 {
    match ty.element().unwrap_or(ty) {
        ty if ty.category() != Category::String => 0,
        _ if name.is_some() => COLLATIONS
            .iter()
            .find(|known| Some(known.1) == name)
            .map_or(12_341, |known| known.0),
        Type::NAME => 950,
        _ => 100,
    }
}

pub(super) fn array<T: Cell>(cells: impl IntoIterator<Item = T>) -> Value {
    Value::Array(cells.into_iter().map(Cell::cell).collect())
}

pub(super) fn numbers(positions: impl IntoIterator<Item = usize>) -> Value {
    array(positions.into_iter().map(|position| position + 1))
}

pub(super) fn tree(column: usize, expression: &Expression) -> String {
    format!("{column}:{}", expression.unmarked())
}

pub(super) fn describe(object: &Object, rows: &mut Rows) -> Result<()> {
    match object {
        Object::Table(it) if it.kind == Kind::Domain => user_types::domain(it, rows),
        Object::Table(it) => table(it, rows),
        Object::Sequence(it) => sequence(it, rows),
        Object::Named(it) => named(it, rows),
    }
}

/// An object as `pg_depend` names it: its system table, its oid, and the number of a column.
pub(super) type Address = (u32, u32, usize);

impl Rows {
    pub(super) fn address(&self, oid: u32) -> Address {
        if self
            .entries
            .as_ref()
            .and_then(|all| all.get(&oid))
            .is_some_and(|it| it.object.space() == crate::schema::Space::Routines)
        {
            return (super::routines::PG_PROC, oid, 0);
        }
        let is_type = Type(oid).is_enum()
            || self
                .descriptor(oid)
                .is_some_and(|it| it.kind == Kind::Domain);
        (if is_type { TYPE } else { CLASS }, oid, 0)
    }
}

pub(super) fn depend(rows: &mut Rows, from: Address, to: Address, kind: &str) -> Result<()> {
    row!(
        rows,
        pg_depend,
        classid = from.0,
        objid = from.1,
        objsubid = from.2,
        refclassid = to.0,
        refobjid = to.1,
        refobjsubid = to.2,
        deptype = kind
    );
    Ok(())
}

pub(super) fn depend_on(rows: &mut Rows, from: Address, used: u32) -> Result<()> {
    let to = rows.address(used);
    depend(rows, from, to, "n")
}

pub(super) fn comment(rows: &mut Rows, on: Address, text: Option<&String>) -> Result<()> {
    if let Some(text) = text {
        row!(
            rows,
            pg_description,
            classoid = on.0,
            objoid = on.1,
            objsubid = on.2,
            description = text
        );
    }
    Ok(())
}

pub(super) fn storage_mode(ty: Type) -> &'static str {
    match ty {
        Type::NUMERIC | Type::INET | Type::CIDR => "m",
        _ if ty.size() == -1 && ty != Type::TSQUERY => "x",
        _ => "p",
    }
}

pub(super) fn alignment(ty: Type) -> &'static str {
    reference::data_type(ty).map_or("i", |known| known.alignment)
}

fn persistence(oid: u32) -> &'static str {
    if is_temporary(oid) { "t" } else { "p" }
}

fn options(options: &[String]) -> Option<Value> {
    let mut shown = options
        .iter()
        .filter(|entry| !name_of(entry).contains('.'))
        .peekable();
    shown.peek().is_some().then(|| array(shown))
}

fn attribute(
    rows: &mut Rows,
    relation: u32,
    number: usize,
    column: &Column,
    table: Option<&Table>,
) -> Result<()> {
    let (declared, modifier) = rows.declared_type(column);
    let ty = column.ty;
    let property = |name| table?.column_property(number - 1, name);
    let given: Vec<_> = COLUMN_OPTIONS
        .into_iter()
        .filter_map(|name| Some(format!("{name}={}", property(name)?)))
        .collect();
    let name = match column.is_dropped {
        true => format!("........pg.dropped.{number}........"),
        false => column.name.clone(),
    };
    let identity = column
        .identity
        .map_or("", |kind| if kind == Identity::Always { "a" } else { "d" });
    row!(
        rows,
        pg_attribute,
        attrelid = relation,
        attname = name,
        attnum = number,
        atttypid = if column.is_dropped { 0 } else { declared },
        atttypmod = modifier,
        attlen = i32::from(ty.size()),
        attndims = i32::from(ty.element().is_some()),
        attbyval = (1..=8).contains(&ty.size()),
        attalign = alignment(ty),
        attstorage = property("storage").unwrap_or(storage_mode(ty)),
        attcompression = property("compression").unwrap_or(""),
        attstattarget = property("statistics")
            .and_then(|target| target.parse::<i32>().ok())
            .unwrap_or(-1),
        attoptions = options(&given),
        attnotnull = column.is_not_null,
        atthasdef = visible_default(column).is_some(),
        atthasmissing = table.is_some() && !column.missing.is_null() && !column.is_dropped,
        attmissingval = table.and_then(|_| super::missing::text(column)),
        attidentity = identity,
        attgenerated = column.generated.as_ref().map_or("", |_| "s"),
        attisdropped = column.is_dropped,
        attcollation = collation_oid(ty, column.collation.as_deref())
    );
    Ok(())
}

fn visible_default(column: &Column) -> Option<&Expression> {
    column
        .generated
        .as_ref()
        .or(column.default.as_ref())
        .filter(|_| column.identity.is_none())
}

fn table(table: &Table, rows: &mut Rows) -> Result<()> {
    let (oid, own) = (table.oid, (CLASS, table.oid, 0));
    let (kind, method) = match table.kind {
        Kind::Table => ("r", 2),
        Kind::View => ("v", 0),
        Kind::Composite | Kind::Domain => ("c", 0),
        Kind::MaterializedView | Kind::Unpopulated => ("m", 2),
    };
    super::routines::triggers(table, rows)?;
    let has_triggers = table.references > 0
        || !table.triggers.is_empty()
        || table.constraints().any(|c| c.2.is_deferrable())
        || !table.foreign_keys.is_empty();
    row!(
        rows,
        pg_class,
        oid = oid,
        relname = &table.name,
        reltype = if table.is_system() {
            0
        } else {
            Type::row_of(oid).0
        },
        relnamespace = table.schema,
        relkind = kind,
        relam = method,
        relfilenode = table.storage,
        relpersistence = if table.is_unlogged() {
            "u"
        } else {
            persistence(oid)
        },
        relhasindex = !table.is_system() && table.all_indexes().next().is_some(),
        relnatts = table.columns.len(),
        relchecks = table.checks.len(),
        reltuples = Value::Float(
            table
                .statistics
                .as_ref()
                .map_or(-1.0, |it| f64::from(it.rows as f32))
        ),
        relhasrules = table.view.is_some(),
        relhastriggers = has_triggers,
        relrowsecurity = table.has_row_security(),
        relispopulated = table.kind != Kind::Unpopulated,
        relreplident = if method == 0 { "n" } else { "d" },
        reloptions = options(&table.options)
    );
    if !table.is_system() {
        user_types::row_type(table, rows)?;
    }
    for (column, number) in table.columns.iter().zip(1..) {
        attribute(rows, oid, number, column, Some(table))?;
        user_types::depend_on_type(rows, (CLASS, oid, number), column)?;
        if let Some(default) = visible_default(column) {
            row!(
                rows,
                pg_attrdef,
                oid = column.default_oid,
                adrelid = oid,
                adnum = number,
                adbin = tree(number, default)
            );
            let from = (ATTRDEF, column.default_oid, 0);
            depend(rows, from, (CLASS, oid, number), "a")?;
            default
                .uses
                .iter()
                .try_for_each(|used| depend_on(rows, from, *used))?;
        }
    }
    if table.is_system() {
        return Ok(());
    }
    depend(rows, own, (NAMESPACE, table.schema, 0), "n")?;
    for (&(oid, number), text) in &table.comments {
        let on = if number == CONSTRAINT {
            (PG_CONSTRAINT, oid, 0)
        } else if number == 0 && table.is_type() {
            (TYPE, Type::row_of(oid).0, 0)
        } else {
            (CLASS, oid, number as usize)
        };
        comment(rows, on, Some(text))?;
    }
    if let Some(view) = &table.view {
        row!(
            rows,
            pg_rewrite,
            oid = oid,
            ev_class = oid,
            ev_action = &view.text
        );
        depend(rows, (REWRITE, oid, 0), own, "i")?;
        for &(used, number) in &view.uses {
            // A view that relies on a primary key for its `GROUP BY` uses that constraint.
            let to = if number == CONSTRAINT {
                (PG_CONSTRAINT, used, 0)
            } else {
                (rows.address(used).0, used, number as usize)
            };
            depend(rows, (REWRITE, oid, 0), to, "n")?;
        }
    }
    table
        .all_indexes()
        .try_for_each(|it| index(table, it, rows))?;
    constraints(table, rows)
}

fn index(table: &Table, index: &Index, rows: &mut Rows) -> Result<()> {
    let (oid, count) = (index.oid, index.parts.len() + index.included.len());
    let is_primary = index.storage == table.storage;
    row!(
        rows,
        pg_class,
        oid = oid,
        relname = &index.name,
        relnamespace = table.schema,
        relkind = "i",
        relam = index.method().0,
        relfilenode = index.storage,
        relpersistence = if table.is_unlogged() {
            "u"
        } else {
            persistence(table.oid)
        },
        relnatts = count,
        reloptions = options(&index.options)
    );
    let keys = index
        .parts
        .iter()
        .map(|part| part.column().map_or(0, |position| position + 1));
    let expressions = index
        .expressions()
        .take(index.parts.len() - index.columns().count());
    let expressions: Vec<_> = expressions.map(Expression::unmarked).collect();
    let collation = |part: &Part| {
        let of_column = part
            .column()
            .and_then(|position| table.columns[position].collation.as_deref());
        collation_oid(part.ty, part.collation.as_deref().or(of_column))
    };
    let class = |part: &Part| match index.is_inverted() {
        true => part.gin_class().map(|it| it.oid),
        false => operator_class(part.ty, part.operator_class.as_deref()),
    };
    let flags =
        |part: &Part| i32::from(part.order.is_descending) | i32::from(part.order.nulls_first) << 1;
    row!(
        rows,
        pg_index,
        indexrelid = oid,
        indrelid = table.oid,
        indnatts = count,
        indnkeyatts = index.parts.len(),
        indisunique = index.is_unique || index.is_constraint,
        indnullsnotdistinct = index.nulls_are_equal,
        indisprimary = is_primary,
        indimmediate = !index.timing.is_deferrable(),
        indisvalid = !index.is_filling,
        indisready = true,
        indkey = array(keys.chain(index.included.iter().map(|position| position + 1))),
        indcollation = array(index.parts.iter().map(collation)),
        indoption = array(index.parts.iter().map(flags)),
        indclass = array(index.parts.iter().map(|part| class(part).unwrap_or(0))),
        indexprs = (!expressions.is_empty()).then(|| format!("0:{}", expressions.join(", "))),
        indpred = index.predicate.as_ref().map(|predicate| tree(0, predicate))
    );
    let of_table = |position: usize| {
        let Column {
            name, ty, modifier, ..
        } = &table.columns[position];
        Column::new(name, *ty, *modifier)
    };
    let parts = index.parts.iter().map(|part| match &part.source {
        Source::Column(position) => of_table(*position),
        Source::Expression(expression) => {
            Column::new(expression.ast.label().unwrap_or("expr"), part.ty, -1)
        }
    });
    for (column, number) in parts
        .chain(index.included.iter().copied().map(of_table))
        .zip(1..)
    {
        attribute(rows, oid, number, &column, None)?;
    }
    if !index.is_constraint {
        let read = index
            .expressions()
            .flat_map(Expression::columns)
            .filter_map(|name| table.position(name));
        let mut numbers: BTreeSet<_> = index
            .columns()
            .chain(index.included.iter().copied())
            .map(|at| at + 1)
            .collect();
        // As in PostgreSQL, an index without a plain column also depends on the whole table.
        numbers.extend(numbers.is_empty().then_some(0));
        numbers.extend(read.map(|at| at + 1));
        return numbers
            .into_iter()
            .try_for_each(|number| depend(rows, (CLASS, oid, 0), (CLASS, table.oid, number), "a"));
    }
    row!(
        rows,
        pg_constraint,
        oid = oid,
        conname = &index.name,
        connamespace = table.schema,
        contype = if is_primary { "p" } else { "u" },
        condeferrable = index.timing.is_deferrable(),
        condeferred = index.timing == Timing::InitiallyDeferred,
        conrelid = table.oid,
        conindid = oid,
        connoinherit = true,
        conkey = numbers(index.columns())
    );
    depend(rows, (CLASS, oid, 0), (PG_CONSTRAINT, oid, 0), "i")
}

fn constraints(table: &Table, rows: &mut Rows) -> Result<()> {
    for (oid, ..) in table.constraints() {
        depend(rows, (PG_CONSTRAINT, oid, 0), (CLASS, table.oid, 0), "a")?;
    }
    for check in &table.checks {
        let columns: Vec<_> = check
            .expression
            .columns()
            .into_iter()
            .filter_map(|name| table.position(name))
            .collect();
        row!(
            rows,
            pg_constraint,
            oid = check.oid,
            conname = &check.name,
            connamespace = table.schema,
            contype = "c",
            convalidated = check.is_valid,
            conrelid = table.oid,
            conkey = (!columns.is_empty()).then(|| numbers(columns)),
            conbin = tree(0, &check.expression)
        );
        for used in &check.expression.uses {
            depend_on(rows, (PG_CONSTRAINT, check.oid, 0), *used)?;
        }
    }
    for key in &table.foreign_keys {
        let action = |action: ReferentialAction| ["a", "r", "c", "n", "d"][action as usize];
        row!(
            rows,
            pg_constraint,
            oid = key.oid,
            conname = &key.name,
            connamespace = table.schema,
            contype = "f",
            condeferrable = key.timing.is_deferrable(),
            convalidated = key.is_valid,
            condeferred = key.timing == Timing::InitiallyDeferred,
            conrelid = table.oid,
            conindid = key.index,
            confrelid = key.parent,
            confupdtype = action(key.on_update),
            confdeltype = action(key.on_delete),
            confmatchtype = if key.is_match_full { "f" } else { "s" },
            connoinherit = true,
            conkey = numbers(key.columns.clone()),
            confkey = numbers(key.referenced.clone())
        );
        for used in [key.parent, key.index] {
            depend_on(rows, (PG_CONSTRAINT, key.oid, 0), used)?;
        }
    }
    Ok(())
}

fn sequence(it: &Sequence, rows: &mut Rows) -> Result<()> {
    row!(
        rows,
        pg_class,
        oid = it.oid,
        relname = &it.name,
        relnamespace = it.schema,
        relkind = "S",
        relpersistence = persistence(it.oid),
        relnatts = 3
    );
    row!(
        rows,
        pg_sequence,
        seqrelid = it.oid,
        seqtypid = it.ty.0,
        seqstart = it.start,
        seqincrement = it.step,
        seqmax = it.max,
        seqmin = it.min,
        seqcache = it.cache,
        seqcycle = it.cycles
    );
    for ((name, ty), number) in Sequence::COLUMNS.into_iter().zip(1..) {
        attribute(
            rows,
            it.oid,
            number,
            &Column {
                is_not_null: true,
                ..Column::new(name, ty, -1)
            },
            None,
        )?;
    }
    if let Some((table, position)) = it.owner {
        depend(
            rows,
            (CLASS, it.oid, 0),
            (CLASS, table, position + 1),
            if it.is_identity { "i" } else { "a" },
        )?;
    }
    depend(rows, (CLASS, it.oid, 0), (NAMESPACE, it.schema, 0), "n")?;
    comment(rows, (CLASS, it.oid, 0), it.comment.as_ref())
}

pub(super) fn category(ty: Type) -> &'static str {
    match ty.category() {
        Category::Array => "A",
        Category::Boolean => "B",
        Category::DateTime => "D",
        Category::Enum => "E",
        Category::Network => "I",
        Category::Numeric => "N",
        Category::Pseudo if ty.is_composite() => "C",
        Category::Pseudo => "P",
        Category::String => "S",
        Category::Timespan => "T",
        Category::User if matches!(ty, Type::BIT | Type::VARBIT) => "V",
        Category::User => "U",
        Category::Unknown => "X",
        Category::Internal => "Z",
    }
}

/// `enum_in`, `enum_out`, `enum_recv` and `enum_send`.
pub(super) const ENUM_FUNCTIONS: [u32; 8] = [3506, 3507, 3532, 3533, 0, 0, 0, 0];

/// A type, and its array.
pub(super) fn data_type(rows: &mut Rows, element: Type, schema: u32, name: &str) -> Result<()> {
    for (ty, prefix) in [(element, "")]
        .into_iter()
        .chain(element.array().map(|array| (array, "_")))
    {
        let category = category(ty);
        let kind = match (category, prefix) {
            (_, "_") => "b",
            ("E", _) => "e",
            ("P" | "X", _) => "p",
            _ => "b",
        };
        // All arrays have the same functions.
        let model = if ty.is_user_defined() && !ty.is_enum() {
            Type::INT4_ARRAY
        } else if element == Type::CITEXT {
            if ty == element {
                Type::TEXT
            } else {
                Type::TEXT_ARRAY
            }
        } else {
            ty
        };
        let [
            input,
            output,
            receive,
            send,
            modifier_input,
            modifier_output,
            analyze,
            subscript,
        ] = reference::data_type(model).map_or(ENUM_FUNCTIONS, |known| known.functions);
        row!(
            rows,
            pg_type,
            oid = ty.0,
            typname = if prefix.is_empty() {
                name.to_owned()
            } else {
                rows.array_name(name)
            },
            typnamespace = schema,
            typlen = i32::from(ty.size()),
            typbyval = (1..=8).contains(&ty.size()),
            typtype = kind,
            typcategory = category,
            typispreferred = ty.is_preferred(),
            typinput = input,
            typoutput = output,
            typreceive = receive,
            typsend = send,
            typmodin = modifier_input,
            typmodout = modifier_output,
            typanalyze = analyze,
            typsubscript = subscript,
            typelem = ty.element().map_or(0, |ty| ty.0),
            typarray = ty.array().map_or(0, |ty| ty.0),
            typalign = alignment(ty),
            typstorage = storage_mode(ty),
            typcollation = collation_oid(ty, None)
        );
    }
    Ok(())
}

fn named(it: &Named, rows: &mut Rows) -> Result<()> {
    let class = match &it.definition {
        Definition::Dropped => return Ok(()),
        Definition::Routine(routine) => {
            super::routines::routine(it, routine, rows).map(|()| super::routines::PG_PROC)?
        }
        Definition::Schema => {
            row!(rows, pg_namespace, oid = it.oid, nspname = &it.name);
            NAMESPACE
        }
        Definition::Enum(labels) => {
            data_type(rows, Type(it.oid), it.schema, &it.name)?;
            for ((_, label), number) in labels.iter().zip(1_u32..) {
                // Nothing refers to the oid of a label. Tools only sort by it.
                row!(
                    rows,
                    pg_enum,
                    oid = it.oid.wrapping_mul(1024).wrapping_add(number),
                    enumtypid = it.oid,
                    enumsortorder = Value::Float(number.into()),
                    enumlabel = label
                );
            }
            TYPE
        }
        Definition::Extension => {
            search::members(it, rows)?;
            let version = EXTENSIONS
                .iter()
                .find(|known| known.0 == it.name)
                .map(|known| known.1);
            row!(
                rows,
                pg_extension,
                oid = it.oid,
                extname = &it.name,
                extnamespace = it.schema,
                extversion = version,
                extrelocatable = it.oid != super::PLPGSQL
            );
            EXTENSION
        }
    };
    if it.schema != 0 {
        depend(rows, (class, it.oid, 0), (NAMESPACE, it.schema, 0), "n")?;
    }
    if it.oid == PG_CATALOG {
        built_in(rows)?;
    }
    comment(rows, (class, it.oid, 0), it.comment.as_ref())
}

fn built_in(rows: &mut Rows) -> Result<()> {
    Type::built_in().try_for_each(|ty| data_type(rows, ty, PG_CATALOG, ty.name()))?;
    for (oid, name, handler, kind) in [
        (2, "heap", 3, "t"),
        (403, "btree", 330, "i"),
        (405, "hash", 331, "i"),
        (3580, "brin", 335, "i"),
    ] {
        row!(
            rows,
            pg_am,
            oid = oid,
            amname = name,
            amhandler = handler,
            amtype = kind
        );
    }
    for (oid, name) in COLLATIONS {
        row!(rows, pg_collation, oid = oid, collname = name);
    }
    for (oid, name, ty) in OPERATOR_CLASSES {
        let is_default = OPERATOR_CLASSES
            .iter()
            .find(|class| class.2 == ty)
            .is_some_and(|class| class.0 == oid);
        row!(
            rows,
            pg_opclass,
            oid = oid,
            opcname = name,
            opcintype = ty,
            opcdefault = is_default
        );
    }
    builtins::describe(rows)?;
    search::built_in(rows)?;
    super::routines::built_in(rows)?;

    row!(rows, pg_tablespace, oid = 1663, spcname = "pg_default");
    Ok(())
}
