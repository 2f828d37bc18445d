//! The bytes that a corpus begins with: well-formed ones of every kind, and ones that are wrong in
//! a way that chance would hardly find.
//!
//! They are files in `tests/system/corpus` like those that were found, so that a fuzzer can read
//! them and a change of the format is seen as a change of files.

mod epochs;
mod examples;
mod fixtures;
mod frames;
mod messages;
mod redis;
mod repair;
mod session;
mod status;
mod stored;
mod strong;
mod survey;
mod texts;
mod watch;

/// Bytes to begin with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// Name of the decoder.
    pub decoder: &'static str,
    /// What it is; the name of its file.
    pub name: &'static str,
    pub bytes: Vec<u8>,
}

/// The seeds of all decoders.
pub fn all() -> Vec<Seed> {
    let mut seeds = Seeds::default();
    messages::add(&mut seeds);
    epochs::add(&mut seeds);
    status::add(&mut seeds);
    repair::add(&mut seeds);
    survey::add(&mut seeds);
    stored::add(&mut seeds);
    session::add(&mut seeds);
    strong::add(&mut seeds);
    texts::add(&mut seeds);
    frames::add(&mut seeds);
    watch::add(&mut seeds);
    redis::add(&mut seeds);
    seeds.list
}

/// Bytes that are too many to keep: each is one list of as many entries as fit. They show what an
/// entry takes in memory, which must not be much more than it has on the wire.
pub fn oversized() -> Vec<Seed> {
    let mut seeds = Seeds::default();
    messages::add_oversized(&mut seeds);
    epochs::add_oversized(&mut seeds);
    status::add_oversized(&mut seeds);
    repair::add_oversized(&mut seeds);
    survey::add_oversized(&mut seeds);
    seeds.list
}

#[derive(Default)]
struct Seeds {
    list: Vec<Seed>,
}

impl Seeds {
    fn add(&mut self, decoder: &'static str, name: &'static str, bytes: impl Into<Vec<u8>>) {
        let bytes = bytes.into();
        self.list.push(Seed {
            decoder,
            name,
            bytes,
        });
    }
}
