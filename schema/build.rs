//! Generates the Rust code for the `.capnp` files in the crate's folder. It reads `compiled.bin`, which
//! `schema/generate` writes, so that a build does not need the `capnp` compiler.

use std::{env, error::Error, fs::File, io::BufReader};

use capnpc::codegen::CodeGenerationCommand;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=compiled.bin");
    let compiled = BufReader::new(File::open("compiled.bin")?);
    Ok(CodeGenerationCommand::new().output_directory(env::var("OUT_DIR")?).run(compiled)?)
}
