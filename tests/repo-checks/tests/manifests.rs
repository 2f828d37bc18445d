//! Manifests that repeat another one, or that a registry reads.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// npm reads the manifest of a git dependency only from the root of its repository.
#[test]
fn the_root_npm_manifest_describes_the_node_package() {
    let read = |path| std::fs::read_to_string(root().join(path)).unwrap();
    let at_root: Value = serde_json::from_str(&read("package.json")).unwrap();
    let moved = read("bindings/node/package.json").replace(": \"./", ": \"./bindings/node/");
    let package: Value = serde_json::from_str(&moved).unwrap();
    for (field, value) in package.as_object().unwrap() {
        if !["files", "devDependencies"].contains(&field.as_str()) {
            assert_eq!(&at_root[field], value, "{field} in package.json");
        }
    }
}

/// crates.io refuses a crate without these, which a dry run does not show.
#[test]
fn every_published_crate_has_a_description_and_a_licence() {
    let output = Command::new(env!("CARGO"))
        .current_dir(root())
        .args(["metadata", "--offline", "--no-deps", "--format-version=1"])
        .output()
        .unwrap();
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let crates = metadata["packages"].as_array().unwrap().iter();
    let published: Vec<_> = crates.filter(|it| it["publish"].is_null()).collect();
    assert!(published.len() > 5, "{published:?}");
    for package in published {
        let manifest = Path::new(package["manifest_path"].as_str().unwrap());
        let is_complete = package["description"].is_string()
            && package["license"].is_string()
            && manifest.with_file_name("LICENSE").is_file();
        assert!(is_complete, "{}", manifest.display());
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .unwrap()
}
