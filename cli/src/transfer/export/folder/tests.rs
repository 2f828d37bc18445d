use super::*;
use bytes::Bytes;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

fn entry(key: &[u8], value: &[u8]) -> ScanEntry {
    let mut entry = ScanEntry::default();
    entry.key = Bytes::copy_from_slice(key);
    entry.value = Some(Bytes::copy_from_slice(value));
    entry.siblings = vec![Bytes::copy_from_slice(value)];
    entry
}

/// An export directory, next to a file that must stay unchanged.
struct Rig {
    around: TempDir,
    sink: FolderSink,
}

impl Rig {
    fn new(replace: bool) -> Self {
        let around = tempfile::tempdir().unwrap();
        std::fs::write(around.path().join("beside"), "untouched").unwrap();
        let sink = FolderSink::open(&around.path().join("out"), replace, true).unwrap();
        Self { around, sink }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.sink.path().join(name)
    }

    #[track_caller]
    fn write(&mut self, key: &[u8], value: &[u8]) {
        self.sink.write(&entry(key, value)).unwrap();
    }

    #[track_caller]
    fn left_out(&mut self, key: &[u8], expected: &str) {
        match self.sink.write(&entry(key, b"hostile")) {
            Err(WriteError::Skipped(why)) => assert!(why.contains(expected), "{why}"),
            done => panic!("{key:?}: {done:?}"),
        }
        let beside = std::fs::read_to_string(self.around.path().join("beside")).unwrap();
        assert_eq!(beside, "untouched");
        let names = std::fs::read_dir(self.around.path()).unwrap().count();
        assert_eq!(names, 2, "a file was created outside the export directory");
    }
}

#[test]
fn slashes_in_keys_create_directories() {
    let mut rig = Rig::new(false);
    let deep = ["d"; 1_000].join("/");
    for (key, value) in [
        (&b"a"[..], &b"1"[..]),
        (b"b/c/d", b"2"),
        (b"b/c/e", b""),
        (b"...", b"3"),
        (b"-rf ~;\n", b"4"),
        (b"b/.hidden", b"5"),
        (deep.as_bytes(), b"6"),
    ] {
        rig.write(key, value);
        let path = rig.sink.path().join(OsStr::from_bytes(key));
        assert_eq!(std::fs::read(path).unwrap(), value, "{key:?}");
    }
    rig.sink.sync().unwrap();
}

#[test]
fn key_that_is_not_a_safe_relative_path_is_skipped() {
    let mut rig = Rig::new(true);
    let outside = rig.around.path().join("escaped");
    for (key, expected) in [
        ("../beside", "`.` or `..` components"),
        ("a/../../beside", "`.` or `..` components"),
        ("..", "`.` or `..` components"),
        (".", "`.` or `..` components"),
        ("./a", "`.` or `..` components"),
        ("", "slash"),
        ("/", "slash"),
        ("a//b", "slash"),
        ("a/", "slash"),
        (outside.to_str().unwrap(), "slash"),
        ("a\0b", "zero byte"),
        (&"n".repeat(256), "255 bytes"),
        (&format!("{}/a", "n".repeat(256)), "255 bytes"),
    ] {
        rig.left_out(key.as_bytes(), expected);
    }
    rig.write("n".repeat(255).as_bytes(), b"v");
}

#[test]
fn symlinks_in_the_export_directory_are_not_followed() {
    let mut rig = Rig::new(true);
    let beside = rig.around.path().join("beside");
    symlink(rig.around.path(), rig.path("folder")).unwrap();
    symlink(&beside, rig.path("file")).unwrap();
    symlink(rig.around.path().join("nowhere"), rig.path("dangling")).unwrap();
    rig.left_out(b"folder/beside", "not a directory");
    rig.left_out(b"folder/new/deep", "not a directory");
    for key in ["file", "dangling", "folder"] {
        rig.write(key.as_bytes(), b"mine");
        let about = rig.path(key).symlink_metadata().unwrap();
        assert!(about.is_file(), "the link {key} was not replaced");
    }
    assert_eq!(std::fs::read_to_string(&beside).unwrap(), "untouched");
    assert!(!rig.around.path().join("nowhere").exists());
}

#[test]
fn key_whose_path_conflicts_with_another_is_skipped() {
    for replace in [false, true] {
        let mut rig = Rig::new(replace);
        rig.write(b"a", b"file");
        rig.left_out(b"a/b", "not a directory");
        rig.left_out(b"a/b/c", "not a directory");
        rig.write(b"d/e", b"file");
        rig.left_out(b"d", "a path prefix of other keys");
        assert_eq!(std::fs::read(rig.path("a")).unwrap(), b"file");
        assert_eq!(std::fs::read(rig.path("d/e")).unwrap(), b"file");
    }
}

#[test]
fn key_that_collides_on_a_case_insensitive_file_system_is_skipped() {
    let mut rig = Rig::new(true);
    rig.sink.exact_names = Some(HashMap::new());
    std::fs::write(rig.path("old"), "old").unwrap();
    rig.write(b"A", b"mine");
    rig.write(b"B/c", b"mine");
    // A case-insensitive file system already resolves these names, so creating them may fail.
    std::fs::hard_link(rig.path("A"), rig.path("a")).ok();
    std::fs::create_dir(rig.path("b")).ok();
    rig.left_out(b"a", "case-insensitive");
    rig.left_out(b"b/d", "case-insensitive");
    assert_eq!(std::fs::read(rig.path("A")).unwrap(), b"mine");
    rig.write(b"B/d", b"mine");
    rig.write(b"old", b"new");
    assert_eq!(std::fs::read(rig.path("old")).unwrap(), b"new");
}

#[test]
fn existing_file_is_replaced_only_on_request() {
    let mut rig = Rig::new(false);
    rig.write(b"a", b"long and old");
    rig.left_out(b"a", "this name already exists");
    assert_eq!(std::fs::read(rig.path("a")).unwrap(), b"long and old");
    let mut rig = Rig::new(true);
    rig.write(b"a", b"long and old");
    rig.write(b"a", b"new");
    assert_eq!(std::fs::read(rig.path("a")).unwrap(), b"new");
}
