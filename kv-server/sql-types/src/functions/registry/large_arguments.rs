//! Calls every operator, function, aggregate and cast with large arguments, under a memory cap and a timeout.
//!
//! A call may fail. It must not allocate much more than it has reserved, run long without a check, or succeed after a failed check.

#![expect(
    clippy::disallowed_methods,
    reason = "the subject is the real time between checks"
)]

use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use flotilla_effort::{number, pick};

use super::super::call::Body;
use super::super::resolve::PSEUDO_TYPES;
use super::SIGNATURES;
use crate::cast::{self, Coercion};
use crate::search::{Config, Dictionary};
use crate::{Context, Error, Host, Record, Result, Type, Value, budget, from_text, functions};

const GAP_MAX: Duration = Duration::from_secs(1);

/// The bytes of a large argument. Only an optimised build can process the largest values in time.
fn size() -> usize {
    static SIZE: LazyLock<u64> =
        LazyLock::new(|| number("FLOTILLA_ARGUMENT_BYTES").unwrap_or(48 << 10));
    *SIZE as usize
}

struct Watch {
    deadline: Instant,
    last_check: Instant,
    longest_gap: Duration,
    reserved: usize,
    has_refused: bool,
}

struct Session(Mutex<Watch>);

impl Session {
    fn new(timeout: Duration) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self(Mutex::new(Watch {
            deadline: now + timeout,
            last_check: now,
            longest_gap: Duration::ZERO,
            reserved: budget::FREE_BYTES,
            has_refused: false,
        })))
    }
}

impl Host for Session {
    fn now_us(&self) -> i64 {
        0
    }

    fn random(&self) -> u64 {
        1
    }

    fn check_cancel(&self) -> Result<()> {
        let (mut watch, now) = (self.0.lock().unwrap(), Instant::now());
        // After a refusal the time counts until the call returns.
        if !watch.has_refused {
            watch.longest_gap = watch.longest_gap.max(now - watch.last_check);
            (watch.last_check, watch.has_refused) = (now, now > watch.deadline);
        }
        if watch.has_refused {
            Err(Error::new("57014", "timeout"))
        } else {
            Ok(())
        }
    }
}

impl budget::Owner for Session {
    fn check_time(&self) -> Result<()> {
        self.check_cancel()
    }

    fn reserve(&self, bytes: usize) -> Result<()> {
        let mut watch = self.0.lock().unwrap();
        if bytes > 48 * size() {
            watch.has_refused = true;
            return Err(Error::new("53200", "out of memory"));
        }
        watch.reserved = watch.reserved.max(bytes);
        Ok(())
    }
}

/// Runs a call, and describes how it misbehaves.
fn fault(call: &dyn Fn(&Context) -> Result<()>) -> Option<String> {
    let session = Session::new(Duration::from_millis(
        pick(1, 2, 20) + size() as u64 / 200_000,
    ));
    let (context, _scope) = (
        Context::new(session.clone()),
        budget::enter(session.clone()),
    );
    let mut is_ok = false;
    let allocated =
        allocation_counter::measure(|| is_ok = call(&context).is_ok()).bytes_max as usize;
    let watch = session.0.lock().unwrap();
    let (gap, reserved) = (
        watch.longest_gap.max(watch.last_check.elapsed()),
        watch.reserved,
    );
    // The counter sees both the old and the new block of a vector that grows.
    if allocated > 3 * reserved {
        Some(format!(
            "allocates {allocated} bytes, but reserves {reserved}"
        ))
    } else if gap > GAP_MAX {
        Some(format!("runs {gap:?} without a check"))
    } else {
        (is_ok && watch.has_refused).then(|| "ignores a refusal".to_owned())
    }
}

