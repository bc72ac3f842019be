//! Checks that the files and headings that the Markdown files refer to exist.

use crate::process::CommandExt;
use crate::{Result, Task};
use std::fs;
use std::path::Path;
use std::process::Command;

pub const TASK: Task = Task {
    name: "links",
    about: "Check only the links and paths in Markdown files",
    flags: &[],
    run: |_| check(),
};

/// Inline code that starts with one of these is a path in the repository.
const DIRECTORIES: [&str; 4] = ["docs/", "scripts/", "src/", "tests/"];

pub fn check() -> Result {
    let mut broken = Vec::new();
    for page in Command::new("git").words("ls-files *.md").read()?.lines() {
        let text = without_code_blocks(&fs::read_to_string(page)?);
        let links = links(&text).filter(|link| !resolves(Path::new(page), link));
        let paths = paths(&text).filter(|path| !Path::new(path).exists());
        broken.extend(links.chain(paths).map(|target| format!("\n  {page}: {target}")));
    }
    if broken.is_empty() {
        return Ok(());
    }
    Err(format!("these files or headings do not exist:{}", broken.concat()).into())
}

fn without_code_blocks(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|target| !target.contains("://"))
}

/// Skips patterns such as `tests/scenarios/NAME.scenario`.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let code = text.split('`').skip(1).step_by(2);
    code.filter_map(|code| code.split_whitespace().next())
        .filter(|word| DIRECTORIES.iter().any(|directory| word.starts_with(directory)))
        .filter(|path| !path.contains("NAME") && !path.contains('*'))
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    if fragment.is_empty() {
        return target.exists();
    }
    let text = without_code_blocks(&fs::read_to_string(target).unwrap_or_default());
    text.lines().filter(|line| line.starts_with('#')).any(|heading| anchor(heading) == fragment)
}

/// The anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}
