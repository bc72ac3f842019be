//! The numbered rules of the specification, which code, tests and docs cite.

use crate::Result;
use crate::links::anchor;
use std::collections::BTreeMap;
use std::fs;

const DIRECTORY: &str = "docs/spec";

/// Must link to every rule.
pub const INDEX: &str = "docs/spec/rules.md";

pub struct Rule {
    pub title: String,
    /// The page and the anchor, within the specification's directory.
    pub link: String,
}

/// By their numbers.
#[derive(Default)]
pub struct Rules(BTreeMap<String, Rule>);

impl Rules {
    pub fn read() -> Result<Self> {
        let mut rules = Self::default();
        for entry in fs::read_dir(DIRECTORY)? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(name) = name.to_str().filter(|name| name.ends_with(".md")) {
                rules.add_page(name, &fs::read_to_string(entry.path())?)?;
            }
        }
        Ok(rules)
    }

    /// A rule begins with a heading such as `### VC-8: The timeout`.
    pub fn add_page(&mut self, name: &str, text: &str) -> Result {
        for heading in text.lines().filter_map(|line| line.strip_prefix("### ")) {
            let parts = heading.split_once(": ").filter(|(number, _)| prefix(number).is_some());
            let Some((number, title)) = parts else { continue };
            let rule = Rule { title: title.into(), link: format!("{name}#{}", anchor(heading)) };
            if let Some(other) = self.0.insert(number.into(), rule) {
                let other = other.link;
                return Err(format!("{number} is both in {name} and {other}; renumber one").into());
            }
        }
        Ok(())
    }

    pub fn get(&self, number: &str) -> Option<&Rule> {
        self.0.get(number)
    }

    pub fn all(&self) -> impl Iterator<Item = &Rule> {
        self.0.values()
    }

    /// The words of a text that look like the number of a rule, each with its position. A word
    /// such as `SHA-256` does not, because no rule has its prefix.
    pub fn citations<'a>(&self, text: &'a str) -> Vec<(usize, &'a str)> {
        let is_in_use = |wanted| self.0.keys().any(|number| prefix(number) == Some(wanted));
        let mut found = Vec::new();
        let mut start = 0;
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            if prefix(word).is_some_and(is_in_use) {
                found.push((start, word));
            }
            start += piece.len();
        }
        found
    }
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric() && character != '-'
}

/// The letters of a word that consists of capitals, a hyphen and digits.
fn prefix(word: &str) -> Option<&str> {
    let (letters, digits) = word.split_once('-')?;
    let is_number =
        letters.bytes().all(|byte| byte.is_ascii_uppercase()) && digits.parse::<u8>().is_ok();
    (is_number && !letters.is_empty()).then_some(letters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_defined_only_once() {
        let mut rules = Rules::default();
        rules.add_page("a.md", "### VC-8: One\n### Not a rule: VC-8\n").unwrap();
        assert!(rules.add_page("b.md", "### VC-8: Another\n").is_err());
    }

    #[test]
    fn citations_are_whole_words_with_a_known_prefix() {
        let mut rules = Rules::default();
        rules.add_page("a.md", "### VC-8: One\n").unwrap();
        assert_eq!(
            rules.citations("µs (VC-8, VC-9) UTF-8 SVC-8 VC-8x"),
            [(5, "VC-8"), (11, "VC-9")]
        );
    }
}
