//! The subcommand that writes the report of a run.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use partisan_proto::Instant;
use partisan_sim::internals::picture::number;
use partisan_sim::picture::report::Recording;
use serde_json::{Value, json};

use crate::arguments::Cluster;
use crate::output::{errln, outln};
use crate::{UNCHECKED, bar, violation_json};

/// Runs a seed and writes its report, and its pictures if a folder is given.
pub(crate) fn report(
    seed: u64,
    cluster: &Cluster,
    output: &Path,
    pictures: Option<&Path>,
) -> (u8, Value) {
    let scenario = cluster.scenario(seed, &(100..101));
    let bar = bar(scenario.span.as_secs(), "simulated seconds");
    bar.force_draw();
    bar.enable_steady_tick(Duration::from_millis(200));
    let recording = Recording::of(&scenario, &mut |now| {
        bar.set_position(now.as_nanos() / 1_000_000_000);
        if now >= Instant::ZERO + scenario.span {
            begin_stage(&bar, "measuring the overlay");
        }
    });

    begin_stage(&bar, "drawing the report");
    let command = format!(
        "partisan-sim report --seed {seed} --nodes {}{}",
        scenario.nodes,
        cluster.as_given()
    );
    let written = write(&recording, &command, output, pictures);
    bar.finish_and_clear();

    let shape = recording.shape();
    outln!(
        "{} nodes in {} components; {} neighbours on average; average shortest path {}; \
         clustering {}",
        shape.nodes,
        shape.components,
        number(shape.degrees.mean()),
        number(shape.path),
        number(shape.clustering)
    );
    for violation in recording.violations() {
        outln!("{violation}");
    }
    if !scenario.checks {
        outln!("{UNCHECKED}");
    }
    let violations: Vec<_> = recording.violations().iter().map(violation_json).collect();
    let object = json!({ "seed": seed, "shape": shape, "violations": violations });
    match written {
        Ok(()) => outln!("the report is in {}", output.display()),
        Err(error) => {
            errln!("cannot write the report to {}: {error}", output.display());
            return (1, object);
        }
    }
    let first = recording.violations().first();
    (first.map_or(0, |violation| violation.kind.exit_code()), object)
}

/// Shows a stage whose length is unknown.
fn begin_stage(bar: &ProgressBar, stage: &'static str) {
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} {elapsed}") {
        bar.set_style(style);
    }
    bar.set_message(stage);
    bar.force_draw();
}

fn write(
    recording: &Recording,
    command: &str,
    output: &Path,
    pictures: Option<&Path>,
) -> io::Result<()> {
    fs::write(output, recording.html(command))?;
    if let Some(folder) = pictures {
        fs::create_dir_all(folder)?;
        for (name, picture) in recording.pictures() {
            fs::write(folder.join(format!("{name}.svg")), picture.standalone())?;
        }
    }
    Ok(())
}
