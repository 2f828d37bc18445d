//! Setting the home regions of a bucket, and the regions that a cluster allows.

use crate::admin::BucketSpec;
use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::bucket::Bucket as BucketPolicy;
use annulet_protocol::members::MemberCommand;
use annulet_protocol::regions::{ALL, AllowedRegions, check_names};

impl Client {
    /// Sets the [home regions](crate::admin::BucketSpec::regions) of a bucket. It moves no data, so
    /// they must be the regions that store the bucket now. `["current"]` selects those, which keeps
    /// the bucket out of regions that are added later. `["all"]` removes the setting.
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-regions-{}", std::process::id());
    /// use annulet::{BucketOptions, Mode};
    ///
    /// client.create_bucket(&name, &BucketOptions::new(Mode::Strong)).await?;
    /// let pinned = client.set_bucket_regions(&name, &["current".into()]).await?;
    /// assert_eq!(client.view().bucket_regions(pinned.number).len(), 1);
    /// # client.delete_bucket(&name).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_bucket`]. Also `InvalidInput` if a region is unknown, or if the
    /// change would move data.
    pub async fn set_bucket_regions(&self, name: &str, regions: &[String]) -> Result<BucketPolicy> {
        let spec = BucketSpec {
            regions: or_all(regions),
            ..BucketSpec::default()
        };
        self.set_bucket_with(name, &spec).await
    }

    /// Sets the regions in which nodes may join, so that a misspelt name cannot start a region.
    /// `["current"]` selects the regions that have nodes now, and `["all"]` allows any. It requires
    /// the `admin` role.
    ///
    /// ```
    #[doc = connected!()]
    /// client.set_allowed_regions(&["eu".into(), "us".into()]).await?;
    /// assert_eq!(client.view().allowed_regions(), ["eu", "us"]);
    /// client.set_allowed_regions(&["all".into()]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`]. Also `InvalidInput` if the list lacks a region that has
    /// nodes.
    pub async fn set_allowed_regions(&self, regions: &[String]) -> Result<()> {
        let regions = region_names(regions)?;
        let command = MemberCommand::AllowRegions(AllowedRegions { regions });
        self.change_member(command).await.map(drop)
    }
}

/// Sorts and deduplicates the names, and checks their limits.
pub(super) fn region_names(given: &[String]) -> Result<Vec<String>> {
    let mut names = given.to_vec();
    names.sort_unstable();
    names.dedup();
    check_names(&names).map_err(|why| Error::new(ErrorKind::InvalidInput, why))?;
    Ok(names)
}

/// An empty list that was passed explicitly means all regions.
pub(crate) fn or_all(regions: &[String]) -> Vec<String> {
    if regions.is_empty() {
        vec![ALL.into()]
    } else {
        regions.to_vec()
    }
}
