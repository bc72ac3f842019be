//! Checks that the files and headings exist that Markdown files link to, and that code and
//! configuration name. Also checks that the rules exist that any of them cite.

use crate::Result;
use crate::process::CommandExt;
use crate::rules::{self, Rules};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Inline code that starts with one of these is a path in the repository.
const DIRECTORIES: [&str; 6] = [".ci/", ".github/", "docs/", "scripts/", "src/", "tests/"];

/// Must link to every other page of the book, which has only the pages that it lists.
const INDEX: &str = "docs/SUMMARY.md";

pub fn check() -> Result {
    let files =
        Command::new("git").words("ls-files --cached --others --exclude-standard").read()?;
    let index = fs::read_to_string(INDEX)?;
    let rules = Rules::read()?;
    let mut problems = unlisted_rules(&rules)?;
    for file in files.lines() {
        // Binary files name no docs.
        let Ok(text) = fs::read_to_string(file) else { continue };
        let mut broken = broken_mentions(&text);
        let cited = rules.citations(&text).into_iter().map(|(_, number)| number);
        broken.extend(cited.filter(|number| rules.get(number).is_none()).map(str::to_owned));
        if file.ends_with(".md") {
            broken.extend(broken_links(Path::new(file), &text));
        }
        problems.extend(broken.iter().map(|target| format!("\n  {file}: {target} does not exist")));
        let page = file.strip_prefix("docs/").filter(|page| page.ends_with(".md") && file != INDEX);
        if page.is_some_and(|page| !links(&index).any(|link| link.starts_with(page))) {
            problems.push(format!("\n  {INDEX}: add a link to {file}"));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(format!("correct these links:{}", problems.concat()).into())
}

fn unlisted_rules(rules: &Rules) -> Result<Vec<String>> {
    let index = fs::read_to_string(rules::INDEX)?;
    let unlisted = rules.all().filter(|rule| !links(&index).any(|link| link == rule.link));
    Ok(unlisted.map(|rule| format!("\n  {}: add a link to {}", rules::INDEX, rule.link)).collect())
}

fn broken_links(page: &Path, text: &str) -> Vec<String> {
    let text = without_code_blocks(text);
    let links = links(&text).filter(|link| !resolves(page, link));
    let paths = paths(&text).filter(|path| !Path::new(path).exists());
    links.chain(paths).map(str::to_owned).collect()
}

fn broken_mentions(text: &str) -> Vec<String> {
    mentions(text).filter(|link| !resolves(Path::new("README.md"), link)).collect()
}

fn without_code_blocks(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// The local targets of inline links and images, of link definitions, and of HTML elements.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let delimiters = [("](", ')'), (" src=\"", '"'), (" srcset=\"", '"'), (" href=\"", '"')];
    let inline = delimiters.into_iter().flat_map(move |(start, end)| {
        text.split(start).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
    });
    let defined =
        text.lines().filter_map(|line| Some(line.strip_prefix('[')?.split_once("]: ")?.1));
    let targets = inline.chain(defined).filter_map(|target| target.split_whitespace().next());
    targets.filter(|target| !target.contains("://"))
}

/// Skips patterns such as `tests/protocol/scenarios/NAME.scenario`, and files directly in `config`,
/// because a party's directory has such files, too.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let is_in_repository = |word: &&str| {
        DIRECTORIES.iter().any(|directory| word.starts_with(directory))
            || word.strip_prefix("config/").is_some_and(|rest| rest.contains('/'))
    };
    let code = text.split('`').skip(1).step_by(2);
    code.filter_map(|code| code.split_whitespace().next())
        .filter(is_in_repository)
        .filter(|path| !path.contains("NAME") && !path.contains('*'))
}

/// The pages that any text names, as links from the root. A section is named by its anchor, or as
/// in "Lost quorum" in docs/guides/restore.md.
fn mentions(text: &str) -> impl Iterator<Item = String> {
    text.match_indices("docs/").filter_map(|(start, _)| {
        let (before, rest) = text.split_at(start);
        let link = rest
            .split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c))
            .next()?
            .trim_end_matches('.');
        if !link.split('#').next()?.ends_with(".md") {
            return None;
        }
        let quoted = before.strip_suffix("\" in ").and_then(|before| before.rsplit_once('"'));
        Some(match quoted {
            Some((_, heading)) => format!("{link}#{}", anchor(heading)),
            None => link.to_owned(),
        })
    })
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
pub fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_local_links_are_found() {
        let text =
            "[a](a.md#x) ![b](b.png \"B\") <img src=\"c.svg\"> [d](https://d.example)\n[e]: e.md";
        assert_eq!(links(text).collect::<Vec<_>>(), ["a.md#x", "b.png", "c.svg", "e.md"]);
    }

    #[test]
    fn pages_and_sections_are_found_in_code() {
        let text = r#"See docs/guides/gateway.md. "follow \"Lost quorum\" in docs/guides/restore.md", docs/images
            runbook_url: https://forge.example/docs/guides/runbooks.md#replica-down"#;
        let expected = [
            "docs/guides/gateway.md",
            "docs/guides/restore.md#lost-quorum",
            "docs/guides/runbooks.md#replica-down",
        ];
        assert_eq!(mentions(text).collect::<Vec<_>>(), expected);
    }
}
