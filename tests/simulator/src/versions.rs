//! Messages of other Annulet versions, with more or fewer fields than this version writes.
//!
//! Such messages are synthesized: a message is parsed as an untyped tree, changed, and encoded
//! again. `tests/system/tests/versions.rs` feeds them to every decoder, and the simulator uses them
//! to run nodes and clients of two versions together.

/// A message, or a part of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tree {
    /// Named entries.
    Map(Vec<(String, Tree)>),
    /// A sequence.
    List(Vec<Tree>),
    /// An enum variant's name, or any other string.
    Text(String),
    /// Any other value, in its encoded form.
    Other(Vec<u8>),
}

/// Fields that hold an enum: a map with one entry, whose key names the variant.
const KINDS: &[&str] = &[
    "answer",
    "command",
    "operations",
    "outcome",
    "question",
    "repair",
    "results",
    "topic",
];

/// Like `KINDS`, for the lists of changes in an epoch record. Elsewhere, fields with these names
/// hold other types.
const KINDS_OF_RECORDS: &[&str] = &[
    "epoch_record.buckets",
    "epoch_record.members",
    "epoch_record.auto_remove",
];

/// Values that a later version may put in an unknown field.
pub const NEWS: &[&[u8]] = &[
    b"\xc0",
    b"\xc3",
    b"\x07",
    b"\xff",
    b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xcb\x3f\xf8\x00\x00\x00\x00\x00\x00",
    b"\xa3new",
    b"\xc4\x03new",
    b"\x92\x07\x90",
    b"\x82\xa3new\x81\xa3new\xc0\xa4time\x91\x80",
];

impl Tree {
    /// Parses a message. Returns `None` if it is malformed or uses a type that Annulet does not.
    pub fn read(mut bytes: &[u8]) -> Option<Self> {
        let tree = Self::take(&mut bytes)?;
        bytes.is_empty().then_some(tree)
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let whole = *bytes;
        let marker = *bytes.split_off_first()?;
        let content = match marker {
            0x80..=0x8f => return Self::take_map(bytes, usize::from(marker & 0x0f)),
            0x90..=0x9f => return Self::take_list(bytes, usize::from(marker & 0x0f)),
            0xa0..=0xbf => return take_text(bytes, usize::from(marker & 0x1f)).map(Self::Text),
            0xd9..=0xdb => {
                let length = take_number(bytes, 1 << (marker - 0xd9))?;
                return take_text(bytes, length).map(Self::Text);
            }
            0xdc | 0xdd => {
                let length = take_number(bytes, 2 << (marker - 0xdc))?;
                return Self::take_list(bytes, length);
            }
            0xde | 0xdf => {
                let length = take_number(bytes, 2 << (marker - 0xde))?;
                return Self::take_map(bytes, length);
            }
            0xc4..=0xc6 => take_number(bytes, 1 << (marker - 0xc4))?,
            0xca | 0xcb => 4 << (marker - 0xca),
            0xcc..=0xcf => 1 << (marker - 0xcc),
            0xd0..=0xd3 => 1 << (marker - 0xd0),
            0x00..=0x7f | 0xc0 | 0xc2 | 0xc3 | 0xe0..=0xff => 0,
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => return None,
        };
        bytes.split_off(..content)?;
        Some(Self::Other(whole[..whole.len() - bytes.len()].to_vec()))
    }

    fn take_list(bytes: &mut &[u8], length: usize) -> Option<Self> {
        let entries = (0..length).map(|_| Self::take(bytes));
        entries.collect::<Option<_>>().map(Self::List)
    }

    fn take_map(bytes: &mut &[u8], length: usize) -> Option<Self> {
        let entry = |_| match Self::take(bytes)? {
            Self::Text(name) => Some((name, Self::take(bytes)?)),
            _ => None,
        };
        let entries = (0..length).map(entry);
        entries.collect::<Option<_>>().map(Self::Map)
    }

