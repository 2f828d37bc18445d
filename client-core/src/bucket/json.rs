//! Values as JSON, with the Cargo feature `json`.

mod finite;

use super::Bucket;
use crate::options::{Entry, WriteOptions, Written};
use crate::scan::ScanEntry;
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use serde::{Deserialize, Serialize};

impl Bucket {
    /// Stores a value as JSON. [`Entry::json`] reads it back.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("default");
    /// carts.put_json("cart:json", &["apples", "pears"]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the value cannot be serialized, or contains NaN or an infinity. Otherwise
    /// as [`Bucket::put`].
    pub async fn put_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Written> {
        let options = WriteOptions::default();
        self.put_json_with(key, value, &options).await
    }

    /// [`Bucket::put_json`] with options.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("default");
    /// use annulet::{Ttl, WriteOptions};
    ///
    /// let ttl = Ttl::After(std::time::Duration::from_hours(1));
    /// let options = WriteOptions { ttl, ..WriteOptions::default() };
    /// carts.put_json_with("cart:json_with", &["apples"], &options).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `put_json`.
    pub async fn put_json_with(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
        options: &WriteOptions,
    ) -> Result<Written> {
        self.put_with(key, encode(value)?, options).await
    }
}

impl Entry {
    /// The value, parsed as JSON.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("default");
    /// carts.put_json("cart:entry", &["apples"]).await?;
    /// if let Some(entry) = carts.get("cart:entry").await? {
    ///     assert_eq!(entry.json::<Vec<String>>()?, ["apples"]);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if it is not JSON of this type, and `Conflict` for unmerged siblings.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        json(self.merged_value()?)
    }
}

impl ScanEntry {
    /// The value, parsed as JSON.
    ///
    /// ```
    #[doc = connected!()]
    /// # let ages = client.bucket("plain");
    /// ages.put_json("json:1", &36).await?;
    /// let options = annulet::ScanOptions { prefix: "json:".into(), ..Default::default() };
    /// if let Some(page) = ages.scan(options)?.next_page().await? {
    ///     assert_eq!(page.entries[0].json::<u8>()?, 36);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Entry::json`], and `InvalidInput` if the scan was for keys only.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        json(self.scanned_value()?)
    }
}

fn encode(value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>> {
    let json = serde_json::to_vec(value).and_then(|json| {
        if json.windows(4).any(|text| text == b"null") {
            value.serialize(finite::Check)?;
        }
        Ok(json)
    });
    json.map_err(|error| {
        let why = format!("cannot serialize the value as JSON: {error}");
        Error::new(ErrorKind::InvalidInput, why).with_outcome(Outcome::NotApplied)
    })
}

fn json<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Result<T> {
    serde_json::from_slice(value).map_err(|error| {
        let why = format!("the value is not JSON of the expected type: {error}");
        Error::new(ErrorKind::InvalidInput, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[derive(Serialize)]
    enum Shape {
        Pair(u128, Option<f32>),
        Named {
            sizes: BTreeMap<&'static str, Vec<f64>>,
        },
    }

    #[test]
    fn a_number_that_json_lacks_is_refused_at_any_depth() {
        let named = |size| Shape::Named {
            sizes: [("a", vec![size])].into(),
        };
        for lossy in [Shape::Pair(1, Some(f32::NAN)), named(f64::NEG_INFINITY)] {
            let error = encode(&[lossy]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
        }
        let json = encode(&(Shape::Pair(1, None), named(0.5))).unwrap();
        assert_eq!(
            json,
            br#"[{"Pair":[1,null]},{"Named":{"sizes":{"a":[0.5]}}}]"#
        );
    }
}
