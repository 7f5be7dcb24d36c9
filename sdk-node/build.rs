//! Build script that sets the linker arguments for a Node.js addon.

fn main() {
    napi_build::setup();
}
