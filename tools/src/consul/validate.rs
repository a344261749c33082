//! `flotilla consul validate`: checks configuration files as the agent does at its start. Like Consul's, it exits with 1 for a mistake.

use clap::ArgMatches;
use flotilla_consul::configuration::{Checked, Source};

use super::agent;
use crate::failure::{Failure, print, warn};

pub(super) fn run(flags: &ArgMatches) -> Result<(), Failure> {
    let paths = flags.get_many::<String>("paths").into_iter().flatten();
    let sources = paths.map(|path| match flags.contains_id("config-format") {
        true => Source::AllFiles(path.into()),
        false => Source::Path(path.into()),
    });
    let invalid = |text: &str| Failure::Failed(format!("Config validation failed: {text}"));
    let mut files = Checked::read(sources.collect()).map_err(|text| invalid(&text))?;
    let skipped = files.problems();
    if !skipped.is_empty() {
        return Err(invalid(&skipped.join("\n")));
    }
    // Units often pass these settings to the agent as flags, so the files may lack them.
    let given = &mut files.configuration;
    given.data_dir.get_or_insert_with(|| "data".into());
    given.server.get_or_insert(
        given.join.is_empty() || given.bootstrap.is_some() || given.bootstrap_expect.is_some(),
    );
    if given.join.is_empty() {
        given.join.push("localhost".to_owned());
    }
    agent::prepare(&mut files, false, None).map_err(|failure| invalid(failure.text()))?;
    if flags.get_one("quiet") == Some(&true) {
        return Ok(());
    }
    files.problems().iter().for_each(|problem| warn(problem));
    print("Configuration is valid!\n")
}
