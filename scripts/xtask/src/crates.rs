//! Checks that the crates can be published, and that released fixtures are unchanged. See docs/releasing.md.

use crate::Result;
use crate::process::{CommandExt, cargo};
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
    Ok(directory.ancestors().find(|it| it.join("Cargo.toml").exists()).map(Path::to_owned))
}

/// The release tags that the clone has.
pub fn releases() -> Result<Vec<String>> {
    let tags = Command::new("git").words("tag --list v[0-9]* --merged HEAD").read()?;
    Ok(tags.lines().map(str::to_owned).collect())
}

/// Refuses changes to the fixtures of these releases.
pub fn check_fixtures(releases: &[String]) -> Result {
    for tag in releases {
        let diff =
            format!("diff --name-only --no-renames --diff-filter=a {tag} -- tests/fixtures/v*");
        let changed = Command::new("git").words(&diff).read()?;
        if !changed.trim().is_empty() {
            let fix = format!("restore these fixtures of {tag}; see docs/compatibility.md");
            return Err(format!("{fix}:\n{changed}").into());
        }
    }
    Ok(())
}
