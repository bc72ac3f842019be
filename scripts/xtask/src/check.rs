//! Everything that CI checks before it runs the tests.

use crate::options::{Flag, Options};
use crate::process::{CommandExt, cargo, is_installed};
use crate::{Result, Task, links};

pub const TASK: Task = Task {
    name: "check",
    about: "Check format, links, lints, API docs and dependencies",
    flags: &[Flag("advisories", "false", "also check for known vulnerabilities; needs a network")],
    run,
};

fn run(options: &Options) -> Result {
    let advisories = if options.get("advisories")? { "advisories" } else { "" };

    println!("== format");
    cargo("fmt --all --check").run()?;
    println!("== links");
    links::check()?;
    println!("== lints");
    cargo("clippy --quiet --workspace --all-targets -- --deny warnings").run()?;
    println!("== lints of the production build");
    cargo("clippy --quiet --package quorate --no-default-features --features gateway")
        .words("--lib --bins -- --deny warnings")
        .run()?;
    println!("== API docs");
    cargo("doc --quiet --no-deps --document-private-items")
        .env("RUSTDOCFLAGS", "--deny warnings")
        .run()?;
    println!("== dependencies");
    if !is_installed("cargo-deny") {
        return Err("cargo-deny is missing; run `cargo install --locked cargo-deny`".into());
    }
    cargo("deny --log-level error check bans licenses sources").words(advisories).run()
}
