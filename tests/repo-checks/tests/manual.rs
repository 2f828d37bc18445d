//! `docs/README.md` is the site's table of contents, so a page that it omits is not published.

use std::path::{Path, PathBuf};

#[test]
fn the_index_lists_every_page_once() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let index = docs.join("README.md");
    let text = std::fs::read_to_string(&index).expect("the index is readable");
    let listed: Vec<PathBuf> = text
        .lines()
        .filter_map(|line| {
            let (_, rest) = line.trim_start().strip_prefix("- [")?.split_once("](")?;
            Some(docs.join(rest.split_once(')')?.0))
        })
        .collect();
    let mut wrong = pages(&docs);
    assert!(wrong.contains(&index), "no pages found in {docs:?}");
    // The command reference lists its own generated pages.
    wrong.retain(|page| !page.starts_with(docs.join("reference/cli")));
    wrong.retain(|page| *page != index && listed.iter().filter(|item| *item == page).count() != 1);
    assert!(
        wrong.is_empty(),
        "docs/README.md needs exactly one list item for each of {wrong:#?}"
    );
}

fn pages(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("the directory is readable") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}
