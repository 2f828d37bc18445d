//! Builds a row's key from one or more of its fields.

use bytes::Bytes;

#[derive(Clone, Debug, Default)]
pub(in crate::transfer::import) struct KeyFormat {
    /// Added to every key.
    pub(in crate::transfer::import) prefix: String,
    /// The bucket's separator, which a key of several parts requires.
    pub(in crate::transfer::import) separator: Option<u8>,
}

impl KeyFormat {
    /// # Errors
    /// If the first of several parts contains the separator, and so would name another group.
    pub(super) fn join(&self, parts: &[impl AsRef<[u8]>]) -> Result<Bytes, String> {
        let parts: Vec<&[u8]> = parts.iter().map(AsRef::as_ref).collect();
        if let ([first, _, ..], Some(separator)) = (&parts[..], self.separator)
            && first.contains(&separator)
        {
            return Err(format!(
                "the key's first part contains the bucket's separator `{}`, so the row would be \
                 in another group; use a bucket with another --group-by",
                char::from(separator)
            ));
        }
        let key = parts.join(self.separator.as_slice());
        Ok(super::prefixed(&self.prefix, &key))
    }
}
