//! Every decoder of bytes from the network, a file or a user, and the properties it must have.
//!
//! [`DECODERS`] is the only list of them. `tests/system/tests/hostile_bytes.rs` replays the corpus
//! and seeded mutations against it, and `tests/fuzz/` runs it under a coverage-guided fuzzer.
//! Besides the absence of panics, each check asserts that decoded values round-trip, that limits
//! hold, and that memory use is proportional to the input.
//!
//! # Layout
//! - `messages`, `epochs`, `status`, `stored`, `texts`, `redis`: the checks
//! - [`corpus`]: the inputs stored in `tests/system/corpus`; [`seeds`]: generated inputs
//! - [`mutator`]: mutations of those inputs
//! - [`memory`]: the peak memory use of a check

pub mod corpus;
mod epochs;
mod frames;
pub mod memory;
mod messages;
pub mod mutator;
mod redis;
pub mod seeds;
mod status;
mod stored;
mod texts;
mod watch;

/// A decoder and its check.
#[derive(Debug)]
pub struct Decoder {
    /// The decoder's name, which is also its directory in `tests/system/corpus`.
    pub name: &'static str,
    /// The input format, which selects the mutations.
    pub shape: Shape,
    check: fn(&[u8]) -> bool,
}

/// The format of a decoder's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// MessagePack maps.
    Message,
    /// Fixed-width numbers.
    Fixed,
    /// Text.
    Text,
}

/// Every decoder of untrusted bytes.
pub const DECODERS: &[Decoder] = &[
    Decoder::new("request", Shape::Message, messages::request),
    Decoder::new("reply", Shape::Message, messages::reply),
    Decoder::new("frames", Shape::Fixed, frames::stream),
    Decoder::new("failure", Shape::Message, messages::failure),
    Decoder::new("hello", Shape::Message, messages::heartbeat),
    Decoder::new("view", Shape::Message, messages::view),
    Decoder::new("epoch_record", Shape::Message, epochs::record),
    Decoder::new("chain_request", Shape::Message, epochs::request),
    Decoder::new("chain_reply", Shape::Message, epochs::reply),
    Decoder::new("deltas", Shape::Message, epochs::deltas),
    Decoder::new("bucket_request", Shape::Message, epochs::bucket_request),
    Decoder::new("bucket_reply", Shape::Message, epochs::bucket_reply),
    Decoder::new("member_request", Shape::Message, epochs::member_request),
    Decoder::new("member_reply", Shape::Message, epochs::member_reply),
    Decoder::new("recover_request", Shape::Message, epochs::recover_request),
    Decoder::new("recover_reply", Shape::Message, epochs::recover_reply),
    Decoder::new("hints_report", Shape::Message, messages::hints_report),
    Decoder::new(
        "quarantine_request",
        Shape::Message,
        status::quarantine_request,
    ),
    Decoder::new("quarantine_reply", Shape::Message, status::quarantine_reply),
    Decoder::new("top_keys", Shape::Message, status::top_keys),
    Decoder::new("change_poll", Shape::Message, watch::poll),
    Decoder::new("notices", Shape::Message, watch::notices),
    Decoder::new("status_report", Shape::Message, status::report),
    Decoder::new("stop_reply", Shape::Message, status::stop_reply),
    Decoder::new("compact_reply", Shape::Message, status::compact_reply),
    Decoder::new("repair_report", Shape::Message, status::repair_report),
    Decoder::new("repair_request", Shape::Message, status::repair_request),
    Decoder::new("full_repair", Shape::Message, status::full_repair),
    Decoder::new("survey_request", Shape::Message, status::survey_request),
    Decoder::new("survey_reply", Shape::Message, status::survey_reply),
    Decoder::new("summary", Shape::Message, status::summary),
    Decoder::new("siblings", Shape::Message, messages::siblings),
    Decoder::new("session", Shape::Message, messages::session),
    Decoder::new("set", Shape::Message, messages::set),
    Decoder::new("counter", Shape::Message, messages::counter),
    Decoder::new("stored_record", Shape::Fixed, stored::record),
    Decoder::new("stored_value", Shape::Fixed, stored::value),
    Decoder::new("stored_siblings", Shape::Message, stored::siblings),
    Decoder::new("stored_register", Shape::Fixed, stored::register),
    Decoder::new("log", Shape::Fixed, stored::log),
    Decoder::new("kept_record", Shape::Message, stored::kept),
    Decoder::new("tally", Shape::Fixed, stored::tally),
    Decoder::new("storage_key", Shape::Fixed, stored::key),
    Decoder::new("level", Shape::Text, texts::level),
    Decoder::new("cluster_id", Shape::Text, texts::cluster_id),
    Decoder::new("node_id", Shape::Text, texts::node_id),
    Decoder::new("cluster_file", Shape::Text, texts::cluster_file),
    Decoder::new("server_config", Shape::Text, texts::server_config),
    Decoder::new("profile", Shape::Text, texts::profile),
    Decoder::new("history", Shape::Text, texts::history),
    Decoder::new("redis_requests", Shape::Text, redis::requests),
];

/// Looks up a decoder by name.
pub fn named(name: &str) -> Option<&'static Decoder> {
    DECODERS.iter().find(|decoder| decoder.name == name)
}

impl Decoder {
    const fn new(name: &'static str, shape: Shape, check: fn(&[u8]) -> bool) -> Self {
        Self { name, shape, check }
    }

    /// Decodes the bytes and checks the decoder's properties. Returns whether they decoded.
    ///
    /// # Panics
    /// If a property is violated, which is a bug in the decoder.
    pub fn read(&self, bytes: &[u8]) -> bool {
        let (read, peak) = memory::peak_of(|| (self.check)(bytes));
        let most = self.memory_bytes_max(bytes.len());
        assert!(
            peak <= most,
            "{}: {} bytes took {peak} bytes of memory, at most {most} are allowed",
            self.name,
            bytes.len()
        );
        read
    }

    /// The memory limit for checking an input of this length. A check holds two decoded copies
    /// and their encoding. A declared length that exceeds the input must not cause allocation.
    pub fn memory_bytes_max(&self, length: usize) -> usize {
        match self.shape {
            // serde preallocates up to 1 MiB for a declared list, once per nesting level. A
            // one-byte id decodes to eight bytes, and a growing list is briefly held twice.
            Shape::Message => (4 << 20) + 32 * length,
            // A log operation of about ten bytes decodes to 32, in a preallocated list.
            Shape::Fixed => (8 << 10) + 8 * length,
            // The TOML parser continues after an error and may record one per byte. Checking a
            // cluster file also builds its view.
            Shape::Text => (64 << 10) + 1_024 * length,
        }
    }
}
