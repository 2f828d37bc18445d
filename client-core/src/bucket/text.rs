//! Values as UTF-8 text.

use crate::options::Entry;
use crate::scan::ScanEntry;
use annulet_coordinator::{Error, ErrorKind, Result};

impl Entry {
    /// The value as text.
    ///
    /// ```
    #[doc = connected!()]
    /// # let names = client.bucket("default");
    /// names.put("name:text", "Ada").await?;
    /// if let Some(entry) = names.get("name:text").await? {
    ///     assert_eq!(entry.text()?, "Ada");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if it is not UTF-8, and `Conflict` if there are unmerged siblings.
    pub fn text(&self) -> Result<&str> {
        text(self.merged_value()?)
    }

    pub(super) fn merged_value(&self) -> Result<&[u8]> {
        check_merged(self.is_merged, self.siblings.len())?;
        Ok(&self.value)
    }
}

impl ScanEntry {
    /// The value as text.
    ///
    /// ```
    #[doc = connected!()]
    /// # let names = client.bucket("plain");
    /// names.put("text:1", "Ada").await?;
    /// let options = annulet::ScanOptions { prefix: "text:".into(), ..Default::default() };
    /// if let Some(page) = names.scan(options)?.next_page().await? {
    ///     assert_eq!(page.entries[0].text()?, "Ada");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Entry::text`], and `InvalidInput` if the scan was for keys only.
    pub fn text(&self) -> Result<&str> {
        text(self.scanned_value()?)
    }

    pub(super) fn scanned_value(&self) -> Result<&[u8]> {
        check_merged(self.is_merged, self.siblings.len())?;
        let why = "the entry has no value, because the scan was for keys only";
        let value = self.value.as_deref();
        value.ok_or_else(|| Error::new(ErrorKind::InvalidInput, why))
    }
}

/// Refuses to pass one of several siblings off as a key's value.
///
/// # Errors
/// `Conflict` if there are several, and they are not merged.
pub fn check_merged(is_merged: bool, siblings: usize) -> Result<()> {
    if is_merged || siblings < 2 {
        return Ok(());
    }
    let why = format!(
        "the key has {siblings} unmerged values: read the entry's `siblings`, or merge them with \
         `get_merged`"
    );
    Err(Error::new(ErrorKind::Conflict, why))
}

fn text(value: &[u8]) -> Result<&str> {
    std::str::from_utf8(value).map_err(|error| {
        let why = format!("the value is not UTF-8 text: {error}");
        Error::new(ErrorKind::InvalidInput, why)
    })
}
