//! Property: each row of a malformed file is read under its own key, or its line is reported.

use super::shape;
use crate::transfer::import::rows::{Position, Rows};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::io::Cursor;

#[test]
fn every_row_of_a_table_is_read_or_reported() {
    for_each_seed(|random| {
        let delimiter = pick(random, &[",", ";", "\t", "|", ", "]);
        let columns = random.random_range(2..5);
        let header = ["id", "a", "b", "c"][..columns].join(delimiter);
        let mut file = File::new(&format!("{header}\n"), random);
        for number in 0..random.random_range(1..=ROWS_MAX) {
            let mut fields = vec![format!("k{number}")];
            for _ in 1..columns {
                fields.push(pick(random, &VALID_FIELDS).to_owned());
            }
            if file.damages(random) {
                fields[random.random_range(1..columns)] = pick(random, &STRAY_FIELDS).to_owned();
            }
            let quote = if file.damages(random) { "\"" } else { "" };
            file.push(&format!("{quote}{}\n", fields.join(delimiter)));
            if file.damages(random) {
                file.text += pick(random, &["\n", "  \n", &format!("{header}\n")]);
            }
        }
        let text = file.text.replace('\n', pick(random, &["\n", "\r\n", "\r"]));
        file.check(Rows::csv(Cursor::new(text), shape("id", None)).unwrap())
    });
}

#[test]
fn every_json_object_is_read_or_reported() {
    for_each_seed(|random| {
        let (open, comma, close) = pick(random, &[("", "", ""), ("[\n", ",", "]")]);
        let gap = pick(random, &["", "\n"]);
        let mut file = File::new(open, random);
        for number in 0..random.random_range(1..=ROWS_MAX) {
            let key = format!("\"id\":\"k{number}\"");
            let value = pick(random, &JSON_VALUES);
            let mut tokens = ["{", gap, &key, ",", "\"v\":", value, gap, "}", comma, "\n"];
            while file.damages(random) {
                let at = pick(random, &[0, 0, 3, 5, 7, 7, 8, 9]);
                tokens[at] = pick(random, &["", "", "", ",", "\"", "{", "}", "[", "]", "#"]);
            }
            file.push(&tokens.concat());
        }
        file.text += close;
        let text = file.text.replace('\n', pick(random, &["\n", "\r\n"]));
        file.check(Rows::jsonl(Cursor::new(text), shape("id", None)).unwrap())
    });
}

fn for_each_seed(case: impl Fn(&mut ChaCha8Rng) -> Result<(), String>) {
    let setting = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let first = setting("FIRST_SEED").unwrap_or(0);
    for seed in first..first + setting("SEEDS").unwrap_or(3_000) {
        if let Err(why) = case(&mut ChaCha8Rng::seed_from_u64(seed)) {
            panic!("FIRST_SEED={seed}: {why}");
        }
    }
}

fn pick<T: Copy>(random: &mut ChaCha8Rng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

struct File {
    text: String,
    /// The line of each row's key. The keys are `k0`, `k1` and so on.
    lines: Vec<u64>,
    corruption_chance: f64,
    is_corrupt: bool,
}

impl File {
    fn new(start: &str, random: &mut ChaCha8Rng) -> Self {
        Self {
            text: start.to_owned(),
            lines: Vec::new(),
            corruption_chance: pick(random, &[0.05, 0.2, 0.5]),
            is_corrupt: false,
        }
    }

    fn damages(&mut self, random: &mut ChaCha8Rng) -> bool {
        let damages = random.random_bool(self.corruption_chance);
        self.is_corrupt |= damages;
        damages
    }

    fn push(&mut self, row: &str) {
        self.text += row;
        let before_key = self.text.rsplit_once('k').unwrap().0;
        self.lines.push(before_key.matches('\n').count() as u64 + 1);
    }

    fn check(&self, mut rows: Rows) -> Result<(), String> {
        let mut keys = Vec::new();
        let mut reported = Vec::new();
        let span = |position: &Position| match *position {
            Position::Line(line) => line..=line,
            Position::Lines(first, last) => first..=last,
            Position::File(_) | Position::Key(_) => unreachable!(),
        };
        while let Some(item) = rows.next() {
            let warnings = rows.take_warnings().messages().concat();
            match item {
                Ok(row) => {
                    if warnings.contains(&format!("({})", row.position)) {
                        reported.push(span(&row.position));
                    }
                    keys.push(row.key);
                }
                Err(broken) if broken.is_last => {
                    reported.push(*span(&broken.position).start()..=u64::MAX);
                    break;
                }
                Err(broken) => reported.push(span(&broken.position)),
            }
        }
        for (number, line) in self.lines.iter().enumerate() {
            // Stray quotes within one line can extend the key, but lose no row.
            let key = format!("p:k{number}");
            let is_read = keys.iter().any(|read| read.starts_with(key.as_bytes()));
            let is_excused = self.is_corrupt && reported.iter().any(|span| span.contains(line));
            if !is_read && !is_excused {
                return Err(format!("line {line} is lost:\n{}", self.text));
            }
        }
        Ok(())
    }
}

/// With one digit, no key is a prefix of another.
const ROWS_MAX: usize = 10;
const VALID_FIELDS: [&str; 8] = [
    "x",
    "",
    "3\"",
    "3\" x",
    "\"\"",
    "\"x,;|\"",
    "\"x\"\"y\"",
    "\"x\ny\"",
];
const STRAY_FIELDS: [&str; 6] = ["\"", "\"x", "\"x\" y", "\"x\\\"y\"", "\"x\\\"\"", "\"\"\""];
const JSON_VALUES: [&str; 4] = ["1", "\"x\"", "\"}\\\"]\"", "[{},2]"];
