//! Runs every decoder of untrusted bytes against the corpus and seeded mutations of it.
//!
//! `MUTATIONS=n` sets the number of mutations per decoder, `SEED=n` the first seed, and
//! `TARGET=name` selects one decoder. A failure prints all three and the input.

#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

use annulet_simulator::tier::{by_tier, first_seed, number};
use annulet_tests::decoders::corpus::{self, Entry};
use annulet_tests::decoders::memory::{Counting, peak_of};
use annulet_tests::decoders::mutator::Mutator;
use annulet_tests::decoders::{DECODERS, Decoder, named, seeds};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The number of mutations that a thread claims at a time.
const BATCH: u64 = 2_000;
/// Each decoder must accept at least one in this many mutations, and reject at least as many.
const AT_LEAST_ONE_IN: u64 = 1_000;
/// The number of failures after which a run stops.
const FAILURES_MAX: usize = 10;
/// The size limit of the whole corpus, in bytes.
const CORPUS_BYTES_MAX: usize = 200 << 10;

#[test]
fn the_corpus_holds_every_seed() {
    let write = std::env::var_os("WRITE_SEEDS").is_some();
    for seeds::Seed {
        decoder,
        name,
        bytes,
    } in seeds::all()
    {
        if write {
            corpus::keep(decoder, name, &bytes).unwrap();
        }
        let entries = corpus::of(decoder).unwrap();
        let kept = entries.iter().find(|entry| entry.name == name);
        assert_eq!(
            kept.map(|entry| &entry.bytes),
            Some(&bytes),
            "tests/system/corpus/{decoder}/{name} differs: `make fuzz-seeds` writes it"
        );
    }
}

#[test]
fn corpus_has_a_directory_for_each_decoder_and_stays_small() {
    let mut names: Vec<_> = DECODERS.iter().map(|decoder| decoder.name).collect();
    names.sort_unstable();
    assert_eq!(corpus::directories().unwrap(), names);
    let entries = DECODERS.iter().flat_map(entries);
    let bytes: usize = entries.map(|entry| entry.bytes.len()).sum();
    assert!(bytes <= CORPUS_BYTES_MAX, "{bytes} bytes");
}

