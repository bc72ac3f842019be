//! Checks which crates may depend on which, also indirectly. Tests may depend on anything.

use crate::Result;
use crate::dist::PRODUCTION;
use crate::process::{CommandExt, cargo};
use std::fs;
use std::path::{Path, PathBuf};

/// A crate, and those that it must not depend on with any of its features.
const FORBIDDEN: [(&str, &[&str]); 5] = [
    ("quorate-pbft", &["quorate-state"]),
    ("quorate-client", &["quorate-replica"]),
    ("quorate-testkit", &["quorate-sim"]),
    ("quorate", &["quorate-sim"]),
    ("quorate-sim", &["quorate-node", "quorate-client", "quorate-net"]),
];

/// What applications compile, and what these crates must not depend on with their default features.
const CLIENTS: [&str; 2] = ["quorate-client", "quorate-python"];
const EXECUTION: &str = "quorate-execution";

const PROTOCOL: &str = "src/protocol";
const TESTING: &str = "src/testing";

/// It shares a crate with the tasks that run it, so no dependency can keep I/O out of it.
const GATEWAY_STATE_MACHINE: &str = "src/etcd/gateway/state_machine";
const SIGNS_OF_IO: [&str; 8] =
    ["tokio", "async ", "::now(", ".elapsed(", "std::fs", "std::thread", "Mutex", "crate::tasks"];

struct Dependency {
    name: String,
    /// Relative to the repository. None for a crate of a registry.
    directory: Option<PathBuf>,
}

pub fn check() -> Result {
    for (package, forbidden) in FORBIDDEN {
        let selection = format!("--all-features --package {package}");
        forbid(package, &selection, |dependency| forbidden.contains(&dependency.name.as_str()))?;
    }
    for client in CLIENTS {
        let selection = format!("--package {client}");
        forbid(client, &selection, |dependency| dependency.name == EXECUTION)?;
    }
    crate::components::check()?;
    forbid_debug_assertions(Path::new("src"))?;
    forbid_io_in(Path::new(GATEWAY_STATE_MACHINE))?;
    forbid("the production build", PRODUCTION, |dependency| dependency.is_in(TESTING))?;
    forbid(PROTOCOL, &select_crates_in(PROTOCOL)?, |dependency| {
        dependency.name == "tokio"
            || (dependency.directory.is_some() && !dependency.is_in(PROTOCOL))
    })
}

fn forbid_io_in(path: &Path) -> Result {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| forbid_io_in(&entry?.path()));
    }
    let code = fs::read_to_string(path)?;
    let Some(sign) = SIGNS_OF_IO.iter().find(|sign| code.contains(*sign)) else { return Ok(()) };
    Err(format!("{} must be deterministic, but has `{sign}`: move that to a task", path.display())
        .into())
}

/// All our profiles turn them off, so they would check nothing.
fn forbid_debug_assertions(path: &Path) -> Result {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| forbid_debug_assertions(&entry?.path()));
    }
    let is_rust = path.extension().is_some_and(|extension| extension == "rs");
    if is_rust && fs::read_to_string(path)?.contains("debug_assert") {
        return Err(
            format!("{} has an assertion that never runs: use assert!", path.display()).into()
        );
    }
    Ok(())
}

fn select_crates_in(directory: &str) -> Result<String> {
    let members = list_dependencies("--workspace --depth 0")?;
    let members = members.iter().filter(|member| member.is_in(directory));
    Ok(members.fold("--all-features".into(), |all, member| all + " --package " + &member.name))
}

/// `selection` has Cargo's options for packages and features.
fn forbid(what: &str, selection: &str, is_forbidden: impl Fn(&Dependency) -> bool) -> Result {
    let Some(Dependency { name, .. }) =
        list_dependencies(selection)?.into_iter().find(is_forbidden)
    else {
        return Ok(());
    };
    let chain = tree(&format!("{selection} --invert {name}"))?;
    Err(format!("{what} must not depend on {name}; move the shared code down:\n{chain}").into())
}

/// Parses lines of the form `NAME VERSION (DIRECTORY)`.
fn list_dependencies(selection: &str) -> Result<Vec<Dependency>> {
    let root = fs::canonicalize(".")?;
    let parse = |line: &str| {
        let (name, rest) = line.split_once(' ')?;
        let note = rest.split_once('(').and_then(|(_, note)| note.strip_suffix(')'));
        let directory = note.and_then(|note| Path::new(note).strip_prefix(&root).ok());
        Some(Dependency { name: name.to_owned(), directory: directory.map(Path::to_owned) })
    };
    let lines = tree(&format!("{selection} --prefix none"))?;
    Ok(lines.lines().filter(|line| !line.ends_with("(*)")).filter_map(parse).collect())
}

fn tree(options: &str) -> Result<String> {
    let mut tree = cargo("tree --quiet --color never --edges no-dev");
    // Otherwise a configuration could add the features of unselected packages.
    tree.env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected").words(options).read()
}

impl Dependency {
    fn is_in(&self, parent: &str) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.starts_with(parent))
    }
}
