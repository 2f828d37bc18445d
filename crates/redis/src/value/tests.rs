use super::*;
use proptest::collection::vec;
use proptest::prelude::*;

const HASH: &[u8] = b"\xc1annulet.redis\x00\x01h\xdf\0\0\0\x02\xc4\x01b\xc4\x011\xc4\x01a\xc4\0";
const SET: &[u8] = b"\xc1annulet.redis\x00\x01m\xdd\0\0\0\x02\xc4\x01b\xc4\x01a";

fn string(stored: Bytes) -> Option<Bytes> {
    match Value::decode(stored, 0) {
        Value::String(string) => Some(string),
        Value::Collection(_) => None,
    }
}

#[test]
fn the_stored_format_is_fixed() {
    for (kind, stored) in [(Kind::Hash, HASH), (Kind::Set, SET)] {
        let mut encoder = Encoder::new(kind);
        for (field, value) in [("b", "0"), ("a", ""), ("b", "1")] {
            encoder.push(field.as_bytes(), value.as_bytes());
        }
        assert_eq!(encoder.finish().unwrap(), stored);
        assert_eq!(Value::decode(stored.into(), 0).encode(), stored);
    }
    assert_eq!(encode_string("plain".into()), "plain");
    assert_eq!(
        encode_string(MARKER.into()),
        [MARKER, b"s", MARKER].concat()
    );
}

#[test]
fn strings_that_resemble_a_collection_stay_strings() {
    for stored in [HASH, SET] {
        for end in 0..=stored.len() {
            let bytes = Bytes::from(&stored[..end]);
            assert_eq!(string(encode_string(bytes.clone())), Some(bytes.clone()));
            assert_eq!(string(bytes.clone()), (end < stored.len()).then_some(bytes));
        }
    }
}

#[test]
fn the_size_limit_of_a_hash_is_exact() {
    let mut hash = Collection::new(Kind::Hash);
    let limit = 100_000;
    let pair = |length| [(vec![1; 256].into(), vec![2; length].into())];
    let longest = limit - 22 - 259 - 5;
    assert_eq!(hash.insert_all(&pair(longest), limit), Some(1));
    assert_eq!(hash.insert_all(&pair(longest + 1), limit), None);
    assert_eq!(hash.encode().len(), limit);
}

proptest! {
    #[test]
    fn a_hash_behaves_like_a_list_of_pairs(
        steps in vec(("[a-f]?", prop::option::of(0..300_usize), any::<bool>()), 0..60),
    ) {
        let mut hash = Collection::new(Kind::Hash);
        let mut model = Vec::<(Bytes, Bytes)>::new();
        for (field, length, is_stored) in steps {
            let field = Bytes::from(field);
            let at = model.iter().position(|(known, _)| *known == field);
            prop_assert_eq!(hash.get(&field), at.map(|at| model[at].1.clone()));
            if let Some(length) = length {
                let pair = (field, Bytes::from(vec![7; length]));
                hash.insert_all(std::slice::from_ref(&pair), usize::MAX);
                match at {
                    Some(at) => model[at] = pair,
                    None => model.push(pair),
                }
            } else {
                prop_assert_eq!(hash.remove(&field), at.map(|at| model.remove(at)).is_some());
            }
            let stored = hash.encode();
            prop_assert_eq!((hash.bytes(), hash.len()), (stored.len(), model.len()));
            if is_stored && !model.is_empty() {
                hash = Collection::decode(&stored, 1).unwrap();
            }
            prop_assert_eq!(&Vec::from_iter(hash.positions().map(|at| hash.entry(at))), &model);
        }
    }
}
