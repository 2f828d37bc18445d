//! What `docs/operations` shows of the output. Its examples are real ones, and stay so.

use std::path::Path;

/// Fails unless the guide shows this line. The cells of a table are two spaces apart here; there
/// they may have more room.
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
