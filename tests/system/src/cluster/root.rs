//! What takes root on this machine, and tests that go without it.

use rustix::process::geteuid;
use std::io::Write;

/// Environment variable that lets tests go without what takes root, where somebody else runs them.
/// Unset, such a test fails, and as root it always does, so that none is left out unnoticed.
const WITHOUT: &str = "ANNULET_TESTS_WITHOUT_ROOT";

/// A test cannot have what it needs: it goes without, if it may.
///
/// # Panics
/// If it may not.
pub fn go_without(what: &str, why: &str) {
    let is_allowed = std::env::var_os(WITHOUT).is_some();
    assert!(
        may_go_without(geteuid().is_root(), is_allowed),
        "no {what} can be made here: {why}. That takes root; who is not root can leave this test \
         out by {WITHOUT}=1"
    );
    // Of a test that passes, what it says by `eprintln!` is not shown.
    let said = writeln!(
        std::io::stderr(),
        "SKIPPED, as {WITHOUT} allows: no {what}: {why}"
    );
    said.expect("somebody listens");
}

fn may_go_without(is_root: bool, is_allowed: bool) -> bool {
    is_allowed && !is_root
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_not_root_can_leave_tests_out_and_has_to_say_so() {
        assert!(may_go_without(false, true));
        assert!(!may_go_without(false, false), "not unnoticed");
        assert!(!may_go_without(true, true), "root can have all of it");
        assert!(!may_go_without(true, false));
    }
}
