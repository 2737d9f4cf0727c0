//! Compiles the `.proto` files with protox, so that no protoc is needed on the machine.

use std::path::Path;

const FILES: [&str; 17] = [
    "common",
    "session",
    "meta",
    "coherence",
    "calls",
    "content",
    "admin",
    "sync",
    "mount",
    "care",
    "auth",
    "cluster",
    "transaction",
    "lock",
    "history",
    "quota",
    "transfer",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files: Vec<String> = FILES.iter().map(|f| format!("dfs/v1/{f}.proto")).collect();
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_imports(true).open_files(&files)?;
    let described = Path::new(&std::env::var("OUT_DIR")?).join("dfs.v1.bin");
    std::fs::write(described, compiler.encode_file_descriptor_set())?;
    // Boxed because few commits have it and futures hold requests by value.
    let large = ".dfs.v1.CommitReq.create";
    let descriptors = compiler.file_descriptor_set();
    tonic_prost_build::configure().bytes(".").boxed(large).compile_fds(descriptors)?;
    Ok(())
}
