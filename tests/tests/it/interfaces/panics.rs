//! How a sweep reports handler panics that the test body ignores.

use std::process::Command;

use partisan_sim::services::{FailureKind, Simulation, Sweep};

use super::{Result, host};

async fn ignores_its_errors(simulation: Simulation) -> Result<()> {
    let (_host, devices) = host(&simulation).await?;
    for key in ["a", "b", "c"] {
        _ = devices.key(key).label(String::new()).await;
    }
    Ok(())
}

#[test]
fn a_sweep_fails_at_the_first_panic_and_names_the_method() {
    let failure = Sweep::new(0..1).first_failure(ignores_its_errors).unwrap();
    assert_eq!(failure.kind, FailureKind::Panic);
    assert!(failure.explanation.contains("a label is empty"), "{failure}");
    let report = failure.to_string();
    assert!(
        report.contains("call devices/a: Label {") && !report.contains("devices/c"),
        "{report}"
    );
}

#[test]
fn a_sweep_fails_at_a_panic_of_blocking_work() {
    type Spawn = fn(fn()) -> tokio::task::JoinHandle<()>;
    let ways: [Spawn; 2] = [partisan_tokio::behaviour::spawn_blocking, tokio::task::spawn_blocking];
    for spawn in ways {
        let failure = Sweep::new(0..1).first_failure(async |_| -> Result<()> {
            _ = spawn(|| panic!("the disk is full")).await;
            Ok(())
        });
        assert!(failure.unwrap().explanation.contains("the disk is full"));
    }
}

#[test]
fn a_sweep_that_passes_warns_of_panics_even_when_output_is_captured() {
    const IS_CHILD: &str = "IS_THE_SWEEP";
    if std::env::var_os(IS_CHILD).is_some() {
        return assert!(
            Sweep::new(4..6).allow_panics().first_failure(ignores_its_errors).is_none()
        );
    }

    let mut command = Command::new(std::env::current_exe().unwrap());
    let output = command.arg("a_sweep_that_passes_warns").env(IS_CHILD, "1").output().unwrap();

    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{output:?}");
    // Each of the seeds 4 and 5 panics once for each of the three keys.
    for part in ["2 seed(s) passed despite 6 panic(s)", "With seed 4", "a label is empty"] {
        assert!(warning.contains(part), "{warning}");
    }
}
