//! The checks of this repository that no other tool makes for us.

use crate::process::{CommandExt, cargo};
use crate::{Result, crates, dist, features, layers, links};
use clap::{Args, ValueEnum};
use std::process::Command;

/// Make single checks of the suites `repository`, `lints` and `dependencies`
#[derive(Args)]
pub struct Options {
    #[arg(required = true)]
    checks: Vec<Check>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Check {
    /// The links in Markdown files, and the docs and rules that other files name
    Links,
    /// Which crates and components depend on which
    Layers,
    /// Each seeded bug still applies
    SeededBugs,
    /// Only one file of the product prints
    Output,
    /// The fixtures of released versions are unchanged
    Fixtures,
    /// No feature for tests reaches the production build
    Features,
    /// Each crate can be packaged
    Packages,
    /// Clippy, for each set of features that we ship
    Lints,
    /// The API docs build without a warning
    ApiDocs,
}

pub fn run(options: &Options) -> Result {
    options.checks.iter().try_for_each(|check| match check {
        Check::Links => links::check(),
        Check::Layers => layers::check(),
        Check::SeededBugs => check_seeded_bugs(),
        Check::Output => check_output(),
        Check::Fixtures => crates::check_fixtures(),
        Check::Features => features::check(),
        Check::Packages => crates::check_packages(),
        Check::Lints => check_lints(),
        Check::ApiDocs => check_api_docs(),
    })
}

fn check_lints() -> Result {
    cargo("clippy --quiet --workspace --all-targets -- --deny warnings").run()?;
    cargo("clippy --quiet")
        .words(dist::PRODUCTION)
        .words("--lib --bins -- --deny warnings")
        .run()?;
    // This lints the client without features. Selecting the Python client shares macros and build
    // scripts with the build of its wheel.
    cargo("clippy --quiet --package quorate-python -- --deny warnings").run()
}

fn check_api_docs() -> Result {
    cargo("doc --quiet --no-deps --document-private-items --workspace --exclude xtask --exclude quorate-benches")
        .env("RUSTDOCFLAGS", "--deny warnings")
        .run()
}

/// The product prints only through one file, which escapes what a terminal would obey.
fn check_output() -> Result {
    let printing = r"^[^/]*\b(e?print(ln)?!|stdout\(\)|io::stderr|io::stdout)";
    let places = "src/cli src/etcd src/ops src/protocol src/runtime";
    let files =
        Command::new("git").words("grep -lE").arg(printing).arg("--").words(places).read()?;
    let is_exempt = |file: &str| {
        ["src/cli/output.rs", "/build.rs", "/examples/", "tests"]
            .iter()
            .any(|part| file.contains(part))
    };
    match files.lines().find(|file| file.ends_with(".rs") && !is_exempt(file)) {
        Some(file) => Err(format!("{file} prints by itself; use src/cli/output.rs").into()),
        None => Ok(()),
    }
}

/// Checks each patch on its own, because several of them change the same lines.
fn check_seeded_bugs() -> Result {
    let patches = Command::new("git").words("ls-files tests/search/seeded-bugs/*.patch").read()?;
    if patches.is_empty() {
        return Err("git lists no patches in tests/search/seeded-bugs; restore them".into());
    }
    let applies = |patch: &str| Command::new("git").words("apply --check").arg(patch).run().is_ok();
    let stale: Vec<_> = patches.lines().filter(|patch| !applies(patch)).collect();
    if stale.is_empty() {
        return Ok(());
    }
    let stale = stale.join("\n  ");
    Err(format!(
        "these patches no longer apply; see tests/search/seeded-bugs/README.md:\n  {stale}"
    )
    .into())
}
