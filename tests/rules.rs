//! Checks imports between modules, and that pure modules use no clock, randomness or I/O. Unit
//! tests are exempt. Also checks the length of the rules of the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

/// Layers of the code. Each may import the ones before it.
const LAYERS: [&str; 5] = ["types", "wire", "crypto", "message", "replica"];

/// Modules that the replicated service may import.
const SERVICE_MAY_IMPORT: [&str; 3] = ["types", "wire", "crypto"];

/// Pure modules: their results depend on their inputs alone.
const PURE_MODULES: [&str; 14] = [
    "replica/",
    "message/",
    "service/",
    "byzantine/",
    "client/tally",
    "client/outcome",
    "client/proved",
    "client/reads",
    "client/receipt",
    "client/requests",
    "client/resume",
    "client/session",
    "client/statement/",
    "client/views",
];

/// Names that pure modules must not use. Most of them could make replicas diverge.
const IMPURE_NAMES: [&str; 17] = [
    "std::net",
    "std::fs",
    "std::time",
    "std::thread",
    "std::process",
    "std::env",
    "tokio",
    "rand",
    "getrandom",
    "HashMap",
    "HashSet",
    "Instant::now",
    "SystemTime",
    "thread_rng",
    "println!",
    "eprintln!",
    "dbg!",
];

/// These files may import the service: messages carry parts of its tree, proofs, refusals, and changes of
/// the clients.
const MAY_IMPORT_SERVICE: [&str; 3] =
    ["message/command.rs", "message/epoch.rs", "message/travel.rs"];

/// Imports between sibling files that may close a circle: the importing file, and the imported one.
const MAY_CLOSE_CIRCLE: [(&str, &str); 2] = [
    // Certificates consist of signed bodies, and the body of a view-change contains certificates.
    ("message/bodies", "message/certificate"),
    // Verified votes make a verified certificate, and its parts are verified votes again.
    ("message/certificate", "message/verified"),
];

/// Maximum words of a rule in `docs/protocol.md`, without its number.
const MAX_RULE_WORDS: usize = 60;

/// A violation of a rule.
#[derive(PartialEq, Eq, Debug)]
struct Violation {
    file: String,
    line: usize,
    rule: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "src/{}:{}: {}", self.file, self.line, self.rule)
    }
}

/// Blanks strings, comments and test modules. Code keeps its position.
fn code_of(source: &str) -> String {
    blank_tests(&blank_words(source))
}

/// Blanks comments, strings and character literals.
fn blank_words(source: &str) -> String {
    let mut out = String::with_capacity(source.len());
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let length = word_length(rest);
        let (word, after) = rest.split_at(length.max(first.len_utf8()));
        let blank = |c: char| if c == '\n' { '\n' } else { ' ' };
        match length {
            0 => out.push(first),
            _ => out.extend(word.chars().map(blank)),
        }
        rest = after;
    }
    out
}

/// Length of the comment, string or character literal at the start; 0 if there is none.
fn word_length(text: &str) -> usize {
    let until = |begin: usize, end: &str| {
        text[begin..].find(end).map_or(text.len(), |at| begin + at + end.len())
    };
    if text.starts_with("//") {
        return text.find('\n').unwrap_or(text.len());
    }
    if text.starts_with("/*") {
        return until(2, "*/");
    }
    if text.starts_with("r\"") {
        return until(2, "\"");
    }
    if text.starts_with("r#\"") {
        return until(3, "\"#");
    }
    let quoted = |quote: char| {
        let mut is_escaped = false;
        let end = text[1..].find(|c: char| {
            let is_end = c == quote && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        });
        end.map_or(text.len(), |at| at + 2)
    };
    if text.starts_with('"') {
        return quoted('"');
    }
    // A quote without a closing one is a lifetime.
    let mut chars = text.chars();
    let is_character = chars.next() == Some('\'')
        && match chars.next() {
            Some('\\') => true,
            Some(_) => chars.next() == Some('\''),
            None => false,
        };
    if is_character { quoted('\'') } else { 0 }
}

/// Removes all items under `#[cfg(test)]`, but keeps their line breaks.
fn blank_tests(code: &str) -> String {
    const MARK: &str = "#[cfg(test)]";
    let mut out = String::with_capacity(code.len());
    let mut rest = code;
    while let Some(at) = rest.find(MARK) {
        out.push_str(&rest[..at]);
        let item = &rest[at..];
        let end = item_end(item);
        out.extend(item[..end].chars().filter(|c| *c == '\n'));
        rest = &item[end..];
    }
    out.push_str(rest);
    out
}