/// Values of a type. The first is an ordinary one.
fn samples(ty: Type) -> Vec<Value> {
    let fill = |unit: &str| unit.repeat(size() / unit.len());
    let words = |all: &str| all.split('|').map(str::to_owned).collect::<Vec<_>>();
    if let Some(element) = ty.element() {
        let array = |value: Value| {
            let count = (size() / value.memory_size()).max(1);
            Value::Array(vec![value; count].into())
        };
        return samples(element).into_iter().take(3).map(array).collect();
    }
    let texts = match ty {
        Type::RECORD => {
            let record = |ty, value| {
                Value::Record(Arc::new(Record {
                    shape: [("f".to_owned(), ty)].into(),
                    values: vec![value],
                }))
            };
            let nested = |depth| {
                (0..depth).fold(record(Type::TEXT, Value::text("\"")), |inner, _| {
                    record(ty, inner)
                })
            };
            return vec![nested(0), nested(size().ilog2()), nested(90)];
        }
        Type::TEXT | Type::CITEXT => vec![
            "1".to_owned(),
            fill("1"),
            fill("\u{1}\"\\'"),
            String::new(),
            "escape".to_owned(),
            "g".to_owned(),
            fill("É") + "1",
            fill("1 "),
            fill("%1$s"),
            format!("[{}1]", fill("1,")),
            format!("{{{}1}}", fill("1e99999,")),
        ],
        Type::VARCHAR | Type::BPCHAR | Type::UNKNOWN => vec!["1".to_owned(), fill("1,")],
        Type::BYTEA => {
            let (zeros, ones) = (vec![0; size()], vec![1; size()]);
            let all = [
                &[0][..],
                &zeros,
                &[&zeros[size() / 2..], &[1]].concat(),
                &[&ones[..], &[0]].concat(),
            ];
            return all.map(Value::bytes).into();
        }
        Type::JSON | Type::JSONB => {
            let list = |item: &dyn Fn(usize) -> String| {
                (0..size() / 24).map(item).collect::<Vec<_>>().join(",")
            };
            vec![
                "{\"1\":1}".to_owned(),
                format!("[{}]", list(&|n| format!("\"k{n}\""))),
                format!("{{{}}}", list(&|n| format!("\"{n}\":null"))),
                format!(
                    "{}{}{}",
                    "[0,".repeat(190),
                    list(&|_| "1".to_owned()),
                    "]".repeat(190)
                ),
                format!("[0,[{}1]]", "1e-16000,".repeat(4000)),
            ]
        }
        Type::NUMERIC => vec![
            "1.5".to_owned(),
            "7".repeat(131_000),
            "1e-16000".to_owned(),
            format!("{}.{}", "3".repeat(60_000), "9".repeat(16_000)),
            "5999".to_owned(),
        ],
        Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => {
            words("1|32000|60000000|2147483647|-2147483648|9223372036854775807")
        }
        Type::FLOAT4 | Type::FLOAT8 => words("0.5|1e38|1e308|-1e-300"),
        Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ => {
            words("2000-01-01|294000-01-01|infinity")
        }
        Type::INTERVAL => words("1 microsecond|178000000 years"),
        Type::TIME | Type::TIMETZ => words("24:00"),
        Type::BIT | Type::VARBIT => vec!["1".to_owned(), fill("1"), fill("10")],
        Type::JSONPATH => {
            let mut paths =
                words("$|$.**.**.**|$.** ? (@ == $.**)|$.keyvalue().keyvalue()|-$[*][*]");
            paths.push(format!("$[{}0]", fill("0 to last,")));
            paths
        }
        Type::NAME => words("utf8"),
        Type::TSVECTOR => vec![
            "1:1".to_owned(),
            (1..size().min(1 << 19) / 12)
                .map(|n| format!("1{n}:{n} "))
                .collect(),
        ],
        Type::TSQUERY => {
            let chain = |unit: &str| unit.repeat(size().min(1 << 18) / 2 / unit.len()) + "1";
            vec![
                "1".to_owned(),
                chain("1:* <-> "),
                chain("1:* | "),
                chain("!"),
            ]
        }
        Type::REGCONFIG => return vec![Value::Int(Config::English as i64)],
        Type::REGDICTIONARY => return vec![Value::Int(Dictionary::EnglishStem as i64)],
        Type::INET | Type::CIDR => words("10.0.0.0/8|::/0"),
        Type::TID => return vec![Value::bytes(&[1; 12])],
        Type::UUID => vec!["f".repeat(32)],
        Type::NODE_TREE | Type::ACLITEM => return vec![Value::text(&fill("1"))],
        _ if ty.is_named() => return vec![Value::Int(1)],
        _ => words("1"),
    };
    let context = Context::new(Session::new(Duration::from_secs(3600)));
    let values: Vec<_> = texts
        .iter()
        .filter_map(|text| from_text(ty, text, &context).ok())
        .collect();
    assert!(!values.is_empty(), "add samples of the type {ty}");
    values
}

#[derive(Default)]
struct Trial {
    samples: std::collections::BTreeMap<u32, Vec<Value>>,
    faults: Vec<String>,
}

