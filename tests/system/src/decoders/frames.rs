//! The check of the frame decoder.

use annulet_protocol::frame::{Decoder, HEADER_BYTES};

/// The frames encode to the input again, however it is split.
pub(super) fn stream(bytes: &[u8]) -> bool {
    let whole = encoded_again(bytes, usize::MAX);
    for chunk_bytes in [1, 7, HEADER_BYTES + 1] {
        assert_eq!(encoded_again(bytes, chunk_bytes), whole);
    }
    let (again, is_valid) = whole;
    assert!(bytes.starts_with(&again));
    assert_eq!(is_valid, bytes.len() - again.len() < HEADER_BYTES);
    is_valid && !again.is_empty()
}

/// The frames before the first error, and whether there was no error.
fn encoded_again(bytes: &[u8], chunk_bytes: usize) -> (Vec<u8>, bool) {
    let mut decoder = Decoder::default();
    let mut missing = 0;
    let mut again = Vec::with_capacity(bytes.len());
    for mut chunk in bytes.chunks(chunk_bytes) {
        while let Some(piece) = decoder.decode(&mut chunk).transpose() {
            let Ok(piece) = piece else {
                return (again, false);
            };
            if missing == 0 {
                piece.header.encode(&mut again);
                missing = piece.header.length as usize;
            }
            missing -= piece.bytes.len();
            assert_eq!(piece.missing, missing);
            again.extend(piece.bytes);
        }
    }
    (again, true)
}
