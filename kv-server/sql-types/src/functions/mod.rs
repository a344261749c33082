//! Built-in operators, functions, aggregates and table functions, and PostgreSQL's rules for
//! choosing among those of one name.
//!
//! A caller passes the types of the arguments, with [`Type::UNKNOWN`] for a string literal, `NULL`
//! or a parameter without a type. It then casts each argument to the type in `arguments`.

mod acl;
mod aggregates;
mod arithmetic;
mod arrays;
mod binary;
mod bits;
mod call;
mod citext;
mod comparison;
mod crypto;
mod datetime;
mod documents;
mod fields;
mod formatting;
mod json;
mod jsonpath;
pub mod legacy;
mod math;
mod missing;
mod network;
mod patterns;
mod populate;
mod registry;
mod resolve;
mod scanning;
mod search;
mod series;
mod strings;
mod system;
mod timetz;
mod transcendental;
mod trigrams;
mod variadic;

use crate::cast::{self, Coercion};
use crate::size::metered;
use crate::{Context, Result, Type, Value, budget};
pub use call::Volatility;
use call::{Body, Call, Rows, Scalar, Start, State};
pub use missing::choose;
pub use variadic::variadic;

/// An operator or a function, resolved for the types of its arguments.
#[derive(Clone, Debug)]
pub struct Function {
    /// Its name. `!=` is `<>`.
    pub name: &'static str,
    /// The type to cast each argument to. Integers of different widths compare without a cast.
    pub arguments: Vec<Type>,
    /// The type of the result.
    pub result: Type,
    /// Whether a null argument makes the result null. [`Function::call`] sees to that.
    pub is_strict: bool,
    /// What the result depends on besides the arguments.
    pub volatility: Volatility,
    body: Scalar,
}

impl Function {
    /// Computes the result from values of the types in `arguments`.
    pub fn call(&self, values: &[Value], context: &Context) -> Result<Value> {
        if self.is_strict && values.iter().any(|value| matches!(value, Value::Null)) {
            return Ok(Value::Null);
        }
        metered(values, || {
            (self.body)(&Call::new(
                self.name,
                values,
                &self.arguments,
                self.result,
                context,
            ))
        })
    }
}

/// An aggregate, resolved for the types of its arguments.
#[derive(Clone, Debug)]
pub struct Aggregate {
    /// Its name.
    pub name: &'static str,
    /// The type to cast each argument to.
    pub arguments: Vec<Type>,
    /// The type of the result.
    pub result: Type,
    is_strict: bool,
    start: Start,
}

/// What an aggregate has gathered of one group.
pub struct Accumulator(Box<dyn State>);

impl Accumulator {
    /// About how many bytes it holds.
    pub fn size(&self) -> usize {
        self.0.size()
    }
}

impl Aggregate {
    /// The accumulator of a group without rows.
    pub fn start(&self) -> Accumulator {
        Accumulator((self.start)())
    }

    /// Adds the arguments of one row. It skips nulls where the aggregate does.
    pub fn add(&self, state: &mut Accumulator, values: &[Value], context: &Context) -> Result<()> {
        if self.is_strict && matches!(values.first(), Some(Value::Null)) {
            return Ok(());
        }
        metered(values, || {
            state.0.add(&Call::new(
                self.name,
                values,
                &self.arguments,
                self.result,
                context,
            ))
        })
    }

    /// Removes a row without nulls that was added, and returns whether that was possible. The result keeps the scale that the row gave it.
    pub fn remove(
        &self,
        state: &mut Accumulator,
        values: &[Value],
        context: &Context,
    ) -> Result<bool> {
        state.0.remove(&Call::new(
            self.name,
            values,
            &self.arguments,
            self.result,
            context,
        ))
    }

    /// The result for the rows that were added so far.
    pub fn finish(&self, state: &Accumulator, context: &Context) -> Result<Value> {
        metered(&[], || {
            budget::allocate(state.size())?;
            state.0.finish(&Call::new(
                self.name,
                &[],
                &self.arguments,
                self.result,
                context,
            ))
        })
    }
}

