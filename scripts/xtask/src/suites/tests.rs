use super::*;
use clap::Parser;
use std::fs;

fn enter_repository() {
    std::env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../..")).expect("the root");
}

fn real_table() -> Table {
    enter_repository();
    Table::parse(&fs::read_to_string(table::PATH).expect("the table")).expect("a valid table")
}

#[test]
fn each_pattern_matches_a_file() {
    let table = real_table();
    let files = Command::new("git").words("ls-files --cached --others --exclude-standard").read();
    let files = files.expect("a checkout");
    for pattern in table.suites.iter().flat_map(|suite| &suite.guards) {
        let matches = |path| table::matches(pattern.trim_start_matches('!'), path);
        assert!(files.lines().any(matches), "{pattern} matches nothing");
    }
}

#[test]
fn workflows_run_each_suite() {
    // The API differs from that of the previous release until a release raises the version.
    for suite in real_table().suites.iter().filter(|suite| suite.name != "api") {
        let path = format!(".github/workflows/{}.yml", if suite.long { "long" } else { "ci" });
        let workflow = fs::read_to_string(&path).expect("a workflow");
        let jobs = workflow.lines().filter_map(|line| line.strip_prefix("          - "));
        assert!(
            jobs.flat_map(str::split_whitespace).any(|name| name == suite.name),
            "{path} lacks {}",
            suite.name
        );
    }
}

#[test]
fn new_gauge_calls_only_for_quick_suites_without_root() {
    let table = real_table();
    let gauge = "src/runtime/node/metrics.rs\nsrc/protocol/replica/status.rs\n\
        docs/reference/metrics.md\ntests/cluster/faults/splits.rs\nCHANGELOG.md";
    let chosen = Vec::from_iter(called_for(&table, gauge).filter(|suite| !suite.long));
    assert_eq!(names(&chosen), "repository book lints regular");

    let chosen = Vec::from_iter(called_for(&table, "src/protocol/pbft/lib.rs"));
    assert_eq!(
        names(&chosen),
        "repository lints regular slow seeds proof releases simulation search pbft-mutants"
    );
}

#[test]
fn page_of_evidence_shows_the_raw_results() {
    let table = real_table();
    let runs = evidence::published().expect("the raw results");
    let page = evidence::page(&table, &runs).expect("a page");
    let published = fs::read_to_string(evidence::PAGE).expect("the page");
    assert!(page == published, "run `cargo xtask evidence`");
}

#[test]
#[cfg(target_os = "linux")]
fn evidence_adds_runs_up_and_hides_neither_a_failure_nor_a_gap() {
    enter_repository();
    let logs = crate::process::scratch_directory("evidence").expect("a directory");
    let suite = |name| {
        format!(
            r#"[[suite]]
            name = "{name}"
            about = "about it"
            guards = []
            minutes = 1
            long = true
            run = 'echo "$1 runs"; [[ ! -e "{}/fault" ]]'
            evidence = {{ count = 'sum runs "^\d+"', ran = "{{runs}} runs" }}
            "#,
            logs.display()
        )
    };
    let text = format!("[builds]\n[tools]\n{}{}", suite("soak"), suite("other"));
    let table = Table::parse(&text).expect("a valid table");
    let mut runner = Runner::new(&table, logs.clone()).expect("a directory");
    let mut published = Vec::new();
    let mut page_after = |runs: &str| {
        let _ = runner.run(&table.suites[0], &[runs.into()]);
        let kept = evidence::kept_runs(&table, &logs).expect("counted runs");
        published = evidence::merge(std::mem::take(&mut published), kept);
        evidence::render(&table, &published).expect("a page")
    };

    assert!(page_after("700").contains("- The suite `other`: about it."));
    fs::write(logs.join("fault"), "").expect("a writable disk");
    assert!(page_after("500").contains("| `soak`<br>`500`<br>`700` | about it | **a failure** |"));
    fs::remove_file(logs.join("fault")).expect("a file");
    assert!(page_after("700").contains("**a failure**"), "another run hides the failure");
    assert!(page_after("500").contains("| 1,200 runs | no failure, after a failed run |"));
}

