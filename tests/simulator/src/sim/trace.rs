//! The trace of a run. It is always hashed, and kept as text only if tracing is enabled.

/// Lines are truncated because values are long and uninformative.
const LINE_CHARACTERS_MAX: usize = 500;

/// The hash and the optional text of one run.
#[derive(Debug)]
pub(crate) struct Trace {
    enabled: bool,
    lines: Vec<String>,
    hash: u64,
}

impl Trace {
    pub(crate) fn new(enabled: bool) -> Self {
        Self {
            enabled,
            lines: Vec::new(),
            hash: 0xcbf2_9ce4_8422_2325,
        }
    }

    /// Mixes numbers that identify an event into the hash.
    pub(crate) fn mix(&mut self, numbers: &[u64]) {
        for number in numbers {
            let mixed = (self.hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            self.hash = mixed ^ (mixed >> 29);
        }
    }

    /// Adds a line, which is formatted only if tracing is enabled.
    pub(crate) fn line(&mut self, now_us: u64, text: impl FnOnce() -> String) {
        if self.enabled {
            let ms = now_us / 1_000;
            let us = now_us % 1_000;
            let mut text = text();
            if let Some((end, _)) = text.char_indices().nth(LINE_CHARACTERS_MAX) {
                text.truncate(end);
                text.push_str(" ...");
            }
            self.lines.push(format!("{ms:>6}.{us:03} {text}"));
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn take(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }
}
