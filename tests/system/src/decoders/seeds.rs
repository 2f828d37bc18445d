//! The initial corpus: valid inputs of every kind, and invalid ones that random mutation is
//! unlikely to find.
//!
//! Seeds are stored in `tests/system/corpus` with the fuzzer's findings, so that the fuzzer can
//! read them and a format change shows up as changed files.

mod bucket_moves;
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

/// One input of the initial corpus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The name of the decoder.
    pub decoder: &'static str,
    /// The name of its file, which describes the input.
    pub name: &'static str,
    pub bytes: Vec<u8>,
}

/// The seeds of all decoders.
pub fn all() -> Vec<Seed> {
    let mut seeds = Seeds::default();
    messages::add(&mut seeds);
    epochs::add(&mut seeds);
    bucket_moves::add(&mut seeds);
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

/// Inputs that are too large to store in the corpus. Each is one list with as many entries as fit.
/// They check that a decoded entry is not much larger than its encoding.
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
