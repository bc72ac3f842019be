//! Checks that the components of the replica stay separate.

use crate::Result;
use std::fs;
use std::path::Path;

const REPLICA: &str = "src/protocol/replica";

/// The modules, each with the type that holds its state. A module may use only those before it.
const ORDER: [(&str, &[&str]); 9] = [
    ("peers", &["Peers"]),
    ("states", &["States"]),
    ("core", &[]),
    ("mempool", &["Mempool"]),
    ("watchdog", &["Watchdog"]),
    ("proposer", &["Proposer"]),
    ("sync", &["Synchroniser"]),
    ("epoch", &["Epochs"]),
    ("serve", &["Reads", "Tentative", "AgreedTimers"]),
];

pub fn check() -> Result {
    let root = fs::read_to_string(Path::new(REPLICA).join("lib.rs"))?;
    for (index, (module, types)) in ORDER.iter().enumerate() {
        let directory = Path::new(REPLICA).join(module);
        let path = if directory.is_dir() { directory } else { directory.with_extension("rs") };
        let code = code_in(&path)?;

        let mut forbidden = vec!["Replica"];
        for later in ORDER[index + 1..].iter().map(|(later, _)| *later).chain(["order"]) {
            forbidden.push(later);
            forbidden.extend(exports_of(later, &root));
        }
        if let Some(name) = imports(&code).find(|name| forbidden.contains(name)) {
            let fix = "pass what it needs as an argument, or move the shared code down";
            return Err(format!("{} must not use crate::{name}: {fix}", path.display()).into());
        }
        if code.contains("send_reserved") {
            return Err(
                format!("{} must not send a vote before the log's sync", path.display()).into()
            );
        }
        for name in *types {
            if fields_of(name, &code)?.contains("pub(crate) ") {
                return Err(format!("{name} must keep its fields private: add a method").into());
            }
        }
    }
    Ok(())
}

/// All code of a module, without comments.
fn code_in(path: &Path) -> Result<String> {
    if path.is_dir() {
        return fs::read_dir(path)?.map(|entry| code_in(&entry?.path())).collect();
    }
    let text = fs::read_to_string(path)?;
    Ok(text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect())
}

/// The names that follow `crate::`, alone or in braces.
fn imports(code: &str) -> impl Iterator<Item = &str> {
    code.split("crate::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(group) => words(until(group, ";")).collect(),
        None => Vec::from_iter(words(rest).next()),
    })
}

/// The names that the crate's root exports from a module, by which others could reach that module.
fn exports_of<'a>(module: &str, root: &'a str) -> Vec<&'a str> {
    let start = format!("pub use {module}::");
    let names = root.split(&start).skip(1).flat_map(|rest| words(until(rest, ";")));
    names.filter(|name| name.starts_with(char::is_uppercase)).collect()
}

fn fields_of<'a>(name: &str, code: &'a str) -> Result<&'a str> {
    let found = code.split_once(&format!("struct {name} {{"));
    let (_, rest) = found.ok_or(format!("there is no struct {name}: update {}", file!()))?;
    Ok(until(rest, "\n}"))
}

fn until<'a>(text: &'a str, end: &str) -> &'a str {
    text.split_once(end).map_or(text, |(before, _)| before)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|char: char| !char.is_alphanumeric() && char != '_').filter(|word| !word.is_empty())
}
