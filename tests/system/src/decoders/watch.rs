//! Checks of the decoders of change polls and their replies.

use super::messages::round_trip;
use annulet_protocol::route::Message as _;
use annulet_protocol::watch::{CHANGES_MAX, ChangePoll, KEYS_MAX, Notices};

pub(super) fn poll(bytes: &[u8]) -> bool {
    round_trip(bytes, ChangePoll::decode)
        .inspect(|poll| assert!(poll.keys.len() <= KEYS_MAX))
        .is_some()
}

pub(super) fn notices(bytes: &[u8]) -> bool {
    round_trip(bytes, Notices::decode)
        .inspect(|notices| assert!(notices.keys.len() <= CHANGES_MAX))
        .is_some()
}
