//! The README's build is unoptimised, and nobody should measure or deploy it by accident.

use crate::support::{Cluster, is_debug_build, start_processes, until_found};
use quorate_message::Parameters;

#[test]
fn first_line_of_the_log_says_whether_the_build_is_unoptimised() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let processes = start_processes(&cluster, &[0]);
    let first = until_found("the replica logs a line", || {
        let log = std::fs::read_to_string(processes.log(0)).ok()?;
        Some(log.split_once('\n')?.0.to_owned())
    });
    assert_eq!(first.contains("unoptimised"), is_debug_build(), "{first}");
}

#[cfg(feature = "testing")]
#[test]
fn bench_says_whether_the_build_is_unoptimised() {
    let output = crate::support::quorate().args(["bench", "--dir", "/dev/null"]).output();
    let errors = String::from_utf8(output.expect("the binary starts").stderr).expect("text");
    assert_eq!(errors.contains("unoptimised"), is_debug_build(), "{errors}");
}
