//! Atomic replacement of files: the profile and the view cache.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Replaces a file atomically, keeping its permissions. If `path` is a symbolic link, its target is
/// replaced. With `sync`, the contents are fsynced before the rename.
pub(crate) fn replace(path: &Path, contents: &[u8], sync: bool) -> io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let old = fs::metadata(&path).ok();
    if old.as_ref().is_some_and(|old| !old.is_file()) {
        // Never rename over a special file such as `/dev/null`.
        return fs::write(path, contents);
    }
    // `File::create_new` gives a new file the usual permissions, instead of the owner's only.
    let mut new = tempfile::Builder::new()
        .prefix(path.file_name().unwrap_or_default())
        .suffix(".new")
        .make_in(path.parent().unwrap_or(&path), |new| File::create_new(new))?;
    if let Some(old) = old {
        new.as_file().set_permissions(old.permissions())?;
    }
    new.as_file_mut().write_all(contents)?;
    if sync {
        new.as_file().sync_all()?;
    }
    new.persist(&path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(unix)]
    fn replace_follows_a_symlink_and_keeps_the_permissions() {
        use std::os::unix::fs::{PermissionsExt, symlink};
        let directory = tempfile::tempdir().unwrap();
        let [path, link] = ["profile.toml", "link"].map(|name| directory.path().join(name));
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("profile.toml", &link).unwrap();
        replace(&link, b"new", true).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o640);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }

    #[test]
    fn failed_overwrite_keeps_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        // The name of the temporary file would be too long.
        let path = directory.path().join("p".repeat(255));
        fs::write(&path, "old").unwrap();
        assert!(replace(&path, b"new", true).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
    }

    #[test]
    fn concurrent_replacements_in_one_process_are_atomic() {
        let directory = tempfile::tempdir().unwrap();
        let path = &directory.path().join("view.cache");
        let views = &[vec![1u8; 1 << 16], vec![2; 1 << 17]];
        std::thread::scope(|scope| {
            for view in views {
                scope.spawn(move || {
                    for _ in 0..1_000 {
                        replace(path, view, false).unwrap();
                        assert!(views.contains(&fs::read(path).unwrap()));
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
