//! Checks that the example output in `docs/operations` matches the real output.

use std::path::Path;

/// Panics unless the guide contains this line. Separate table cells in `printed` with two spaces;
/// the guide may use more.
#[track_caller]
pub(super) fn expect_shown(printed: &str) {
    let narrow = |line: &str| {
        let cells = line.split("  ").map(str::trim);
        let cells: Vec<_> = cells.filter(|cell| !cell.is_empty()).collect();
        cells.join("  ")
    };
    let guide = pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operations"));
    assert!(
        guide.lines().any(|line| narrow(line) == printed),
        "docs/operations shows no line `{printed}`"
    );
}

fn pages(path: &Path) -> String {
    match path.read_dir() {
        Ok(entries) => entries
            .flatten()
            .map(|entry| pages(&entry.path()))
            .collect(),
        Err(_) => std::fs::read_to_string(path).unwrap_or_default(),
    }
}
