//! Generates the Rust code for `echo.capnp`, as `schema/build.rs` does. Cargo packages no script from another folder.

use std::{env, error::Error, fs::File, io::BufReader};

use capnpc::codegen::CodeGenerationCommand;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=compiled.bin");
    let compiled = BufReader::new(File::open("compiled.bin")?);
    Ok(CodeGenerationCommand::new().output_directory(env::var("OUT_DIR")?).run(compiled)?)
}
