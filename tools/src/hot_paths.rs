//! `flotilla hot-paths`: what every request goes through, for `benches/instructions`. Built with the feature `sim` only, and in this
//! program so that a release has one link.

use clap::Args;
use flotilla_sim::hot_paths;

use crate::failure::{Failure, print};

/// What to run.
#[derive(Args, Debug)]
pub(crate) struct HotPathsArgs {
    /// The path to run; omit it to list the paths
    path: Option<String>,
    /// Number of iterations
    #[arg(default_value_t = 1)]
    count: u64,
}

pub(crate) fn run(args: &HotPathsArgs) -> Result<(), Failure> {
    let Some(path) = &args.path else {
        let lines: Vec<String> = hot_paths::names().map(|name| format!("{name}\n")).collect();
        return print(&lines.concat());
    };
    if hot_paths::run(path, args.count) {
        return Ok(());
    }
    let text = format!("unknown path {path}; run without arguments to list the paths");
    Err(Failure::Usage(text))
}
