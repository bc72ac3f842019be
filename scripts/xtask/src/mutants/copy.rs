//! The copy of the repository that contains the switches, and its build.

use super::generate::{Mutant, add_switches};
use super::selection::source_files;
use crate::Result;
use crate::process::{CommandExt, cargo, target_directory};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The mutants of a measurement, by the numbers that switch them on.
pub type Numbered = BTreeMap<usize, Mutant>;

const MANIFEST_OF_SWITCHES: &str = r#"
[package]
name = "mutants"
edition = "2024"

[lib]
path = "lib.rs"
"#;

pub struct SourceCopy {
    /// Contains the sources, their build, the survey and the report.
    pub directory: PathBuf,
    /// The files as they were at the start, so that one can go on editing during a measurement.
    originals: BTreeMap<String, Vec<u8>>,
}

/// A program that Cargo has built.
pub struct Executable {
    pub path: PathBuf,
    /// The name of its Cargo target, e.g. `rules` or `quorate_kv`.
    pub target: String,
    /// Tests expect to run there.
    pub package_directory: PathBuf,
    pub is_test: bool,
}

impl SourceCopy {
    pub fn new() -> Result<Self> {
        let mut originals = BTreeMap::new();
        // Cargo finds the original's configuration above the copy, and would apply it twice.
        for file in source_files()?.into_iter().filter(|file| !file.starts_with(".cargo/")) {
            let content = fs::read(&file)?;
            originals.insert(file, content);
        }
        Ok(Self { directory: target_directory()?.join("mutants"), originals })
    }

    pub fn source(&self) -> PathBuf {
        self.directory.join("source")
    }

    pub fn target(&self) -> PathBuf {
        self.directory.join("target")
    }

    /// Holds what the trials have reached. It is emptied whenever the copy changes.
    pub fn survey(&self) -> PathBuf {
        self.directory.join("survey")
    }

    /// Builds the copy with these arguments for Cargo. Removes the mutants that do not compile.
    pub fn build(&self, arguments: &str, mutants: &mut Numbered) -> Result<Vec<Executable>> {
        loop {
            self.write(mutants)?;
            let mut command = cargo(arguments);
            command.words("--quiet --message-format json").current_dir(self.source());
            command.env("CARGO_TARGET_DIR", self.target()).env("CARGO_INCREMENTAL", "0");
            let output = command.stderr(Stdio::inherit()).output()?;
            let lines = String::from_utf8(output.stdout)?;
            let messages: Vec<Value> = lines.lines().flat_map(serde_json::from_str).collect();
            if output.status.success() {
                return Ok(messages.iter().filter_map(executable).collect());
            }
            remove_culprits(&messages, mutants)?;
        }
    }

    /// Updates the copy. Files that stay the same are not touched, so Cargo does not rebuild them.
    fn write(&self, mutants: &Numbered) -> Result {
        let mut written = BTreeSet::new();
        for file in self.originals.keys().filter(|file| *file != "Cargo.lock") {
            let content = self.content(file, mutants)?;
            let path = self.write_file(file, &content)?;
            if content.starts_with(b"#!/") {
                fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
            }
            written.insert(path);
        }
        written.insert(self.write_file("mutants/Cargo.toml", MANIFEST_OF_SWITCHES.as_bytes())?);
        written.insert(self.write_file("mutants/lib.rs", include_bytes!("switches.rs"))?);

        let present = Command::new("find").arg(self.source()).words("-type f").read()?;
        for stale in present.lines().filter(|file| !written.contains(Path::new(file))) {
            fs::remove_file(stale)?;
        }
        // Cargo adds the switches to this file, so it always differs from the original.
        fs::write(self.source().join("Cargo.lock"), &self.originals["Cargo.lock"])?;
        Ok(())
    }

    fn content(&self, file: &str, mutants: &Numbered) -> Result<Vec<u8>> {
        let original = self.originals[file].clone();
        if file.starts_with("src/") && file.ends_with("/Cargo.toml") {
            let switches = self.source().join("mutants");
            let dependency = format!("\n[dependencies.mutants]\npath = {switches:?}\n");
            return Ok([original, dependency.into_bytes()].concat());
        }
        let in_file: Vec<_> = mutants
            .iter()
            .filter(|(_, mutant)| mutant.file == file)
            .map(|(number, mutant)| (*number, mutant))
            .collect();
        if in_file.is_empty() {
            return Ok(original);
        }
        Ok(add_switches(&String::from_utf8(original)?, &in_file).into_bytes())
    }

    fn write_file(&self, file: &str, content: &[u8]) -> Result<PathBuf> {
        let path = self.source().join(file);
        if fs::read(&path).ok().as_deref() != Some(content) {
            if self.survey().exists() {
                fs::remove_dir_all(self.survey())?;
            }
            fs::create_dir_all(path.with_file_name(""))?;
            fs::write(&path, content)?;
        }
        Ok(path)
    }
}

fn executable(message: &Value) -> Option<Executable> {
    Some(Executable {
        path: message["executable"].as_str()?.into(),
        target: message["target"]["name"].as_str()?.into(),
        package_directory: Path::new(message["manifest_path"].as_str()?).parent()?.into(),
        is_test: message["profile"]["test"].as_bool()?,
    })
}

/// Removes the mutants in the functions that the compiler complains about. For example, the
/// assignment that initializes a variable cannot be deleted.
fn remove_culprits(messages: &[Value], mutants: &mut Numbered) -> Result {
    let diagnostics = messages.iter().map(|message| &message["message"]);
    let errors: Vec<_> = diagnostics.filter(|diagnostic| diagnostic["level"] == "error").collect();
    let spans = errors.iter().filter_map(|error| error["spans"].as_array()).flatten();
    let places: Vec<_> = spans
        .filter_map(|span| Some((span["file_name"].as_str()?, span["line_start"].as_u64()?)))
        .collect();

    let before = mutants.len();
    mutants.retain(|_, mutant| {
        let is_culprit = places.iter().any(|(file, line)| {
            *file == mutant.file && mutant.function.contains(&(*line as usize))
        });
        if is_culprit {
            eprintln!("left out, because it does not compile: {}", mutant.name());
        }
        !is_culprit
    });
    if mutants.len() == before {
        let text: String = errors.iter().filter_map(|error| error["rendered"].as_str()).collect();
        return Err(format!("{text}the copy does not build; does `cargo test` build?").into());
    }
    Ok(())
}
