//! Writes `src/etcd/gateway/generated` from `src/etcd/gateway/proto`.

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    let gateway = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src/etcd/gateway").canonicalize()?;
    let out = gateway.join("generated");
    let mut compiler = protox::Compiler::new([gateway.join("proto")])?;
    compiler.include_imports(true).include_source_info(false);
    compiler.open_files(["rpc.proto", "lock.proto", "election.proto", "health.proto"])?;
    std::fs::write(out.join("etcd.bin"), compiler.encode_file_descriptor_set())?;
    tonic_prost_build::configure()
        .build_transport(false)
        .bytes(".")
        .out_dir(out)
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
