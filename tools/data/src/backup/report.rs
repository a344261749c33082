//! The output of `flotilla backup`. Results go to standard output; progress and warnings go to standard error.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use flotilla_backup::pb::{Keyspace, Kind, Moment, Span};
use flotilla_backup::{Listing, News, Restored, Verified, label};
use flotilla_cli_common::text::{one_line, shell_word};
use serde_json::{Value, json};

use super::times::{At, show};
use super::{PruneArgs, RestoreArgs};
use crate::failure::{print, warn};
use flotilla_cli_common::table::columns;
use flotilla_cli_common::table::size;

/// Work that takes longer than this reports its progress, this often.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

pub(super) struct Reporter {
    shown_at: Mutex<Instant>,
    was_complete: AtomicBool,
}

impl Default for Reporter {
    fn default() -> Self {
        Self {
            shown_at: Mutex::new(Instant::now()),
            was_complete: AtomicBool::new(false),
        }
    }
}

impl Reporter {
    pub(super) fn show(&self, news: News<'_>) {
        match news {
            News::Progress(task, done, all) => {
                let mut shown_at = self.shown_at.lock().unwrap_or_else(PoisonError::into_inner);
                if shown_at.elapsed() >= PROGRESS_EVERY {
                    *shown_at = Instant::now();
                    let all = all.map_or_else(String::new, |all| format!(" of {}", size(all)));
                    // A closed standard error is no reason to stop.
                    let _ = writeln!(std::io::stderr(), "{}: {}{all}", one_line(task), size(done));
                }
            }
            News::Warning(text) => warn(text),
            News::Stored(_) => {}
        }
    }

    /// As JSON, each moment is a line. As text, only the first complete one after the start or after partial ones is.
    pub(super) fn followed(&self, moment: &Moment, as_json: bool) {
        let is_complete = moment.defect.is_empty();
        let was_complete = self.was_complete.swap(is_complete, Ordering::Relaxed);
        if as_json || is_complete && !was_complete {
            // The backup matters more than its report.
            drop(print(&saved(moment, as_json)));
        }
    }
}

fn time_of(moment: &Moment) -> String {
    show(moment.cut.as_ref().map_or(0, |cut| cut.time_ms))
}

fn kind(keyspace: &Keyspace) -> &'static str {
    match keyspace.kind() {
        Kind::Etcd => "etcd",
        Kind::Consul => "consul",
        Kind::Ranged if keyspace.database.is_empty() => "ranged",
        Kind::Ranged => "sql",
    }
}

fn count(number: impl TryInto<u64>, noun: &str) -> String {
    match number.try_into().unwrap_or(u64::MAX) {
        1 => format!("1 {noun}"),
        number => format!("{number} {noun}s"),
    }
}

fn moment_json(moment: &Moment) -> Value {
    let keyspaces = moment.keyspaces.iter().filter_map(|saved| {
        let keyspace = saved.keyspace.as_ref()?;
        Some(json!({
            "name": label(keyspace),
            "kind": kind(keyspace),
            "base_bytes": saved.base.map(|base| base.bytes),
            "base_time": saved.base.map(|base| show(base.time_ms)),
        }))
    });
    json!({
        "moment": moment.number,
        "time": time_of(moment),
        "partial": Some(&moment.defect).filter(|defect| !defect.is_empty()),
        "keyspaces": keyspaces.collect::<Vec<_>>(),
    })
}

fn table(moment: &Moment) -> String {
    let rows = moment.keyspaces.iter().filter_map(|saved| {
        let keyspace = saved.keyspace.as_ref()?;
        let (bytes, time) = saved
            .base
            .map(|base| (size(base.bytes), show(base.time_ms)))
            .unzip();
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        Some(vec![
            label(keyspace),
            kind(keyspace).to_owned(),
            or_dash(bytes),
            or_dash(time),
        ])
    });
    let mut out = String::new();
    columns(
        &mut out,
        &["KEYSPACE", "KIND", "BASE", "BASE SAVED"],
        rows.collect(),
    );
    out
}

pub(super) fn saved(moment: &Moment, as_json: bool) -> String {
    let (keyspaces, time) = (count(moment.keyspaces.len(), "keyspace"), time_of(moment));
    match as_json {
        true => format!("{}\n", moment_json(moment)),
        false => format!(
            "{}saved {keyspaces} as of {time} (moment {})\n",
            table(moment),
            moment.number
        ),
    }
}

fn spans_json(spans: &[Span]) -> Value {
    let span = |span: &Span| json!({"from": show(span.first_ms), "to": show(span.last_ms), "first": span.first, "last": span.last});
    spans.iter().map(span).collect()
}