/// End of an item: a semicolon before any brace, or the closing brace.
fn item_end(item: &str) -> usize {
    let mut depth = 0usize;
    for (at, c) in item.char_indices() {
        match c {
            ';' if depth == 0 => return at + 1,
            '{' => depth += 1,
            '}' if depth <= 1 => return at + 1,
            '}' => depth -= 1,
            _ => {}
        }
    }
    item.len()
}

fn is_part_of_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Positions of a whole word in code.
fn places<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    code.match_indices(word).map(|(at, _)| at).filter(move |at| {
        let before = code[..*at].chars().next_back();
        let after = code[at + word.len()..].chars().next();
        let begins = !before.is_some_and(is_part_of_name);
        let ends = word.ends_with('!') || !after.is_some_and(is_part_of_name);
        begins && ends
    })
}

/// The first names of a path at this position, or of each path in a group.
fn names_after(code: &str, at: usize) -> Vec<&str> {
    let rest = &code[at..];
    let Some(group) = rest.strip_prefix('{') else { return first_name(rest).into_iter().collect() };
    let mut depth = 1usize;
    let mut names = Vec::new();
    let mut is_start = true;
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 1 => is_start = true,
            c if is_start && depth == 1 && !c.is_whitespace() => {
                is_start = false;
                names.extend(first_name(&group[at..]));
            }
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    names
}

fn first_name(text: &str) -> Option<&str> {
    let end = text.find(|c| !is_part_of_name(c)).unwrap_or(text.len());
    Some(&text[..end]).filter(|name| !name.is_empty())
}

/// The module of a file: `wire` for `wire.rs`, `message` for `message/batch.rs`.
fn module_of(file: &str) -> &str {
    let end = file.find(['/', '.']).unwrap_or(file.len());
    &file[..end]
}

/// Whether a file may import a module. Modules without a rule may import all.
fn may_import(file: &str, other: &str) -> bool {
    let module = module_of(file);
    if module == other || (MAY_IMPORT_SERVICE.contains(&file) && other == "service") {
        return true;
    }
    if module == "service" {
        return SERVICE_MAY_IMPORT.contains(&other);
    }
    match LAYERS.iter().position(|layer| *layer == module) {
        Some(own) => LAYERS[..own].contains(&other) || (module == "replica" && other == "service"),
        None => true,
    }
}

/// The modules that code imports by an absolute path, each with the position of its path.
fn imports(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for beginning in ["crate", "quorate"] {
        for at in places(code, beginning) {
            let after = at + beginning.len();
            if code[after..].starts_with("::") {
                found.extend(names_after(code, after + 2).into_iter().map(|name| (at, name)));
            }
        }
    }
    found
}

/// The siblings that a file imports, and those of the folders above it, as pairs of paths.
fn sibling_imports(file: &str, code: &str) -> Vec<(String, String)> {
    let mut own = file.trim_end_matches(".rs").trim_end_matches("/mod");
    let mut relative = String::new();
    let mut found = Vec::new();
    while let Some((parent, own_name)) = own.rsplit_once('/') {
        relative.push_str("super::");
        let absolute = format!("crate::{}::", parent.replace('/', "::"));
        let paths = code.match_indices(&relative).chain(code.match_indices(&absolute));
        let names = paths
            .filter(|(at, _)| !code[..*at].ends_with("::"))
            .flat_map(|(at, prefix)| names_after(code, at + prefix.len()))
            .filter(|name| ![own_name, "super"].contains(name));
        found.extend(names.map(|name| (own.to_owned(), format!("{parent}/{name}"))));
        own = parent;
    }
    found
}

/// Removes modules that import none of the others, until none is left or the rest has circles.
fn circles(mut modules: BTreeMap<String, BTreeSet<String>>) -> BTreeMap<String, BTreeSet<String>> {
    loop {
        let names: BTreeSet<String> = modules.keys().cloned().collect();
        modules.retain(|_, imports| {
            imports.retain(|name| names.contains(name));
            !imports.is_empty()
        });
        if modules.len() == names.len() {
            return modules;
        }
    }
}

/// All violations in a file.
fn violations(file: &str, source: &str) -> Vec<Violation> {
    let code = code_of(source);
    let mut found = Vec::new();
    let mut report = |at: usize, rule: String| {
        let line = code[..at].matches('\n').count() + 1;
        found.push(Violation { file: file.to_owned(), line, rule });
    };
    for (at, name) in imports(&code) {
        if !may_import(file, name) {
            report(at, format!("{} must not import {name}", module_of(file)));
        }
    }
    if PURE_MODULES.iter().any(|module| file.starts_with(module)) {
        for word in IMPURE_NAMES {
            for at in places(&code, word) {
                report(at, format!("{word} is not allowed in a pure module"));
            }
        }
        for at in places(&code, "std") {
            let Some(path) = code[at..].strip_prefix("std::{") else { continue };
            let begin = code.len() - path.len() - 1;
            for name in names_after(&code, begin) {
                if IMPURE_NAMES.contains(&format!("std::{name}").as_str()) {
                    report(at, format!("std::{name} is not allowed in a pure module"));
                }
            }
        }
    }
    found
}

