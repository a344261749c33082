//! `flotilla engine`: describes and verifies the storage engine of a stopped data directory.
//!
//! Both subcommands hold the directory's lock and write nothing. They do not migrate an earlier format.

use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use clap::{Args, Subcommand};
use flotilla_engine::lsm::inspect::{self, Finding, Report, RunStats};
use flotilla_engine::{Mark, Trouble};
use raft_log::vfs::{RealFs, SharedVfs};
use serde_json::json;

use crate::failure::{Failure, print};
use crate::log::{Dir, INTO_STRING, lock};
use crate::text::one_line;
use flotilla_cli_common::table::columns;

/// Flags of `flotilla engine`.
#[derive(Args, Debug)]
pub struct EngineArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand, Debug)]
enum What {
    /// Show the engine's file format, the sorted runs and each Raft group's durable index
    Stats(Flags),
    /// Check every table for missing or damaged data; exits with 3 if there is any
    Verify(Flags),
}

#[derive(Args, Debug)]
struct Flags {
    #[command(flatten)]
    dir: Dir,
    /// Print the result as one line of JSON
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
pub fn run(args: &EngineArgs) -> Result<(), Failure> {
    let (What::Stats(flags) | What::Verify(flags)) = &args.what;
    let verifies = matches!(args.what, What::Verify(_));
    let data_dir = &flags.dir.data_dir;
    let dir = data_dir.join("engine");
    let vfs: SharedVfs = Arc::new(RealFs::new());
    let _locks = lock(data_dir)?;
    if data_dir.join("IDENTITY").exists() && dir.try_exists().is_ok_and(|exists| !exists) {
        return Err(Failure::Failed(format!(
            "{} does not exist; the next start rebuilds it from the log and its snapshots",
            dir.display()
        )));
    }
    let report = match verifies {
        true => inspect::verify(&vfs, &dir),
        false => inspect::stats(&vfs, &dir),
    };
    let report = report
        .map_err(|error| {
            Failure::Failed(format!(
                "{error}; is {} a data directory?",
                data_dir.display()
            ))
        })?
        .ok_or_else(|| Failure::Failed(format!("{}: no storage engine found", dir.display())))?;
    // `stats` has not read all tables, so it gives no verdict.
    let verdict = verifies.then(|| verdict(&report));
    print(&match flags.json {
        true => to_json(&report, verdict),
        false => to_text(&report, verdict),
    })?;
    outcome(&report, &dir)
}

fn is_damage(finding: &Finding) -> bool {
    finding.error.trouble() == Trouble::Damage
}

fn verdict(report: &Report) -> &'static str {
    if report.findings.iter().any(is_damage) {
        "damaged"
    } else if report.findings.is_empty() {
        "fine"
    } else {
        "unknown"
    }
}

fn message(finding: &Finding) -> String {
    format!("{}: {}", finding.error.context, finding.error.source)
}

fn outcome(report: &Report, dir: &Path) -> Result<(), Failure> {
    let damaged: Vec<&Finding> = report
        .findings
        .iter()
        .filter(|finding| is_damage(finding))
        .collect();
    match (damaged.first(), report.findings.first()) {
        (Some(first), _) => Err(Failure::Damaged(format!(
            "damaged files: {}; the first error is: {}; to rebuild the engine from the log and its snapshots, move {} elsewhere and \
             start the server; if they do not reach back far enough, the start fails: put the directory back in place of the \
             new, empty one, and replace the member, restore a backup, or run `flotilla log salvage`",
            damaged.len(),
            message(first),
            dir.display()
        ))),
        (None, Some(first)) => Err(Failure::Failed(format!(
            "files that cannot be read: {}; the first error is: {}",
            report.findings.len(),
            message(first)
        ))),
        (None, None) => Ok(()),
    }
}

fn generation(report: &Report) -> Option<u64> {
    report.root_generations.into_iter().flatten().max()
}