#[test]
fn only_declared_skips_pass() {
    let declarations = "TestEndurance: takes an hour";
    for report in [
        "    --- SKIP: TestNew/case (0.00s)",
        "SKIPPED [1] test_new.py:3: why",
        "SKIPPED new: why",
        "ℹ skipped 1",
    ] {
        assert!(skips::declared(report, declarations).is_err(), "{report}");
    }
    let output = "ℹ skipped 0\n--- SKIP: TestEndurance (0.00s)";
    assert_eq!(skips::declared(output, declarations).expect("declared"), [declarations]);
}

/// Each script of this table notes its name, and the one called `broken` then runs `fault`. Returns
/// whether the run has passed, and the notes.
fn run_table(arguments: &str, broken: &str, fault: &str) -> (bool, String) {
    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        options: Options,
    }

    enter_repository();
    let name = format!("suites-{}", fastrand::u64(..));
    let directory = crate::process::scratch_directory(&name).expect("a directory");
    let notes = directory.join("notes");
    let script = |name: &str| {
        let fault = if name == broken { fault } else { "true" };
        format!("'''echo {name} >>'{}'; {fault}; true'''", notes.display())
    };
    let mut text =
        format!("[builds]\ndebug = {}\nrelease = {}\n", script("debug"), script("release"));
    let tool = directory.join("tool");
    text +=
        &format!("[tools]\ntool = {{ check = 'ls {0}', install = 'touch {0}' }}\n", tool.display());
    for (name, fields) in [
        ("alone", "minutes = 1\nbuild = 'release'\noverlap = 'alone'"),
        ("cluster", "minutes = 3\nbuild = 'debug'\ntools = ['tool']"),
        ("seeds", "minutes = 2\nbuild = 'release'\noverlap = 'computes'"),
        ("lint", "minutes = 5\noverlap = 'computes'"),
    ] {
        text += &format!(
            "[[suite]]\nname = '{name}'\nabout = ''\nguards = []\n{fields}\nrun = {}\n",
            script(name)
        );
    }
    let table = Table::parse(&text).expect("a valid table");
    let Arguments { options } = Arguments::parse_from(format!("test {arguments}").split(' '));
    let chosen = choose(&table, &options).expect("known suites");
    let mut runner = Runner::new(&table, directory.join("logs")).expect("a directory");
    let has_passed = run_chosen(&table, chosen, &options, &mut runner).is_ok();
    let notes = fs::read_to_string(notes).unwrap_or_default();
    // After a failure, a script may still be running in the background.
    let _ = fs::remove_dir_all(directory);
    (has_passed, notes.trim().replace('\n', " "))
}

#[test]
fn cheapest_suites_run_first_and_a_missing_tool_fails_the_run() {
    assert_eq!(run_table("--all", "", ""), (false, "lint release alone seeds".into()));
    let installed = run_table("--all --install", "", "");
    assert_eq!(installed, (true, "debug lint cluster release alone seeds".into()));
}

#[test]
#[cfg(target_os = "linux")]
fn overlapping_run_fails_with_any_of_its_scripts() {
    let as_ci = "--all --install --overlap";
    let (has_passed, notes) = run_table(as_ci, "", "");
    assert!(has_passed && notes.split(' ').count() == 6 && notes.ends_with("alone"), "{notes}");
    for name in notes.split(' ') {
        for fault in ["false", "echo SKIPPED something"] {
            assert!(
                !run_table(as_ci, name, fault).0,
                "the run passes although {name} runs `{fault}`"
            );
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn only_a_change_of_the_code_draws_new_seeds() {
    enter_repository();
    let directory = crate::process::scratch_directory("seeds").expect("a directory");
    let script = r#"cd "$1" && mkdir sim other
        cargo() { echo "quorate-sim v1 ($(pwd -P)/sim)"; }
        after_change_of() { echo change | tee -a "$@" >/dev/null && hash_of_code quorate-sim; }
        first=$(after_change_of sim/lib.rs)
        [[ $(after_change_of README.md other/lib.rs sim/tests.rs) == "$first" ]] || fail "new seeds for the same code"
        [[ $(after_change_of sim/lib.rs) != "$first" ]] || fail "the same seeds for other code""#;
    bash(script).arg(directory).run().expect("the seeds follow the code");
}
