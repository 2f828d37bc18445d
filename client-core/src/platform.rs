//! Everything that differs between operating systems.

use std::io::{self, IoSlice};
use std::path::Path;
use tokio::net::TcpStream;

/// Microseconds on a monotonic clock that, unlike `Instant`, runs while the machine is suspended.
#[cfg(unix)]
pub(crate) fn boot_us() -> u64 {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let now = clock_gettime(ClockId::Boottime);
    // On Apple's systems this clock counts sleep, and the one behind `Instant` does not.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000
}

/// On Windows, `Instant` counts suspension.
#[cfg(not(unix))]
#[expect(clippy::disallowed_methods, reason = "this is a clock of the client")]
pub(crate) fn boot_us() -> u64 {
    use std::{sync::LazyLock, time::Instant};
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    STARTED.elapsed().as_micros() as u64
}

/// The process's soft limit on open files.
#[cfg(unix)]
pub(crate) fn files_max() -> u64 {
    use rustix::process::{Resource, getrlimit};
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Windows has no such limit for sockets.
#[cfg(not(unix))]
pub(crate) fn files_max() -> u64 {
    u64::MAX
}

/// A non-blocking vectored write.
#[cfg(target_os = "linux")]
pub(crate) fn send(socket: &TcpStream, buffers: &[IoSlice<'_>]) -> io::Result<usize> {
    use nix::sys::socket::{MsgFlags, sendmsg};
    use std::os::fd::AsRawFd;
    socket.try_io(tokio::io::Interest::WRITABLE, || {
        let descriptor = socket.as_raw_fd();
        let sent = sendmsg::<()>(descriptor, buffers, &[], MsgFlags::MSG_NOSIGNAL, None);
        Ok(sent?)
    })
}

/// On other systems, the runtime disables SIGPIPE on its sockets, or there are no signals.
#[cfg(not(target_os = "linux"))]
pub(crate) fn send(socket: &TcpStream, buffers: &[IoSlice<'_>]) -> io::Result<usize> {
    socket.try_write_vectored(buffers)
}

/// Whether a profile found by searching may have been planted by another user.
#[cfg(unix)]
pub(crate) fn may_be_planted(profile: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let look = |path: Option<&Path>| path?.symlink_metadata().ok();
    let directory = profile.parent();
    match (look(directory), look(directory.and_then(Path::parent))) {
        (Some(directory), Some(place)) => {
            let user = nix::unistd::geteuid().as_raw();
            is_untrusted(directory.uid(), place.mode(), user)
        }
        _ => false,
    }
}

/// On Windows, any user can create a directory at the root of a drive, and the standard library
/// cannot tell a file's owner. So only the user's own directories and the current one are trusted.
#[cfg(not(unix))]
pub(crate) fn may_be_planted(profile: &Path) -> bool {
    let is_own = directories::BaseDirs::new().is_some_and(|own| {
        profile.starts_with(own.home_dir()) || profile.starts_with(own.config_dir())
    });
    !is_own && profile.ancestors().nth(2) != std::env::current_dir().ok().as_deref()
}

/// What is wrong with such a profile.
pub(crate) const PLANTED: &str = if cfg!(unix) {
    "belongs to another user and is in a world-writable directory"
} else {
    "is outside your home directory and above the current one, where any user could have put it"
};

/// Whether `user` should distrust what `owner` has put in a directory with this mode. In a
/// world-writable directory, any user can plant a profile that programs in its subdirectories find.
/// That profile would choose where their data goes, and which file the view overwrites.
#[cfg(unix)]
fn is_untrusted(owner: u32, mode: u32, user: u32) -> bool {
    mode & 0o002 != 0 && owner != user && owner != 0
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn another_users_profile_in_a_world_writable_directory_is_untrusted() {
        let root = 0;
        let us = 1_000;
        let other = 1_001;
        let temporary = 0o41777;
        let own = 0o40755;
        assert!(is_untrusted(other, temporary, us));
        assert!(is_untrusted(other, temporary, root));
        assert!(!is_untrusted(us, temporary, us));
        assert!(!is_untrusted(root, temporary, us));
        assert!(
            !is_untrusted(other, own, us),
            "a folder that is shared on purpose"
        );
    }

    /// The uptime includes suspension, and has a resolution of 10 ms.
    #[test]
    #[cfg(target_os = "linux")]
    fn the_near_cache_clock_is_not_behind_the_uptime() {
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
        let seconds: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
        assert!(boot_us() + 10_000 >= (seconds * 1e6) as u64);
    }
}
