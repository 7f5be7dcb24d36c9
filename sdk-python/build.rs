//! Build script that sets the linker arguments for a Python extension module, for builds without maturin.

fn main() {
    pyo3_build_config::add_extension_module_link_args();
}
