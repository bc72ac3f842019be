//! Builds `docs` as a book with mdBook, and checks the links of the result.
//!
//! [`links`](crate::links) checks the Markdown as a forge shows it. The book needs a check of its
//! own, because mdBook renames some pages, and makes the anchors of headings itself.

pub mod preprocessor;

use crate::Result;
use crate::process::{CommandExt, is_installed, target_directory};
use clap::Args;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Build the book in target/book, and check its links
#[derive(Args)]
pub struct Options {
    /// Where the files of the repository are shown, e.g. https://forge.example/quorate/blob/main;
    /// by default, links to them open the files of this checkout
    #[arg(long, value_name = "URL")]
    source_url: Option<String>,
}

pub fn run(options: &Options) -> Result {
    let book = build(options.source_url.as_deref())?;
    println!("The book is in {}", book.join("index.html").display());
    Ok(())
}

/// Returns the directory of the book.
pub fn build(source_url: Option<&str>) -> Result<PathBuf> {
    if !is_installed("mdbook") {
        return Err("mdBook is missing; run `cargo install --locked mdbook`".into());
    }
    let book = target_directory()?.join("book");
    let mut mdbook = Command::new("mdbook");
    mdbook.words("build docs --dest-dir").arg(&book).env("MDBOOK_LOG", "warn");
    // `cargo xtask` would wait for any other build that is running.
    let this_binary = format!("'{}' book-preprocessor", std::env::current_exe()?.display());
    mdbook.env("MDBOOK_PREPROCESSOR__QUORATE__COMMAND", this_binary);
    if let Some(url) = source_url {
        mdbook.env(preprocessor::SOURCE_URL, url);
    }
    mdbook.run()?;

    let broken = broken_links(&read_pages(&book)?);
    if !broken.is_empty() {
        return Err(
            format!("these links of the book are broken:\n  {}", broken.join("\n  ")).into()
        );
    }
    Ok(book)
}

/// The HTML of each page, by its canonical path.
fn read_pages(book: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let files = Command::new("find").arg(book).words("-name *.html").read()?;
    files.lines().map(|file| Ok((fs::canonicalize(file)?, fs::read_to_string(file)?))).collect()
}

fn broken_links(pages: &BTreeMap<PathBuf, String>) -> Vec<String> {
    let mut broken = Vec::new();
    for (page, html) in pages {
        // The rest of a page belongs to mdBook's theme.
        let content = html.split_once("<main>").and_then(|(_, rest)| rest.split_once("</main>"));
        let Some((content, _)) = content else { continue };
        for link in local_links(content).filter(|link| !resolves(pages, page, link)) {
            broken.push(format!("{}: {link}", page.display()));
        }
    }
    broken
}

fn local_links(html: &str) -> impl Iterator<Item = &str> {
    let values = [" href=\"", " src=\""].into_iter().flat_map(|name| html.split(name).skip(1));
    values.filter_map(|rest| Some(rest.split_once('"')?.0)).filter(|link| !link.contains("://"))
}

fn resolves(pages: &BTreeMap<PathBuf, String>, page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let Ok(target) = target.canonicalize() else { return false };
    let id = format!(" id=\"{anchor}\"");
    anchor.is_empty() || pages.get(&target).is_some_and(|html| html.contains(&id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_pages_and_anchors_are_broken_links() {
        // Any file that exists can stand for a page.
        let page = fs::canonicalize("Cargo.toml").unwrap();
        let html = r##"<a href="theme.css"><main><h2 id="here"><a href="#here"><a href="#gone">
            <a href="Cargo.toml#here"><img src="gone.svg"><a href="https://a.example"></main>"##;
        let broken = broken_links(&BTreeMap::from([(page.clone(), html.to_owned())]));
        assert_eq!(broken, ["#gone", "gone.svg"].map(|link| format!("{}: {link}", page.display())));
    }
}
