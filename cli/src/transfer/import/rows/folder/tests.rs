use super::*;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

fn directory(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (path, content) in files {
        let path = directory.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
    directory
}

/// Formats each valid row as `key=value` and each invalid one as `path! why`.
fn read(mut rows: FolderRows) -> Vec<String> {
    let mut read = Vec::new();
    while let Some(row) = rows.next() {
        read.push(match row {
            Ok(row) => {
                assert_eq!(row.lifetime, Lifetime::Unspecified);
                let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                format!("{}={}", text(&row.key), text(&row.value))
            }
            Err(broken) => format!("{}! {}", broken.position, broken.why),
        });
    }
    read
}

fn after(directory: &TempDir, done: &'static str) -> Vec<String> {
    let mut rows = FolderRows::new(directory.path(), "").unwrap();
    rows.skip_to(Some(done.into()));
    read(rows)
}

#[test]
fn files_become_rows_in_path_component_order() {
    let directory = directory(&[
        ("b", "4"),
        ("a-b", "3"),
        ("a/z", "2"),
        ("a/b/c", "1"),
        (".hidden", ""),
        ("a/\n", "0"),
    ]);
    std::fs::create_dir_all(directory.path().join("empty/deep")).unwrap();
    let rows = read(FolderRows::new(directory.path(), "p:").unwrap());
    assert_eq!(
        rows,
        [
            "p:.hidden=",
            "p:a/\n=0",
            "p:a/b/c=1",
            "p:a/z=2",
            "p:a-b=3",
            "p:b=4"
        ]
    );
}

#[test]
fn directory_import_resumes_after_any_path() {
    let files = ["a/b/c", "a/b/d", "a/z", "a-b", "b"];
    let directory = directory(&files.map(|path| (path, "v")));
    for (at, done) in files.into_iter().enumerate() {
        let left: Vec<String> = files[at + 1..]
            .iter()
            .map(|path| format!("{path}=v"))
            .collect();
        assert_eq!(after(&directory, done), left, "{done}");
    }
    assert_eq!(
        after(&directory, "a/b"),
        files.map(|path| format!("{path}=v"))
    );
    assert_eq!(
        after(&directory, "a/bb"),
        ["a/z=v", "a-b=v", "b=v"],
        "the resume path no longer exists"
    );
    assert!(after(&directory, "c").is_empty());
}

#[test]
fn symlinks_pipes_and_oversized_files_are_reported_as_invalid() {
    let directory = directory(&[("a", "1"), ("d/file", "2"), ("z", "3")]);
    let at = |name: &str| directory.path().join(name);
    symlink(at("d"), at("link-to-folder")).unwrap();
    symlink(at("a"), at("link-to-file")).unwrap();
    let made = std::process::Command::new("mkfifo")
        .arg(at("pipe"))
        .status();
    assert!(made.unwrap().success());
    let long = std::fs::File::create(at("long")).unwrap();
    long.set_len(VALUE_BYTES_MAX as u64 + 1).unwrap();
    let rows = read(FolderRows::new(directory.path(), "").unwrap());
    let expected = [
        "a=1",
        "d/file=2",
        "link-to-file! it is a symbolic link",
        "link-to-folder! it is a symbolic link",
        "long! it is longer than 67108864 bytes",
        "pipe! it is neither a regular file nor a directory",
        "z=3",
    ];
    assert_eq!(rows.len(), expected.len(), "{rows:?}");
    for (row, expected) in rows.iter().zip(expected) {
        assert!(row.starts_with(expected), "{row}");
    }
}

#[test]
fn path_that_exceeds_the_key_limit_is_reported() {
    let directory = directory(&[("abc", "v"), ("deep/er", "v")]);
    let prefix = "p".repeat(KEY_BYTES_MAX - 3);
    let rows = read(FolderRows::new(directory.path(), &prefix).unwrap());
    assert_eq!(rows[0], format!("{prefix}abc=v"));
    assert!(
        rows[1].starts_with("deep! its key would be longer"),
        "{}",
        rows[1]
    );
    assert_eq!(rows.len(), 2);
}

#[test]
fn path_that_is_not_a_directory_is_rejected() {
    let directory = directory(&[("file", "v")]);
    for name in ["missing", "file"] {
        let error = FolderRows::new(&directory.path().join(name), "")
            .err()
            .unwrap();
        assert!(error.starts_with("cannot be listed"), "{error}");
    }
}
