//! Small disks: a fixed-size tmpfs, mounted on a node's data directory.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A mounted filesystem. Dropping it unmounts it.
#[derive(Debug)]
pub struct Disk {
    at: PathBuf,
}

impl Disk {
    /// Creates the directory and mounts a filesystem of `bytes` bytes on it.
    ///
    /// # Errors
    /// The system's error message, for example if the user may not mount.
    pub fn mount(at: &Path, bytes: u64) -> Result<Self, String> {
        std::fs::create_dir_all(at).map_err(|error| error.to_string())?;
        let size = format!("size={bytes}");
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(at))?;
        Ok(Self { at: at.to_owned() })
    }

    /// Takes all but `bytes` of the free space with one file, and returns the file's path.
    pub fn leave_free(&self, bytes: u64) -> PathBuf {
        let path = self.at.join("other-data");
        let file = std::fs::File::create(&path).expect("makes a file");
        let length = self.free_bytes() - bytes;
        fallocate(&file, FallocateFlags::empty(), 0, length).expect("allocates");
        path
    }

    /// The bytes that can still be written.
    pub fn free_bytes(&self) -> u64 {
        let found = statvfs(&self.at).expect("measures the disk");
        found.f_bavail * found.f_frsize
    }

    /// Fills the disk completely with one file, and returns the file's path.
    pub fn fill(&self) -> PathBuf {
        let path = self.at.join("other-data");
        let mut file = std::fs::File::create(&path).expect("makes a file");
        let mut zeros = std::io::repeat(0);
        let full = std::io::copy(&mut zeros, &mut file).expect_err("the disk fills up");
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull, "{full}");
        path
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A process that still uses the filesystem keeps running in the detached mount.
        let _ = run(Command::new("umount").arg("--lazy").arg(&self.at));
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}
