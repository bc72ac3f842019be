//! Everything that CI checks before it runs the tests.

use crate::process::{CommandExt, cargo, is_installed};
use crate::{Result, book, crates, dist, features, layers, links};
use clap::Args;
use std::process::Command;

/// Check format, links, the book, layers, seeded bugs, output, fixtures, features, lints, API
/// docs, packages and dependencies
#[derive(Args)]
pub struct Options {
    /// Also check for known vulnerabilities; needs a network
    #[arg(long)]
    advisories: bool,
}

pub fn run(options: &Options) -> Result {
    let advisories = if options.advisories { "advisories" } else { "" };

    println!("== format");
    cargo("fmt --all --check").run()?;
    println!("== links");
    links::check()?;
    println!("== book");
    book::build(None)?;
    println!("== layers");
    layers::check()?;
    println!("== seeded bugs");
    check_seeded_bugs()?;
    println!("== output");
    check_output()?;
    println!("== fixtures");
    crates::check_fixtures()?;
    println!("== features");
    features::check()?;
    println!("== lints");
    cargo("clippy --quiet --workspace --all-targets -- --deny warnings").run()?;
    println!("== lints of the production build");
    cargo("clippy --quiet")
        .words(dist::PRODUCTION)
        .words("--lib --bins -- --deny warnings")
        .run()?;
    println!("== lints of the client without features");
    // Selecting the Python client shares macros and build scripts with the build of its wheel.
    cargo("clippy --quiet --package quorate-python -- --deny warnings").run()?;
    println!("== API docs");
    cargo("doc --quiet --no-deps --document-private-items --workspace --exclude xtask --exclude quorate-benches")
        .env("RUSTDOCFLAGS", "--deny warnings")
        .run()?;
    println!("== packages");
    crates::check_packages()?;
    println!("== dependencies");
    if !is_installed("cargo-deny") {
        return Err("cargo-deny is missing; run `cargo install --locked cargo-deny`".into());
    }
    cargo("deny --log-level error check bans licenses sources").words(advisories).run()?;
    if advisories.is_empty() {
        println!("SKIPPED advisories: they need `--advisories` and a network");
    }
    Ok(())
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