/// The text of all Rust files below a directory of the project, by their paths relative to it.
fn sources(directory: &str) -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let (mut paths, mut found) = (vec![root.clone()], BTreeMap::new());
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(&path).expect("a readable directory");
            paths.extend(entries.map(|entry| entry.expect("a readable directory").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let file = path.strip_prefix(&root).expect("below it").to_string_lossy();
            let source = fs::read_to_string(&path).expect("a readable source");
            found.insert(file.replace('\\', "/"), source);
        }
    }
    found
}

/// The files below `src`, except those of unit tests.
fn sources_without_tests() -> impl Iterator<Item = (String, String)> {
    sources("src").into_iter().filter(|(file, _)| !is_tests(file))
}

/// Whether a file contains unit tests, by its name.
fn is_tests(file: &str) -> bool {
    file.ends_with("/tests.rs") || file.contains("/tests/")
}

#[test]
fn modules_import_only_allowed_names() {
    let mut found = Vec::new();
    let mut seen = Vec::new();
    for (file, source) in sources_without_tests() {
        found.extend(violations(&file, &source).iter().map(Violation::to_string));
        seen.push(module_of(&file).to_owned());
    }
    for module in LAYERS.iter().chain(&["service"]) {
        assert!(seen.iter().any(|name| name == module), "module {module} does not exist");
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

/// The client's driver counts as a module of its own: only it imports the configuration and nodes.
#[test]
fn modules_have_no_circular_imports() {
    let mut modules: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, source) in sources_without_tests() {
        let is_driver = file.starts_with("client/driver/");
        let module = if is_driver { "client/driver" } else { module_of(&file) };
        let code = code_of(&source);
        let imported = imports(&code).into_iter().map(|(_, name)| name.to_owned());
        let others = imported.filter(|name| name != module);
        modules.entry(module.to_owned()).or_default().extend(others);
    }
    assert_eq!(circles(modules), BTreeMap::new());
}

/// A folder counts as one file among its siblings. Names that a parent re-exports are not followed.
#[test]
fn sibling_files_have_no_circular_imports() {
    let mut siblings: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, source) in sources_without_tests() {
        let code = code_of(&source);
        for (from, to) in sibling_imports(&file, &code) {
            siblings.entry(from).or_default().insert(to);
        }
    }
    for (from, to) in MAY_CLOSE_CIRCLE {
        let exists = siblings.get_mut(from).is_some_and(|imports| imports.remove(to));
        assert!(exists, "{from} does not import {to}: remove the exception");
    }
    assert_eq!(circles(siblings), BTreeMap::new(), "move the shared items to a third file");
}

/// Remove an exception if it is no longer needed.
#[test]
fn import_exceptions_for_service_are_needed() {
    for file in MAY_IMPORT_SERVICE {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src").join(file);
        let source = fs::read_to_string(path).expect("the file of the exception");
        assert!(places(&code_of(&source), "service").next().is_some(), "{file}");
    }
}

/// No other file has code for tests. So a build without test tooling shows that a node needs none.
#[test]
fn feature_for_testing_is_named_only_where_test_tooling_begins() {
    let mut files = sources("src");
    files.retain(|_, source| source.contains("feature = \"testing\""));
    assert_eq!(files.into_keys().collect::<Vec<_>>(), ["cli/mod.rs", "lib.rs"]);
}

#[test]
fn protocol_rules_are_short_and_have_distinct_numbers() {
    let mut numbers = BTreeSet::new();
    for item in include_str!("../docs/protocol.md").split("\n- **").skip(1) {
        let (number, rest) = item.split_once("**").expect("a number in bold");
        let rule = rest.split_once("\n\n").map_or(rest, |(rule, _)| rule);
        let words = rule.split_whitespace().count();
        assert!(words <= MAX_RULE_WORDS, "{number} has {words} words: split it");
        assert!(numbers.insert(number), "two rules have the number {number}");
    }
    assert!(!numbers.is_empty(), "no rules were found");
}

#[test]
fn store_guide_shows_the_tested_recipes() {
    let page = include_str!("../docs/store.md");
    let recipes = sources("tests/cluster/recipes");
    assert!(!recipes.is_empty());
    for (file, code) in recipes {
        assert!(page.contains(&format!("```rust\n{code}```")), "copy {file} to docs/store.md");
    }
}