    /// Encodes the tree.
    pub fn write(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.put(&mut bytes);
        bytes
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Map(entries) => {
                put_count(bytes, 0x80, 0xde, entries.len());
                for (name, tree) in entries {
                    put_text(bytes, name);
                    tree.put(bytes);
                }
            }
            Self::List(entries) => {
                put_count(bytes, 0x90, 0xdc, entries.len());
                entries.iter().for_each(|entry| entry.put(bytes));
            }
            Self::Text(text) => put_text(bytes, text),
            Self::Other(written) => bytes.extend_from_slice(written),
        }
    }

    /// Every message that differs from this one in a single part. `place` is the path of field
    /// names, which list entries share with their list. `vary` returns the replacements for a part,
    /// each with a description.
    pub fn variants<V>(&self, place: &str, vary: &V) -> Vec<Variant>
    where
        V: Fn(&str, &Self) -> Vec<(String, Self)>,
    {
        let own = vary(place, self).into_iter().map(|(what, tree)| Variant {
            place: place.to_owned(),
            what,
            tree,
        });
        let mut found: Vec<_> = own.collect();
        let mut add = |place: &str, part: &Self, whole: &dyn Fn(Self) -> Self| {
            let parts = part.variants(place, vary).into_iter();
            found.extend(parts.map(|variant| Variant {
                tree: whole(variant.tree),
                ..variant
            }));
        };
        match self {
            Self::Map(entries) => {
                for (at, (name, part)) in entries.iter().enumerate() {
                    add(&format!("{place}.{name}"), part, &|part| {
                        let mut entries = entries.clone();
                        entries[at].1 = part;
                        Self::Map(entries)
                    });
                }
            }
            Self::List(entries) => {
                for (at, part) in entries.iter().enumerate() {
                    add(place, part, &|part| {
                        let mut entries = entries.clone();
                        entries[at] = part;
                        Self::List(entries)
                    });
                }
            }
            Self::Text(_) | Self::Other(_) => {}
        }
        found
    }

    /// Adds unknown fields at the start and the end of every struct.
    fn grow(&mut self, name: &str, news: &mut impl Iterator<Item = Self>) {
        match self {
            Self::Map(entries) => {
                for (name, tree) in &mut *entries {
                    tree.grow(name, news);
                }
                if !is_kind(name) {
                    let mut new = |name: &str| news.next().map(|tree| (name.to_owned(), tree));
                    let before = new("news_before");
                    entries.splice(..0, before);
                    entries.extend(new("news_behind"));
                }
            }
            Self::List(entries) => entries.iter_mut().for_each(|tree| tree.grow(name, news)),
            Self::Text(_) | Self::Other(_) => {}
        }
    }
}

/// A message in which one part is replaced.
#[derive(Clone, Debug)]
pub struct Variant {
    /// The path to that part.
    pub place: String,
    /// A description of the change.
    pub what: String,
    /// The whole message.
    pub tree: Tree,
}

/// Whether a map at this path is an enum, whose only key names the variant. Otherwise it is a
/// struct.
pub fn is_kind(place: &str) -> bool {
    let name = place.rsplit('.').next();
    name.is_some_and(|name| KINDS.contains(&name)) || KINDS_OF_RECORDS.contains(&place)
}

/// The same message as a later version may encode it, with unknown fields in every struct.
///
/// # Panics
/// If the bytes are not a message.
pub fn later(bytes: &[u8]) -> Vec<u8> {
    let mut tree = Tree::read(bytes).expect("a message");
    let mut news = NEWS.iter().cycle().map(|new| Tree::Other(new.to_vec()));
    tree.grow("", &mut news);
    tree.write()
}

fn take_number(bytes: &mut &[u8], width: usize) -> Option<usize> {
    let digits = bytes.split_off(..width)?;
    let number = |number, digit: &u8| number << 8 | usize::from(*digit);
    Some(digits.iter().fold(0, number))
}

fn take_text(bytes: &mut &[u8], length: usize) -> Option<String> {
    String::from_utf8(bytes.split_off(..length)?.to_vec()).ok()
}

/// Encodes an entry count: in the marker `few` if it fits, and otherwise after the marker `many`.
fn put_count(bytes: &mut Vec<u8>, few: u8, many: u8, count: usize) {
    match count {
        ..=0x0f => bytes.push(few | count as u8),
        _ => put_length(bytes, many, count),
    }
}

/// Encodes a two-byte length after this marker, or a four-byte length after the next marker. The
/// shortest form is always used, because epoch records are accepted in no other.
fn put_length(bytes: &mut Vec<u8>, marker: u8, length: usize) {
    match u16::try_from(length) {
        Ok(length) => {
            bytes.push(marker);
            bytes.extend_from_slice(&length.to_be_bytes());
        }
        Err(_) => {
            bytes.push(marker + 1);
            bytes.extend_from_slice(&(length as u32).to_be_bytes());
        }
    }
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    match text.len() {
        length @ ..=0x1f => bytes.push(0xa0 | length as u8),
        length @ ..=0xff => bytes.extend([0xd9, length as u8]),
        length => put_length(bytes, 0xda, length),
    }
    bytes.extend_from_slice(text.as_bytes());
}