/// Observations that are not damage.
fn notes(report: &Report) -> Vec<String> {
    let mut notes = Vec::new();
    if report.needs_migration {
        notes.push(
            "the engine has an earlier format; the next start migrates it, which needs free space for a copy of the tables and cannot \
             be undone"
                .to_owned(),
        );
    }
    let newest = generation(report);
    for (block, found) in report.root_generations.into_iter().enumerate() {
        let state = match found {
            _ if found == newest => continue,
            Some(older) => format!("has the older generation {older}"),
            None => "does not verify".to_owned(),
        };
        notes.push(format!(
            "block {block} of ROOT {state}, as after a crash during a commit; the other block counts, and the next start rewrites both"
        ));
    }
    notes
}

fn to_text(report: &Report, verdict: Option<&str>) -> String {
    let mut out = String::new();
    let bytes = report.table_bytes;
    if let (Some(format), Some(generation)) = (report.format, generation(report)) {
        writeln!(
            out,
            "engine file format {format}, generation {generation}, {bytes} bytes in tables"
        )
        .expect(INTO_STRING);
    } else if report.needs_migration {
        writeln!(
            out,
            "engine file format 3 or earlier, {bytes} bytes in tables"
        )
        .expect(INTO_STRING);
    }
    if !report.runs.is_empty() {
        let row = |run: &RunStats| {
            let numbers = [
                run.id,
                run.extents as u64,
                run.rows,
                run.tombstones,
                run.bytes,
            ];
            Vec::from(numbers.map(|number| number.to_string()))
        };
        out.push('\n');
        let header = ["RUN", "EXTENTS", "ROWS", "TOMBSTONES", "BYTES"];
        columns(&mut out, &header, report.runs.iter().map(row).collect());
    }
    if !report.marks.is_empty() {
        let row = |mark: &Mark| vec![mark.group.0.to_string(), mark.index.0.to_string()];
        out.push('\n');
        columns(
            &mut out,
            &["GROUP", "DURABLE"],
            report.marks.iter().map(row).collect(),
        );
    }
    let mut lines: Vec<String> = Vec::new();
    lines.extend(
        report
            .unnamed
            .iter()
            .map(|path| format!("note: the manifest does not name {}", path.display())),
    );
    lines.extend(notes(report).iter().map(|note| format!("note: {note}")));
    for finding in &report.findings {
        let kind = if is_damage(finding) {
            "damaged"
        } else {
            "unreadable"
        };
        lines.push(format!("{kind}: {}", message(finding)));
    }
    lines.extend(verdict.map(|verdict| format!("verdict: {verdict}")));
    if !lines.is_empty() && !out.is_empty() {
        out.push('\n');
    }
    for line in &lines {
        writeln!(out, "{}", one_line(line)).expect(INTO_STRING);
    }
    out
}

fn to_json(report: &Report, verdict: Option<&str>) -> String {
    let run = |run: &RunStats| {
        json!({
            "id": run.id,
            "extents": run.extents,
            "rows": run.rows,
            "tombstones": run.tombstones,
            "bytes": run.bytes,
        })
    };
    let group = |mark: &Mark| json!({ "group": mark.group.0, "durable": mark.index.0 });
    let finding = |finding: &Finding| {
        json!({
            "file": finding.path.display().to_string(),
            "offset": finding.offset,
            "damage": is_damage(finding),
            "message": message(finding),
        })
    };
    let unnamed = report.unnamed.iter().map(|path| path.display().to_string());
    let mut value = json!({
        "format": report.format,
        "needs_migration": report.needs_migration,
        "generation": generation(report),
        "root_generations": report.root_generations,
        "table_bytes": report.table_bytes,
        "runs": report.runs.iter().map(run).collect::<Vec<_>>(),
        "groups": report.marks.iter().map(group).collect::<Vec<_>>(),
        "unnamed": unnamed.collect::<Vec<_>>(),
        "notes": notes(report),
        "findings": report.findings.iter().map(finding).collect::<Vec<_>>(),
    });
    if let Some(verdict) = verdict {
        value["verdict"] = json!(verdict);
    }
    format!("{value}\n")
}
