//! Compiles the `.proto` files with protox, so that no protoc is needed on the machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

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
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    fs::write(out.join("dfs.v1.bin"), compiler.encode_file_descriptor_set())?;
    // Boxed because few commits have it and futures hold requests by value.
    let large = ".dfs.v1.CommitReq.create";
    let descriptors = compiler.file_descriptor_set();

    let methods = descriptors.file.iter().flat_map(|file| &file.service).flat_map(|it| &it.method);
    let messages = methods.flat_map(|method| [method.input_type(), method.output_type()]);
    let names = BTreeSet::from_iter(messages.map(|name| name.trim_start_matches(".dfs.v1.")));
    let names = Vec::from_iter(names).join(" ");
    fs::write(out.join("messages.rs"), format!("messages! {{ {names} }}"))?;

    let generator = tonic_prost_build::configure().bytes(".").boxed(large);
    generator.codec_path("crate::codec::Codec").compile_fds(descriptors)?;
    let generated = out.join("dfs.v1.rs");
    fs::write(&generated, erase_unary_calls(fs::read_to_string(&generated)?))?;
    Ok(())
}

/// Routes unary calls through `src/codec.rs`. The generator has no option for that.
fn erase_unary_calls(mut code: String) -> String {
    for (typed, erased) in [
        ("self.inner.unary(req,", "crate::codec::call(&mut self.inner, req,"),
        ("grpc.unary(method,", "grpc.unary(crate::codec::Handler::new(method),"),
    ] {
        assert!(code.contains(typed), "the generated code no longer contains `{typed}`");
        code = code.replace(typed, erased);
    }
    code
}
