//! Checks of `docs/protocol.md` itself.

use std::collections::BTreeSet;

#[test]
fn rules_have_distinct_numbers() {
    let mut numbers = BTreeSet::new();
    for item in include_str!("../../../docs/protocol.md").split("\n- **").skip(1) {
        let (number, _) = item.split_once("**").expect("a number in bold");
        assert!(numbers.insert(number), "two rules have the number {number}");
    }
    assert!(!numbers.is_empty(), "no rules were found");
}
