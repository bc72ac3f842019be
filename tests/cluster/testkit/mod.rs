//! The testkit, as its users meet it.

mod guide;
mod network;
mod parties;
mod triggers;
mod verdicts;

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[test]
fn guide_shows_the_code_that_is_tested() {
    let page = include_str!("../../../docs/guides/malicious-replica.md");
    let blocks = page.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next());
    let (_, tested) = include_str!("guide.rs").split_once("\n\n").expect("a comment comes first");
    snapbox::assert_data_eq!(Vec::from_iter(blocks).join("\n"), snapbox::Data::text(tested).raw());
}
