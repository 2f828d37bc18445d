//! What `docs/operations` shows of the output. Its examples are real ones, and stay so.

const GUIDE: &str = concat!(
    include_str!("../../../../docs/operations/scaling.md"),
    include_str!("../../../../docs/operations/troubleshooting.md"),
);

/// Fails unless the guide shows this line. The cells of a table are two spaces apart here; there
/// they may have more room.
#[track_caller]
pub(super) fn expect_shown(printed: &str) {
    let narrow = |line: &str| {
        let cells = line.split("  ").map(str::trim);
        let cells: Vec<_> = cells.filter(|cell| !cell.is_empty()).collect();
        cells.join("  ")
    };
    assert!(
        GUIDE.lines().any(|line| narrow(line) == printed),
        "docs/operations shows no line `{printed}`"
    );
}
