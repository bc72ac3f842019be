//! Passes on the level of optimisation, which Cargo tells only to a build script.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("Cargo sets it");
    println!("cargo::rustc-env=QUORATE_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
