//! Lets the module link without Node's symbols, which are resolved when it is loaded.

fn main() {
    napi_build::setup();
}
