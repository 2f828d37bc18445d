//! Refuses a RocksDB library that would lose writes on macOS, and keeps the slow one of
//! `scripts/rocksdb.sh --quick` out of packages and benchmarks.

#[path = "src/storage/full_sync.rs"]
mod full_sync;

use std::path::PathBuf;

fn main() {
    let variable = |name: &str| {
        println!("cargo::rerun-if-env-changed={name}");
        std::env::var(name).unwrap_or_default()
    };
    if let Err(why) = full_sync::check(variable) {
        println!("cargo::error={why}");
    }
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let directory = PathBuf::from(std::env::var_os("ROCKSDB_LIB_DIR").unwrap_or_default());
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let is_quick = name.starts_with("rocksdb-") && name.ends_with("-quick");
    if is_quick && std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_none() {
        println!(
            "cargo::error=ROCKSDB_LIB_DIR names the quick build's RocksDB library. For this \
             profile, run: export ROCKSDB_LIB_DIR=$(scripts/rocksdb.sh) ROCKSDB_STATIC=1"
        );
    }
}
