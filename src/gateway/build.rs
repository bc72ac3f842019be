//! Compiles the definitions of etcd's interface for the gateway.

#![allow(clippy::disallowed_methods, clippy::disallowed_macros)]

use std::path::Path;

fn main() {
    println!("cargo::rerun-if-changed=proto");
    let folder = Path::new("proto");
    let mut compiler = protox::Compiler::new([folder]).expect("the folder exists");
    compiler.include_imports(true).include_source_info(false);
    compiler
        .open_files(["rpc.proto", "lock.proto", "election.proto", "health.proto"])
        .unwrap_or_else(|error| panic!("invalid definition: {error:?}"));
    let out = std::env::var("OUT_DIR").expect("cargo sets it");
    std::fs::write(Path::new(&out).join("etcd.bin"), compiler.encode_file_descriptor_set())
        .expect("cargo made this folder");
    tonic_prost_build::configure()
        .build_transport(false)
        .bytes(".")
        .compile_fds(compiler.file_descriptor_set())
        .expect("the definitions are valid");
}
