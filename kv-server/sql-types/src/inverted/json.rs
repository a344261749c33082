//! The terms of `jsonb`. Each scalar has a hash of its value and of the keys that lead to it; arrays do not count.
//! The class `jsonb_ops` adds the strings that the operator `?` finds.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::search::{Search, Term};
use crate::jsonpath::{self, Node, Step};
use crate::key::{self, Order};
use crate::{Jsonb, Result, Type, Value, budget};

const SCALAR: u8 = 0;
const KEY: u8 = 1;
/// The hash of the empty path.
const ROOT: u64 = 0;

type Add<'a> = &'a mut dyn FnMut(Term) -> Result<()>;

fn member(path: u64, key: &str) -> u64 {
    xxh3_64_with_seed(key.as_bytes(), path)
}

fn scalar_term(path: u64, scalar: &Jsonb) -> Term {
    let mut bytes = Vec::new();
    key::write(
        Type::JSONB,
        &Value::Jsonb(scalar.clone()),
        Order::NOT_NULL,
        &mut bytes,
    );
    [
        &[SCALAR][..],
        &xxh3_64_with_seed(&bytes, path).to_be_bytes(),
    ]
    .concat()
}

fn key_term(key: &str) -> Term {
    [&[KEY], key.as_bytes(), &[0]].concat()
}

fn scalars(json: &Jsonb, path: u64, add: Add<'_>) -> Result<()> {
    match json {
        Jsonb::Array(all) => all.iter().try_for_each(|it| scalars(it, path, add)),
        Jsonb::Object(all) => all
            .iter()
            .try_for_each(|(key, it)| scalars(it, member(path, key), add)),
        _ => add(scalar_term(path, json)),
    }
}

fn keys(json: &Jsonb, add: Add<'_>) -> Result<()> {
    match json {
        Jsonb::String(text) => add(key_term(text)),
        Jsonb::Array(all) => all
            .iter()
            .filter(|it| matches!(it, Jsonb::String(_)))
            .try_for_each(|it| keys(it, add)),
        Jsonb::Object(all) => all.iter().try_for_each(|(key, _)| add(key_term(key))),
        _ => Ok(()),
    }
}

pub(super) fn terms(json: &Jsonb, has_keys: bool, add: Add<'_>) -> Result<()> {
    scalars(json, ROOT, add)?;
    if has_keys { keys(json, add) } else { Ok(()) }
}

fn collect(visit: &dyn Fn(Add<'_>) -> Result<()>) -> Result<Vec<Search>> {
    let mut all = Vec::new();
    visit(&mut |term| {
        budget::allocate(2 * size_of::<Search>() + term.len())
            .map(|()| all.push(Search::term(term)))
    })?;
    Ok(all)
}

pub(super) fn search(operator: &str, operand: &Value, has_keys: bool) -> Result<Search> {
    Ok(match (operator, operand) {
        (_, Value::Jsonb(json)) => match collect(&|add| scalars(json, ROOT, add))? {
            none if none.is_empty() && has_keys => {
                Search::all(collect(&|add| keys(json, add))?).lossy()
            }
            all => Search::all(all).lossy(),
        },
        (_, Value::Array(keys)) => {
            let all = collect(&|add| {
                keys.iter()
                    .filter_map(Value::as_str)
                    .try_for_each(|key| add(key_term(key)))
            })?;
            if operator == "?&" {
                Search::all(all)
            } else {
                Search::any(all)
            }
        }
        ("?", Value::Text(key)) => Search::term(key_term(key)),
        ("@?", Value::Text(path)) => follow(&jsonpath::parse(path)?.root, None).1.lossy(),
        ("@@", Value::Text(path)) => of_predicate(&jsonpath::parse(path)?.root, None).lossy(),
        _ => Search::everything(),
    })
}

/// The hash of the path at which the items of an expression lie, if that is known, and what must hold for it to have any.
fn follow(node: &Node, current: Option<u64>) -> (Option<u64>, Search) {
    let (start, steps) = match node {
        Node::Access(start, steps) => (start, steps),
        Node::Root => return (Some(ROOT), Search::everything()),
        Node::Current => return (current, Search::everything()),
        _ => return (None, Search::everything()),
    };
    let (mut path, mut search) = follow(start, current);
    for step in steps {
        match step {
            Step::Member(key) => path = path.map(|path| member(path, key)),
            Step::Elements(_) | Step::AllElements => {}
            Step::Filter(predicate) => search = search.join(of_predicate(predicate, path), true),
            _ => path = None,
        }
    }
    (path, search)
}

fn of_predicate(node: &Node, current: Option<u64>) -> Search {
    match node {
        Node::Exists(inner) => follow(inner, current).1,
        Node::Binary(name, sides) => match (*name, &**sides) {
            ("&&" | "||", [a, b]) => {
                of_predicate(a, current).join(of_predicate(b, current), *name == "&&")
            }
            ("==", [items, Node::Literal(scalar)] | [Node::Literal(scalar), items]) => {
                match follow(items, current) {
                    (Some(path), search) => {
                        search.join(Search::term(scalar_term(path, scalar)), true)
                    }
                    (None, search) => search,
                }
            }
            _ => Search::everything(),
        },
        _ => Search::everything(),
    }
}