fn span_lines(spans: &[Span]) -> Vec<String> {
    let (mut lines, mut previous) = (Vec::new(), None::<&Span>);
    for span in spans {
        let (from, to) = (show(span.first_ms), show(span.last_ms));
        lines.extend(previous.and_then(|previous| {
            let end = show(previous.last_ms);
            match span.first_ms < previous.last_ms {
                true => Some(format!(
                    "the date goes back from {end} to {from}: a clock was wrong\n"
                )),
                // The time between two single saves is no failure.
                false => (previous.first < previous.last || span.first < span.last)
                    .then(|| format!("gap from {end} to {from}\n")),
            }
        }));
        lines.push(match span.first == span.last {
            true => format!("restorable at {from} (moment {})\n", span.first),
            false => format!(
                "restorable from {from} to {to} (moments {} to {})\n",
                span.first, span.last
            ),
        });
        previous = Some(span);
    }
    lines
}

pub(super) fn pruned(removed: usize, args: &PruneArgs) -> String {
    match removed {
        _ if args.archive.json => format!("{}\n", json!({ "removed": removed })),
        0 if args.keep.is_some() => {
            "removed nothing: the kept moments need all objects; --before MOMENT removes moments whatever their dates\n".to_owned()
        }
        0 => "removed nothing: the kept moments need all objects\n".to_owned(),
        _ => format!("removed {}\n", count(removed, "object")),
    }
}

pub(super) fn list(Listing { head, damage, .. }: &Listing, as_json: bool) -> String {
    if as_json {
        let value = json!({"restorable": spans_json(&head.spans), "newest": moment_json(head), "damage": damage});
        return format!("{value}\n");
    }
    let mut lines = span_lines(&head.spans);
    if !head.defect.is_empty() {
        lines.push(format!(
            "the newest moment, {} at {}, is partial: {}\n",
            head.number,
            time_of(head),
            one_line(&head.defect)
        ));
    }
    table(head) + &lines.concat()
}

pub(super) fn verified(found: &Verified, restorable: &[Span], as_json: bool) -> String {
    let Verified {
        moments,
        objects,
        bytes,
        bases,
        damage,
        strays,
    } = found;
    if as_json {
        let mut value = json!({"moments": moments, "objects": objects, "bytes": bytes, "bases": bases, "damage": damage, "strays": strays});
        value["restorable"] = spans_json(restorable);
        return format!("{value}\n");
    }
    let damage_lines = damage
        .iter()
        .map(|text| format!("damage: {}\n", one_line(text)));
    let strays = strays.iter().map(|name| {
        format!(
            "{} belongs to no moment, and no restore reads it\n",
            one_line(name)
        )
    });
    let (moments, objects, bases) = (
        count(*moments, "moment"),
        count(*objects, "object"),
        count(*bases, "base"),
    );
    let summary = format!(
        "ok: read {moments} and {objects} with {}, and replayed {bases}\n",
        size(*bytes)
    );
    damage_lines
        .chain(strays)
        .chain(if damage.is_empty() {
            vec![summary]
        } else {
            span_lines(restorable)
        })
        .collect()
}

pub(super) fn restored(
    args: &RestoreArgs,
    moment: &Moment,
    restored: &Restored,
    has_others: bool,
) -> String {
    let pending: Vec<_> = restored.pending.iter().map(label).collect();
    if args.archive.json {
        let one = |(keyspace, revision): &(Keyspace, _)| json!({"name": label(keyspace), "kind": kind(keyspace), "revision": revision});
        let keyspaces: Vec<_> = restored.keyspaces.iter().map(one).collect();
        return format!(
            "{}\n",
            json!({"moment": moment.number, "time": time_of(moment), "keyspaces": keyspaces, "pending": pending})
        );
    }
    let row = |(keyspace, revision): &(Keyspace, Option<i64>)| {
        vec![
            label(keyspace),
            kind(keyspace).to_owned(),
            revision.map_or_else(|| "-".to_owned(), |revision| revision.to_string()),
        ]
    };
    let (mut out, number) = (String::new(), moment.number);
    columns(
        &mut out,
        &["KEYSPACE", "KIND", "REVISION"],
        restored.keyspaces.iter().map(row).collect(),
    );
    let point = match args.at {
        Some(At::Point(point)) => point.to_string(),
        _ => format!("{} (moment {number})", time_of(moment)),
    };
    out += &format!(
        "restored {} as of {point}\n",
        count(restored.keyspaces.len(), "keyspace")
    );
    if args.keyspace.is_some() {
        out.extend(
            restored
                .keyspaces
                .iter()
                .filter_map(|(keyspace, _)| match keyspace.kind() {
                    Kind::Etcd => Some(format!(
                        "to serve it, start a member with: --keyspace {}=URL\n",
                        keyspace.name
                    )),
                    Kind::Consul => Some(format!(
                        "to serve it, start a member with: --consul {}=URL\n",
                        keyspace.name
                    )),
                    Kind::Ranged => None,
                }),
        );
    } else if has_others {
        out += &format!("restore the other members with --moment {number}, and start all\n");
    }
    if !pending.is_empty() {
        let archive = shell_word(&args.archive.archive.to_string_lossy());
        out += &format!(
            "then restore {} with: flotilla backup restore {archive} --finish\n",
            pending.join(", ")
        );
    }
    out
}
