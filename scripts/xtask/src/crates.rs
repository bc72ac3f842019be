//! Checks that the crates can be published, and that released fixtures are unchanged. See
//! docs/contributing/releasing.md.

use crate::Result;
use crate::process::{CommandExt, cargo};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Packs all crates. Building each package takes minutes, so only a release does that.
pub fn check_packages() -> Result {
    check_included_files()?;
    cargo("package --quiet --no-verify --allow-dirty --exclude-lockfile --offline --workspace")
        .words("--exclude xtask --exclude quorate-protocol-tests --exclude quorate-benches")
        .run()
}

/// A package has only the files of its own directory, so its code cannot include others.
fn check_included_files() -> Result {
    let pattern = r#"include_(str|bytes)!\("[^"]+"#;
    let found = Command::new("git").words("grep -oE").args([pattern, "src/*.rs"]).read()?;
    for line in found.lines() {
        let (source, call) = line.split_once(':').ok_or("unexpected output of git grep")?;
        let (_, included) = call.split_once('"').ok_or("unexpected output of git grep")?;
        let source = Path::new(source);
        if package_of(source)? != package_of(&source.with_file_name(included))? {
            let source = source.display();
            return Err(format!(
                "{source} includes {included}, which its package lacks; include a symbolic link to it instead"
            )
            .into());
        }
    }
    Ok(())
}

fn package_of(file: &Path) -> Result<Option<PathBuf>> {
    let directory = file.with_file_name(".").canonicalize()?;
    Ok(directory
        .ancestors()
        .find(|ancestor| ancestor.join("Cargo.toml").exists())
        .map(Path::to_owned))
}

/// The digests of the released fixtures. Lines are only ever added.
const FIXTURE_SUMS: &str = "tests/fixtures/SHA256SUMS";

/// Refuses changes to released fixtures. It needs no Git tag, and no history.
pub fn check_fixtures() -> Result {
    let fix = "restore them; see docs/reference/compatibility.md";
    let mut check = Command::new("sha256sum");
    check.words("--check --strict --quiet").arg(FIXTURE_SUMS);
    check.run().map_err(|_| format!("these released fixtures have changed; {fix}"))?;
    let sums = std::fs::read_to_string(FIXTURE_SUMS)?;
    let listed: Vec<_> = sums.lines().filter_map(|line| Some(line.split_once("  ")?.1)).collect();
    let versions = listed.iter().filter_map(|file| file.split('/').nth(2));
    let directories: BTreeSet<_> =
        versions.map(|version| format!("tests/fixtures/{version}")).collect();
    let found = Command::new("find").args(directories).words("-type f").read()?;
    match found.lines().find(|file| !listed.contains(file)) {
        Some(file) => {
            Err(format!("{file} belongs to a released version; add it to {FIXTURE_SUMS}").into())
        }
        None => Ok(()),
    }
}