/// A function that returns rows, resolved for the types of its arguments.
#[derive(Clone, Debug)]
pub struct TableFunction {
    /// Its name.
    pub name: &'static str,
    /// The type to cast each argument to.
    pub arguments: Vec<Type>,
    /// Its columns. A single one without a name takes that of the alias, or else of the function.
    pub columns: Vec<(Option<&'static str>, Type)>,
    body: fn(&Call<'_>) -> Result<Rows>,
}

impl TableFunction {
    /// The rows, computed as they are read. There are none if an argument is null.
    pub fn call(
        &self,
        values: &[Value],
        context: &Context,
    ) -> Result<Box<dyn Iterator<Item = Result<Vec<Value>>> + Send + Sync>> {
        let takes_nulls = self.name == "unnest" || self.name.ends_with("_recordset");
        if !takes_nulls && values.iter().any(Value::is_null) {
            return Ok(Box::new(std::iter::empty()));
        }
        let result = self.columns.first().map_or(Type::VOID, |column| column.1);
        metered(values, || {
            (self.body)(&Call::new(
                self.name,
                values,
                &self.arguments,
                result,
                context,
            ))
        })
    }
}

/// Resolves an operator; a prefix operator has no `left`. `LIKE` is `~~`, `ILIKE` is `~~*`, and a
/// `!` in front negates them. `ESCAPE` is the function `like_escape(pattern, escape)`, and
/// `SIMILAR TO` is `~` with `similar_to_escape(pattern [, escape])`.
///
/// `has_trigrams` adds the operators of `pg_trgm`.
pub fn operator(
    name: &str,
    left: Option<Type>,
    right: Type,
    has_trigrams: bool,
) -> Result<Function> {
    let name = if name == "!=" { "<>" } else { name };
    let mut function = scalar(registry::operator(name, left, right, has_trigrams)?)?;
    if function.arguments[0] == Type::CITEXT {
        let caseless = ["~~*", "!~~*", "~*", "!~*"]
            .into_iter()
            .find(|it| it.strip_suffix('*') == Some(name));
        function.name = caseless.unwrap_or(function.name);
    }
    Ok(function)
}

/// The parameters, the result and the volatility of each implemented function of a name.
pub fn signatures(name: &str) -> Vec<(&'static [Type], Type, Volatility)> {
    registry::signatures(name)
}

/// Resolves a function that returns one value. Special syntax has PostgreSQL's names:
/// `extract(field, value)`, `position(text, part)`, `substring`, `overlay`, `btrim`, `ltrim`,
/// `rtrim`, `timezone(zone, value)`, `now()`, `current_date()`, `localtime()`, `localtimestamp()`.
pub fn function(name: &str, arguments: &[Type]) -> Result<Function> {
    scalar(registry::function(name, arguments)?)
}

fn scalar(found: registry::Found) -> Result<Function> {
    let Body::Scalar(body) = found.entry.body else {
        return Err(found.wrong_kind());
    };
    // `||` with text is as stable as the cast of its other operand.
    let has_immutable_text = |ty: &Type| {
        cast::find(*ty, Type::TEXT, Coercion::Explicit).is_some_and(|cast| cast.is_immutable())
    };
    let volatility = match found.name {
        "||" if found.arguments.iter().all(has_immutable_text) => Volatility::Immutable,
        _ => found.entry.volatility,
    };
    Ok(Function {
        name: found.name,
        result: found.result(),
        arguments: found.arguments,
        is_strict: found.entry.is_strict,
        volatility,
        body,
    })
}

/// Whether functions of this name are aggregates.
pub fn is_aggregate(name: &str) -> bool {
    matches!(registry::body(name), Some(Body::Aggregate(_)))
}

/// Resolves an aggregate. `count(*)` has no arguments.
pub fn aggregate(name: &str, arguments: &[Type]) -> Result<Aggregate> {
    let found = registry::function(name, arguments)?;
    let Body::Aggregate(start) = found.entry.body else {
        return Err(found.wrong_kind());
    };
    Ok(Aggregate {
        name: found.name,
        result: found.result(),
        arguments: found.arguments,
        is_strict: found.entry.is_strict,
        start,
    })
}

/// Whether functions of this name return rows.
pub fn is_table_function(name: &str) -> bool {
    matches!(registry::body(name), Some(Body::Table(_)))
}

/// Resolves a function that returns rows.
pub fn table_function(name: &str, arguments: &[Type]) -> Result<TableFunction> {
    if let ("unnest", [_, _, ..]) = (name, arguments) {
        let column = |ty: &Type| Ok((Some("unnest"), table_function(name, &[*ty])?.columns[0].1));
        let columns = arguments.iter().map(column).collect::<Result<_>>()?;
        return Ok(TableFunction {
            name: "unnest",
            arguments: arguments.to_vec(),
            columns,
            body: series::zipped,
        });
    }
    let found = registry::function(name, arguments)?;
    let Body::Table(body) = found.entry.body else {
        return Err(found.wrong_kind());
    };
    Ok(TableFunction {
        name: found.name,
        arguments: found.arguments,
        columns: found.columns,
        body,
    })
}