#[cfg(test)]
mod checker {
    use super::*;

    fn lines(file: &str, source: &str) -> Vec<(usize, String)> {
        violations(file, source)
            .into_iter()
            .map(|violation| (violation.line, violation.rule))
            .collect()
    }

    #[test]
    fn violations_are_reported_with_line() {
        let bad = "use crate::types::Seq;\n\
                   use crate::replica::Replica;\n\
                   use std::collections::HashMap;\n\
                   fn now() -> u64 {\n    \
                       std::time::Instant::now().elapsed()\n\
                   }\n";
        assert_eq!(
            lines("message/bad.rs", bad),
            [
                (2, "message must not import replica".to_owned()),
                (5, "std::time is not allowed in a pure module".to_owned()),
                (3, "HashMap is not allowed in a pure module".to_owned()),
                (5, "Instant::now is not allowed in a pure module".to_owned()),
            ]
        );
        let shown = violations("message/bad.rs", bad)[0].to_string();
        assert_eq!(shown, "src/message/bad.rs:2: message must not import replica");
    }

    #[test]
    fn siblings_are_found_by_relative_and_absolute_paths() {
        let code = "use super::{d, e::E}; use super::super::f; use crate::a::b::g; use crate::h;";
        let expected = [("a/b/c", "a/b/d"), ("a/b/c", "a/b/e"), ("a/b/c", "a/b/g"), ("a/b", "a/f")];
        let expected = expected.map(|(from, to)| (from.to_owned(), to.to_owned()));
        assert_eq!(sibling_imports("a/b/c.rs", code), expected);
    }

    #[test]
    fn nested_import_groups_are_checked() {
        let bad = "use crate::{types::{Seq, View}, replica, wire::{self, Blob}};\n\
                   use std::{fmt, thread, sync::Arc};\n\
                   use std::{\n    collections::{BTreeMap, HashSet},\n    fs,\n};\n";
        assert_eq!(
            lines("service/bad.rs", bad),
            [
                (1, "service must not import replica".to_owned()),
                (4, "HashSet is not allowed in a pure module".to_owned()),
                (2, "std::thread is not allowed in a pure module".to_owned()),
                (3, "std::fs is not allowed in a pure module".to_owned()),
            ]
        );
    }

    #[test]
    fn paths_in_expressions_are_checked() {
        let bad = "fn f() {\n    let x = crate::service::kv();\n    tokio::spawn(x);\n    rand::random();\n}";
        assert_eq!(lines("replica/fine.rs", bad).len(), 2);
        assert_eq!(lines("message/bad.rs", bad).len(), 3);
        assert_eq!(lines("message/travel.rs", bad).len(), 2);
        assert_eq!(lines("node/mod.rs", bad).len(), 0, "a module without a rule");
        assert_eq!(lines("crypto.rs", "use crate::message::Body;").len(), 1);
        assert_eq!(lines("types.rs", "use crate::wire::List;").len(), 1);
        assert_eq!(lines("client/session.rs", "use std::net::TcpStream;").len(), 1);
        assert_eq!(lines("client/driver.rs", "use std::net::TcpStream;").len(), 0);
    }

    #[test]
    fn circles_are_found() {
        let modules = |imports: &[(&str, &str)]| {
            let mut modules: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
            for (from, to) in imports {
                modules.entry((*from).to_owned()).or_default().insert((*to).to_owned());
            }
            circles(modules).into_keys().collect::<Vec<String>>()
        };
        assert!(modules(&[("a", "b"), ("b", "c"), ("a", "c")]).is_empty());
        assert_eq!(modules(&[("a", "b"), ("b", "c"), ("c", "b"), ("c", "d")]), ["a", "b", "c"]);
    }

    #[test]
    fn strings_comments_and_tests_are_ignored() {
        let fine = "//! Nothing of tokio or crate::replica here.\n\
                    /* std::fs */\n\
                    const TEXT: &str = \"rand \\\" println! {\";\n\
                    const RAW: &str = r#\"HashMap \" {\"#;\n\
                    fn brand<'a>(operand: &'a str, c: char) -> bool { c == '\"' || c == '{' }\n\
                    #[cfg(test)]\n\
                    mod tests {\n    use std::collections::HashMap;\n    mod deep { use std::fs; }\n}\n\
                    #[cfg(test)]\n\
                    mod elsewhere;\n";
        assert_eq!(lines("message/fine.rs", fine), []);
        let after = format!("{fine}use std::env;\n");
        let last = after.matches('\n').count();
        let expected = [(last, "std::env is not allowed in a pure module".to_owned())];
        assert_eq!(lines("message/fine.rs", &after), expected);
    }
}
