//! On macOS, `fsync` leaves data in the drive's cache. RocksDB uses `F_FULLFSYNC` only with a macro
//! that `.cargo/config.toml` defines, and `cargo install --git` ignores that file.

/// Fails if RocksDB would be compiled without the macro. `variable` reads the build's environment.
pub(crate) fn check(variable: impl Fn(&str) -> String) -> Result<(), &'static str> {
    let target = variable("TARGET");
    if !target.ends_with("-apple-darwin") {
        return Ok(());
    }
    let is_native = variable("HOST") == target;
    // Crate `cc` passes all of these to the compiler.
    let names = [
        "CXXFLAGS".to_owned(),
        format!("{}_CXXFLAGS", if is_native { "HOST" } else { "TARGET" }),
        format!("CXXFLAGS_{target}"),
        format!("CXXFLAGS_{}", target.replace('-', "_")),
    ];
    let flags = names.map(|name| variable(&name)).join(" ");
    let mut flags = flags.split_whitespace();
    if flags.any(|flag| matches!(flag, "-DHAVE_FULLFSYNC" | "-DHAVE_FULLFSYNC=1")) {
        return Ok(());
    }
    Err(
        "without full syncs, a power failure would lose acknowledged writes on macOS. Run `export \
         CXXFLAGS=-DHAVE_FULLFSYNC`, and build again. A library in ROCKSDB_LIB_DIR must have been \
         compiled with that flag too",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_for_macos_needs_the_macro_in_a_variable_that_the_compiler_gets() {
        let mac = "aarch64-apple-darwin";
        let flag = "-O2 -DHAVE_FULLFSYNC";
        for (target, name, value, is_allowed) in [
            ("x86_64-unknown-linux-gnu", "CXXFLAGS", "", true),
            (mac, "CXXFLAGS", "-O2", false),
            (mac, "CXXFLAGS", flag, true),
            (mac, "CFLAGS", flag, false),
            (mac, "HOST_CXXFLAGS", flag, true),
            (mac, "TARGET_CXXFLAGS", flag, false),
            (mac, "CXXFLAGS_aarch64_apple_darwin", flag, true),
            (mac, "CXXFLAGS_x86_64_apple_darwin", flag, false),
        ] {
            let set = [("TARGET", target), ("HOST", target), (name, value)];
            let variable = |wanted: &str| {
                let found = set.iter().find(|(name, _)| *name == wanted);
                found.map_or("", |(_, value)| value).to_owned()
            };
            assert_eq!(check(variable).is_ok(), is_allowed, "{target} {name}");
        }
    }
}
