//! The testkit, as its users meet it.

mod faults;
mod guide;
mod network;
mod parties;
#[cfg(feature = "demo")]
mod sequences;
mod triggers;
mod verdicts;

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[test]
fn guide_shows_the_code_that_is_tested() {
    let pages = concat!(
        include_str!("../../../docs/guides/testing.md"),
        include_str!("../../../src/testing/testkit/README.md")
    );
    let blocks = pages.split("```rust").skip(1).filter_map(|rest| {
        let (_, code) = rest.split_once('\n')?;
        code.split("```").next()
    });
    let (_, tested) = include_str!("guide.rs").split_once("\n\n").expect("a comment comes first");
    snapbox::assert_data_eq!(Vec::from_iter(blocks).join("\n"), snapbox::Data::text(tested).raw());
}