impl Trial {
    /// Tries the combinations of samples, or a spread of them if there are too many.
    fn run(&mut self, name: &str, types: &[Type], call: &dyn Fn(&[Value], &Context) -> Result<()>) {
        let of_type = |ty: &Type| {
            self.samples
                .entry(ty.0)
                .or_insert_with(|| samples(*ty))
                .clone()
        };
        let lists: Vec<_> = types.iter().map(of_type).collect();
        let total: usize = lists.iter().map(Vec::len).product();
        for number in 1..=total.min(pick(12, 12, 121)) {
            // The factor is a prime, so no combination repeats.
            let (mut rest, mut chosen, mut values) =
                (number * 1_000_003 % total, Vec::new(), Vec::new());
            for list in &lists {
                chosen.push(rest % list.len());
                values.push(list[rest % list.len()].clone());
                rest /= list.len();
            }
            // A busy machine can stall one run, and a first call may build tables.
            let run = || fault(&|context| call(&values, context));
            if let Some(fault) = run().and_then(|_| run()) {
                let types: Vec<_> = types.iter().map(Type::to_string).collect();
                return self.faults.push(format!(
                    "{name}({}) with the samples {chosen:?} {fault}",
                    types.join(", ")
                ));
            }
        }
    }

    /// Fails if the types do not fit the name.
    fn builtin(&mut self, name: &str, body: Body, types: &[Type]) -> Result<()> {
        match body {
            Body::Scalar(_) => {
                let found = functions::function(name, types)?;
                self.run(name, &found.arguments, &|values, context| {
                    found.call(values, context).map(drop)
                });
            }
            Body::Table(_) => {
                let found = functions::table_function(name, types)?;
                self.run(name, &found.arguments, &|values, context| {
                    found
                        .call(values, context)?
                        .take(3)
                        .try_for_each(|row| row.map(drop))
                });
            }
            Body::Aggregate(_) => {
                let found = functions::aggregate(name, types)?;
                self.run(name, &found.arguments, &|values, context| {
                    let mut state = found.start();
                    (0..2).try_for_each(|_| found.add(&mut state, values, context))?;
                    found.finish(&state, context).map(drop)
                });
            }
        }
        Ok(())
    }
}

/// The type of an argument for a parameter that may be polymorphic.
fn instance(parameter: Type, element: Type) -> Type {
    match PSEUDO_TYPES.iter().find(|pseudo| pseudo.1 == parameter) {
        None => parameter,
        Some(("anyenum", _)) => Type::enumeration(1),
        Some(("anyarray" | "anycompatiblearray", _)) => element.array().unwrap(),
        Some(_) => element,
    }
}

#[test]
fn every_builtin_stays_within_its_budget() {
    let mut trial = Trial::default();
    for (name, signatures) in &*SIGNATURES {
        for signature in signatures {
            let mut parameters = signature.parameters.clone();
            parameters.extend(
                signature
                    .parameters
                    .last()
                    .filter(|_| signature.is_variadic),
            );
            let instances = |element| {
                parameters
                    .iter()
                    .map(|ty| instance(*ty, element))
                    .collect::<Vec<_>>()
            };
            let mut lists =
                Vec::from([Type::TEXT, Type::NUMERIC, Type::JSONB, Type::RECORD].map(instances));
            lists.dedup();
            let called = lists
                .iter()
                .filter(|types| trial.builtin(name, signature.entry.body, types).is_ok());
            assert_ne!(called.count(), 0, "no call fits {name}{parameters:?}");
        }
    }
    assert!(trial.faults.is_empty(), "{}", trial.faults.join("\n"));
}

#[test]
fn every_cast_stays_within_its_budget() {
    let mut trial = Trial::default();
    let mut types: Vec<_> = Type::built_in()
        .flat_map(|ty| [Some(ty), ty.array()])
        .flatten()
        .collect();
    types.sort_by_key(|ty| ty.0);
    types.dedup();
    for &from in &types {
        for cast in types
            .iter()
            .filter_map(|to| cast::find(from, *to, Coercion::Explicit))
        {
            trial.run(&cast.to.to_string(), &[from], &|values, context| {
                cast.apply(values[0].clone(), context).map(drop)
            });
        }
    }
    assert!(trial.faults.is_empty(), "{}", trial.faults.join("\n"));
}
