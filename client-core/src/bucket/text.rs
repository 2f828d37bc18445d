//! Values as UTF-8 text.

use crate::options::Entry;
use crate::scan::ScanEntry;
use annulet_coordinator::{Error, ErrorKind, Result};

impl Entry {
    /// The value as text.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let names = client.bucket("default");
    /// names.put("name:text", "Ada").await?;
    /// if let Some(entry) = names.get("name:text").await? {
    ///     assert_eq!(entry.text()?, "Ada");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if it is not UTF-8.
    pub fn text(&self) -> Result<&str> {
        text(&self.value)
    }
}

impl ScanEntry {
    /// The value as text.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_SCENE").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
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
    /// `InvalidInput` if it is not UTF-8, or the scan was for keys only.
    pub fn text(&self) -> Result<&str> {
        text(self.scanned_value()?)
    }

    pub(super) fn scanned_value(&self) -> Result<&[u8]> {
        let why = "the entry has no value, because the scan was for keys only";
        let value = self.value.as_deref();
        value.ok_or_else(|| Error::new(ErrorKind::InvalidInput, why))
    }
}

fn text(value: &[u8]) -> Result<&str> {
    std::str::from_utf8(value).map_err(|error| {
        let why = format!("the value is not UTF-8 text: {error}");
        Error::new(ErrorKind::InvalidInput, why)
    })
}
