//! Compiles a small program with all its mutants, and runs it with each of them.

use super::generate::{add_switches, find};
use crate::process::{CommandExt, scratch_directory};
use std::fs;
use std::process::Command;

const PROGRAM: &str = r#"
fn admit(sizes: &[u32], limit: Option<u32>) -> Vec<u32> {
    let mut admitted = Vec::new();
    for size in sizes.iter().filter(|size| **size != 0) {
        if let Some(limit) = limit && *size > limit {
            continue;
        }
        admitted.push((*size)
            .min(4).max(2));
    }
    admitted
}

fn main() {
    let never = std::env::args().count() > 9;
    if never || admit(&[], None).len() == 1 {
        return;
    }
    print!("{:?}", admit(&[0, 1, 5, 6], Some(5)));
}

#[cfg(test)]
fn helper() {
    main();
}
"#;

#[test]
fn each_switch_enables_only_its_own_mutant() {
    let mutants = find("program.rs", PROGRAM).unwrap().mutants;
    let numbered: Vec<_> = mutants.iter().enumerate().collect();
    let source = add_switches(PROGRAM, &numbered);
    assert_eq!(source.lines().count(), PROGRAM.lines().count());

    let directory = scratch_directory("switches").unwrap();
    fs::write(directory.join("program.rs"), source).unwrap();
    fs::write(directory.join("mutants.rs"), include_str!("switches.rs")).unwrap();
    fs::write(directory.join("reached"), "").unwrap();
    for arguments in ["--crate-type lib mutants.rs", "--extern mutants -L . program.rs"] {
        let mut rustc = Command::new("rustc");
        rustc.words("--edition 2024 --allow unused").words(arguments);
        rustc.current_dir(&directory).run().unwrap();
    }
    let run = |name: &str, value: &str| {
        let mut program = Command::new(directory.join("program"));
        program.current_dir(&directory).env(name, value).read().unwrap()
    };

    assert_eq!(run("MUTANTS_REACHED", "reached"), "[2, 4]");
    let reached = fs::read_to_string(directory.join("reached")).unwrap();
    let outcomes = numbered.iter().map(|(number, mutant)| {
        let number = number.to_string();
        let is_reached = reached.lines().any(|line| line == number);
        let output = if is_reached { run("MUTANT", &number) } else { "never reached".into() };
        format!("{} {output}", mutant.name())
    });
    let expected = [
        "program.rs:4:44:always-true [2, 2, 4]",
        "program.rs:5:12:never-leave [2, 4, 4]",
        "program.rs:5:39:always-true []",
        "program.rs:5:45:shift [2]",
        "program.rs:8:9:delete []",
        "program.rs:9:24:ignore-max [1, 4]",
        "program.rs:9:17:ignore-min [2, 5]",
        "program.rs:15:42:shift never reached",
        "program.rs:16:8:always-false never reached",
        "program.rs:16:17:always-false never reached",
    ];
    assert_eq!(outcomes.collect::<Vec<_>>(), expected);
}
