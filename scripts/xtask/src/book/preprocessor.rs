//! Adapts pages that are written as plain Markdown to the book. mdBook calls this with all pages as
//! JSON on the standard input.
//!
//! - A link that leaves `docs` would be broken in the book, so it goes to the repository instead.
//! - mdBook turns each `README.md` into `index.html`, but does not change the links to it.
//! - The number of a rule becomes a link to that rule.

use crate::Result;
use crate::rules::Rules;
use clap::Args;
use serde_json::Value;
use std::io;

/// The variable with the value of `--source-url`.
pub const SOURCE_URL: &str = "QUORATE_SOURCE_URL";

#[derive(Args)]
pub struct Preprocessor {
    /// mdBook first asks with `supports RENDERER`, and takes success for a yes.
    question: Vec<String>,
}

struct Adapter {
    rules: Rules,
    source_url: String,
}

impl Preprocessor {
    pub fn run(&self) -> Result {
        if !self.question.is_empty() {
            return Ok(());
        }
        let checkout = format!("file://{}", std::env::current_dir()?.display());
        let source_url = std::env::var(SOURCE_URL).unwrap_or(checkout);
        let adapter = Adapter { rules: Rules::read()?, source_url };

        let (_context, mut book): (Value, Value) = serde_json::from_reader(io::stdin().lock())?;
        adapter.adapt_chapters(&mut book["items"]);
        Ok(serde_json::to_writer(io::stdout().lock(), &book)?)
    }
}

impl Adapter {
    fn adapt_chapters(&self, items: &mut Value) {
        let items = items.as_array_mut().into_iter().flatten();
        for chapter in items.filter_map(|item| item.get_mut("Chapter")) {
            // A heading that only groups pages has no path.
            if let (Some(path), Some(text)) =
                (chapter["path"].as_str(), chapter["content"].as_str())
            {
                chapter["content"] = self.adapt_page(path, text).into();
            }
            self.adapt_chapters(&mut chapter["sub_items"]);
        }
    }

    /// `path` is relative to `docs`.
    fn adapt_page(&self, path: &str, text: &str) -> String {
        let to_docs = "../".repeat(path.matches('/').count());
        let mut adapted = String::new();
        let mut is_code = false;
        for line in text.split_inclusive('\n') {
            is_code ^= line.trim_start().starts_with("```");
            if is_code || line.starts_with('#') {
                adapted += line;
            } else {
                adapted += &self.link_rules(&self.adapt_links(line, &to_docs), &to_docs);
            }
        }
        adapted
    }

    fn adapt_links(&self, line: &str, to_docs: &str) -> String {
        let to_root = format!("{to_docs}../");
        let mut parts = line.split("](");
        let mut adapted = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (target, rest) = part.split_at(part.find(')').unwrap_or(0));
            let target = match target.strip_prefix(&to_root) {
                Some(file) => format!("{}/{file}", self.source_url),
                None if target.contains("://") => target.to_owned(),
                None => target.replace("README.md", "index.md").replace("SUMMARY.md", "toc.html"),
            };
            adapted += &format!("]({target}{rest}");
        }
        adapted
    }

    fn link_rules(&self, line: &str, to_docs: &str) -> String {
        let mut adapted = String::new();
        let mut copied = 0;
        for (start, number) in self.rules.citations(line) {
            let before = &line[..start];
            let is_code = before.matches('`').count() % 2 == 1;
            let is_link = before.rfind('[') > before.rfind(']');
            if let Some(rule) = self.rules.get(number).filter(|_| !is_code && !is_link) {
                adapted += &line[copied..start];
                adapted += &format!("[{number}]({to_docs}spec/{} \"{}\")", rule.link, rule.title);
                copied = start + number.len();
            }
        }
        adapted + &line[copied..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adapt(path: &str, text: &str) -> String {
        let mut rules = Rules::default();
        rules.add_page("view-change.md", "### VC-8: The timeout\n").unwrap();
        Adapter { rules, source_url: "https://forge.example".into() }.adapt_page(path, text)
    }

    #[test]
    fn links_that_leave_the_book_go_to_the_repository() {
        let text = "[a](../../src/a.rs) [b](../spec/README.md#x) [c](../../keys/README.md)";
        let expected = "[a](https://forge.example/src/a.rs) [b](../spec/index.md#x) \
                        [c](https://forge.example/keys/README.md)";
        assert_eq!(adapt("guides/page.md", text), expected);
    }

    #[test]
    fn rules_become_links_only_in_plain_text() {
        let expected = "It doubles ([VC-8](spec/view-change.md#vc-8-the-timeout \"The timeout\")).";
        assert_eq!(adapt("README.md", "It doubles (VC-8)."), expected);
        for text in ["`grep VC-8`", "[VC-8](a.md)", "## VC-8", "```\nVC-8\n```\n"] {
            assert_eq!(adapt("README.md", text), text);
        }
    }
}