#[test]
fn every_decoder_withstands_its_corpus() {
    let mut failed = Vec::new();
    for decoder in DECODERS {
        let mut read = 0;
        let entries = entries(decoder);
        for Entry { name, bytes } in &entries {
            match attempt(decoder, bytes) {
                Ok(was_read) => read += usize::from(was_read),
                Err(why) => failed.push(format!(
                    "tests/system/corpus/{}/{name}: {why}",
                    decoder.name
                )),
            }
        }
        let name = decoder.name;
        let count = entries.len();
        assert!(read > 0, "{name}: nothing in its corpus is well-formed");
        assert!(read < count, "{name}: nothing in its corpus is malformed");
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn lists_of_many_short_entries_take_little_memory() {
    let mut failed = Vec::new();
    for seeds::Seed {
        decoder,
        name,
        bytes,
    } in seeds::oversized()
    {
        let decoder = named(decoder).expect("a seed names a decoder");
        match attempt(decoder, &bytes) {
            Ok(read) => println!("{}, {name}: decoded {read}", decoder.name),
            Err(why) => failed.push(format!("{name}: {why}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn every_decoder_withstands_mutations() {
    let first = first_seed();
    let count = number("MUTATIONS").unwrap_or(by_tier(5_000, 100_000));
    let only = std::env::var("TARGET").ok();
    let only = only.map(|name| named(&name).unwrap_or_else(|| panic!("no decoder {name}")));
    let corpora: Vec<_> = DECODERS
        .iter()
        .filter(|decoder| only.is_none_or(|only| only.name == decoder.name))
        .map(|decoder| (decoder, entries(decoder)))
        .collect();
    let runs: Vec<_> = corpora
        .iter()
        .map(|(decoder, corpus)| Run::new(decoder, corpus, first, first + count))
        .collect();
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| runs.iter().for_each(Run::help));
        }
    });
    let failed: Vec<_> = runs.iter().flat_map(Run::failures).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    for run in &runs {
        run.report(count);
    }
}

/// The mutations of one decoder, which many threads share.
struct Run<'a> {
    decoder: &'a Decoder,
    mutator: Mutator<'a>,
    next: AtomicU64,
    end: u64,
    read: AtomicU64,
    failed: Mutex<Vec<(u64, String)>>,
}

impl<'a> Run<'a> {
    fn new(decoder: &'a Decoder, corpus: &'a [Entry], first: u64, end: u64) -> Self {
        Self {
            decoder,
            mutator: Mutator::new(decoder.shape, corpus),
            next: AtomicU64::new(first),
            end,
            read: AtomicU64::new(0),
            failed: Mutex::new(Vec::new()),
        }
    }

    /// Claims and runs batches of mutations until none is left.
    fn help(&self) {
        while self.failed.lock().unwrap().len() < FAILURES_MAX {
            let first = self.next.fetch_add(BATCH, Ordering::Relaxed);
            if first >= self.end {
                return;
            }
            let mut read = 0;
            for seed in first..self.end.min(first + BATCH) {
                match attempt(self.decoder, &self.mutator.mutation(seed)) {
                    Ok(was_read) => read += u64::from(was_read),
                    Err(why) => self.failed.lock().unwrap().push((seed, why)),
                }
            }
            self.read.fetch_add(read, Ordering::Relaxed);
        }
    }

    /// Returns the first failures, each with a command that reproduces it.
    fn failures(&self) -> Vec<String> {
        let mut failed = self.failed.lock().unwrap().clone();
        failed.sort();
        failed.truncate(FAILURES_MAX);
        let describe = |(seed, why): (u64, String)| {
            let name = self.decoder.name;
            let bytes = self.mutator.mutation(seed);
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!(
                "{name}, seed {seed}: {why}\n\
                 replay: TARGET={name} SEED={seed} MUTATIONS=1 cargo nextest run --cargo-profile \
                 quick -p annulet-tests -E 'test(=every_decoder_withstands_mutations)'\n\
                 keep: echo {hex} | xxd -r -p >tests/system/corpus/{name}/NAME"
            )
        };
        failed.into_iter().map(describe).collect()
    }

    /// Prints the number of accepted mutations. Fails if almost none or almost all were accepted.
    fn report(&self, count: u64) {
        let name = self.decoder.name;
        let read = self.read.load(Ordering::Relaxed);
        println!("{name}: {read} of {count} mutations were accepted");
        let least = count / AT_LEAST_ONE_IN;
        assert!(
            read >= least,
            "{name}: only {read} of {count} were accepted"
        );
        let refused = count - read;
        assert!(
            refused >= least,
            "{name}: only {refused} of {count} were rejected"
        );
    }
}

#[test]
fn mutation_is_determined_by_its_seed() {
    for decoder in DECODERS {
        let corpus = entries(decoder);
        let mutator = Mutator::new(decoder.shape, &corpus);
        let mutations: Vec<_> = (0..100).map(|seed| mutator.mutation(seed)).collect();
        let again = Mutator::new(decoder.shape, &corpus);
        assert!((0..100).all(|seed| mutations[seed as usize] == again.mutation(seed)));
        let is_new = |bytes: &&Vec<u8>| corpus.iter().all(|entry| entry.bytes != **bytes);
        let new = mutations.iter().filter(is_new).count();
        assert!(new >= 50, "{}: {new} of 100 are new", decoder.name);
    }
}

#[test]
fn counting_allocator_reports_peak_memory() {
    let (kept, peak) = peak_of(|| {
        drop(vec![1u8; 1_000_000]);
        vec![2u8; 1_000]
    });
    assert_eq!(kept.len(), 1_000);
    assert!((1_000_000..1_010_000).contains(&peak), "{peak}");
    let (_, peak) = peak_of(|| drop(kept));
    assert_eq!(peak, 0);
}

/// Returns a decoder's corpus, which must not be empty.
fn entries(decoder: &Decoder) -> Vec<Entry> {
    let entries = corpus::of(decoder.name).unwrap();
    assert!(
        !entries.is_empty(),
        "tests/system/corpus/{} is empty",
        decoder.name
    );
    entries
}

/// Runs a decoder on the bytes, and turns a panic into an error with its message.
fn attempt(decoder: &Decoder, bytes: &[u8]) -> Result<bool, String> {
    catch_unwind(AssertUnwindSafe(|| decoder.read(bytes))).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        text.unwrap_or_else(|| "the decoder panicked, see above".into())
    })
}
