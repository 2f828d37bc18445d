//! Generates the Swift glue code from the native library: `annulet-swift-generator LIBRARY DIR
//! --swift-sources`. This is a separate crate so that the library does not depend on the code
//! generator.

fn main() {
    uniffi::uniffi_bindgen_swift();
}
