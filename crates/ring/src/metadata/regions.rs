//! The rules for the regions of buckets and of joining nodes.

use super::Rejection;
use crate::placement::layout::Layout;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::placement::RegionTable;
use annulet_protocol::regions::{ALL, CURRENT, includes, listed, misspelt};
use annulet_protocol::view::{MemberState, View};
use std::collections::BTreeSet;

/// The home regions of a new bucket.
pub(super) fn of_new_bucket(view: &View, names: &[String]) -> Result<Vec<String>, Rejection> {
    let regions = resolve(view, names)?;
    let is_filled = |table: &RegionTable| {
        (0..view.table.partitions).all(|partition| table.list(partition).next().is_some())
    };
    let mut tables = view.table.regions.iter();
    if !tables.any(|table| includes(&regions, &table.region) && is_filled(table)) {
        return Err(Rejection::Invalid(format!(
            "region {} does not hold every partition yet: wait for the rebalance with `annulet \
             cluster status --wait`",
            listed(&regions)
        )));
    }
    Ok(regions)
}

/// The new home regions of a bucket, if they leave its data where it is.
pub(super) fn after_change(
    view: &View,
    bucket: &Bucket,
    names: &[String],
) -> Result<Vec<String>, Rejection> {
    let regions = resolve(view, names)?;
    if view.move_of(bucket.number).is_some() && regions != view.bucket_regions(bucket.number) {
        return Err(Rejection::Conflict(format!(
            "bucket `{}` is moving: wait for the move to finish, or cancel it",
            bucket.name
        )));
    }
    let in_use = |homes: &[String]| -> Vec<&str> {
        let populated = populated(view).into_iter();
        populated.filter(|name| includes(homes, name)).collect()
    };
    let current = in_use(view.bucket_regions(bucket.number));
    if in_use(&regions) != current {
        return Err(Rejection::Invalid(format!(
            "bucket `{}` is stored in {}, and this setting cannot move data: use `annulet bucket \
             move`",
            bucket.name,
            listed(current)
        )));
    }
    Ok(regions)
}

/// The sorted list of allowed regions, which must include those of all nodes that stay.
pub(super) fn allowed(view: &View, names: &[String]) -> Result<Vec<String>, Rejection> {
    let staying = view.members.iter().filter(|node| !node.state.is_to_go());
    let used: BTreeSet<_> = staying.map(|node| node.region.as_str()).collect();
    let regions: BTreeSet<&str> = match names {
        [only] if only == ALL && !used.contains(ALL) => BTreeSet::new(),
        [only] if only == CURRENT && !used.contains(CURRENT) => used.clone(),
        _ => names.iter().map(String::as_str).collect(),
    };
    // The unnamed region cannot be typed.
    let missing: Vec<_> = used
        .difference(&regions)
        .filter(|n| !n.is_empty())
        .collect();
    if !regions.is_empty() && !missing.is_empty() {
        return Err(Rejection::Invalid(format!(
            "the allowed regions must include {}, where the cluster has nodes",
            listed(missing)
        )));
    }
    Ok(regions.into_iter().map(Into::into).collect())
}

/// Checks that a node may join in a region. A wrong name would start a new region, to which all
/// data is copied.
///
/// # Errors
/// Says which names are valid.
pub fn check_join(view: &View, region: &str) -> Result<(), String> {
    let used: BTreeSet<_> = view.members.iter().map(|m| m.region.as_str()).collect();
    let allowed = view.allowed_regions();
    if region.is_empty() {
        return if used.contains("") {
            Ok(())
        } else {
            Err(format!(
                "the node has no region, but all other nodes have one: set `region` (existing \
                 regions: {})",
                Vec::from_iter(used).join(", ")
            ))
        };
    }
    let known = used.into_iter().chain(allowed.iter().map(String::as_str));
    if let Some(meant) = misspelt(region, known) {
        return Err(format!(
            "region `{region}` differs from `{meant}` only in case or spaces: correct the node's \
             `region`"
        ));
    }
    if !includes(allowed, region) {
        return Err(format!(
            "region `{region}` is not one of the allowed regions {}: correct the node's `region`, \
             or allow it with `annulet cluster set --regions`",
            listed(allowed)
        ));
    }
    Ok(())
}

/// Checks that every bucket keeps a region, if only these regions keep nodes.
///
/// # Errors
/// Names a bucket that would not.
pub(crate) fn check_homes(view: &View, staying: &BTreeSet<&str>) -> Result<(), String> {
    check_destinations(view, staying)?;
    let mut buckets = view.buckets.iter();
    buckets.try_for_each(|bucket| {
        Layout::in_use(view, bucket).try_for_each(|one| check_home(view, bucket, one, staying))
    })
}

/// Like [`check_homes`], but a bucket may lose the regions that it is moving out of.
pub(super) fn check_destinations(view: &View, staying: &BTreeSet<&str>) -> Result<(), String> {
    view.buckets.iter().try_for_each(|bucket| {
        let [_, to] = Layout::ends(view, bucket);
        check_home(view, bucket, to, staying)
    })
}

fn check_home(
    view: &View,
    bucket: &Bucket,
    layout: Layout<'_>,
    staying: &BTreeSet<&str>,
) -> Result<(), String> {
    if layout.regions.is_empty() || staying.iter().any(|region| layout.covers(region)) {
        return Ok(());
    }
    let [_, to] = Layout::ends(view, bucket);
    let advice = match view.move_of(bucket.number) {
        None => "move or delete the bucket first",
        Some(_) if layout != to => {
            "wait for the bucket's move; if the region is permanently lost, accept the loss of its \
             nodes with `annulet cluster recover --accept-loss`"
        }
        Some(moving) if moving.is_cancelled => "resume the bucket's move first",
        Some(_) => "cancel the bucket's move first",
    };
    Err(format!(
        "no node would be left in {}, where bucket `{}` is stored: add a node there, or {advice}",
        listed(layout.regions),
        bucket.name
    ))
}

/// The regions that may hold data. A node that has left the table may still be draining.
fn populated(view: &View) -> BTreeSet<&str> {
    let members = view.members.iter();
    let members = members.filter(|member| member.state != MemberState::Joining);
    members.map(|member| member.region.as_str()).collect()
}

/// The sorted regions that a command means. A region's name takes precedence over a keyword.
pub(super) fn resolve(view: &View, names: &[String]) -> Result<Vec<String>, Rejection> {
    let known = populated(view);
    let regions: BTreeSet<&str> = match names {
        [only] if only == ALL && !known.contains(ALL) => return Ok(Vec::new()),
        [only] if only == CURRENT && !known.contains(CURRENT) => known.clone(),
        _ => names.iter().map(String::as_str).collect(),
    };
    if let Some(unknown) = regions.difference(&known).next() {
        let named: Vec<_> = known.iter().filter(|name| !name.is_empty()).collect();
        let advice = if named.is_empty() {
            format!("none of its nodes names a region, so use `{CURRENT}` or `{ALL}`")
        } else {
            format!("use `{CURRENT}`, or some of {}", listed(named))
        };
        let why = format!("the cluster has no region `{unknown}`; {advice}");
        return Err(Rejection::Invalid(why));
    }
    let active = view.members.iter();
    let mut active = active.filter(|member| member.state == MemberState::Active);
    if !regions.is_empty() && !active.any(|member| regions.contains(member.region.as_str())) {
        let why = format!("all nodes of {} are leaving", listed(&regions));
        return Err(Rejection::Invalid(why));
    }
    Ok(regions.into_iter().map(Into::into).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Plan;
    use annulet_protocol::codec;
    use annulet_protocol::ids::{ClusterId, NodeId};
    use annulet_protocol::view::Member;

    fn view(regions: &[&str]) -> View {
        let member = |(id, region): (u64, &&str)| Member {
            id: NodeId(id),
            address: format!("host-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: (*region).into(),
            state: MemberState::Active,
        };
        let plan = Plan {
            cluster: ClusterId([7; 16]),
            name: "test".into(),
            seed: 1,
            epoch: 5,
            value_bytes_max: 1_000,
            partitions: 4,
            list_length: 3,
            members: (1..).zip(regions).map(member).collect(),
            buckets: vec![Bucket::new(1, "first"), Bucket::new(2, "second")],
        };
        let view = plan.view().unwrap();
        crate::metadata::begin(view)
    }

    fn names(list: &str) -> Vec<String> {
        list.split(',').map(Into::into).collect()
    }

    #[test]
    fn a_change_of_regions_is_accepted_only_if_it_moves_nothing() {
        let mut view = view(&["", "us"]);
        let set = |view: &View, list| after_change(view, &view.buckets[0], &names(list)).ok();
        assert_eq!(set(&view, "current"), Some(names(",us")));
        assert_eq!(set(&view, "all"), Some(Vec::new()));
        assert_eq!((set(&view, "us"), set(&view, "us,mars")), (None, None));
        view.tip.features.set_bucket_regions(1, names("us"));
        assert_eq!(set(&view, "us"), Some(names("us")));
        assert_eq!((set(&view, "all"), set(&view, "current")), (None, None));
    }

    #[test]
    fn an_unknown_region_is_refused_with_the_names_that_exist() {
        let refusal = |regions| format!("{:?}", resolve(&view(regions), &names("mars")));
        assert!(refusal(&["", ""]).contains("none of its nodes names a region"));
        assert!(refusal(&["", "us"]).contains("some of `us`"));
    }

    #[test]
    fn a_node_joins_only_in_a_well_spelt_and_allowed_region() {
        let mut view = view(&["eu", "us"]);
        assert_eq!(check_join(&view, "ap"), Ok(()));
        assert!(check_join(&view, "EU").unwrap_err().contains("`eu`"));
        assert!(allowed(&view, &names("eu,ap")).is_err(), "`us` has a node");
        let list = allowed(&view, &names("current")).unwrap();
        view.tip.features.set_allowed_regions(list);
        assert_eq!(check_join(&view, "us"), Ok(()));
        assert!(check_join(&view, "ap").unwrap_err().contains("allowed"));
    }

    #[test]
    fn a_bucket_keeps_a_node_in_one_of_its_regions() {
        let mut view = view(&["ap", "eu", "us"]);
        view.tip.features.set_bucket_regions(2, names("eu,us"));
        assert_eq!(check_homes(&view, &["ap", "us"].into()), Ok(()));
        let refused = check_homes(&view, &["ap"].into()).unwrap_err();
        assert!(refused.contains("`second`"), "{refused}");
    }

    #[test]
    fn a_homed_bucket_keeps_its_settings_and_its_place_in_an_encoded_view() {
        let mut view = view(&["eu", "us"]);
        view.tip.features.set_bucket_regions(1, names("eu"));
        view.tip.features.set_grace_ms(1, 60_000);
        assert_eq!(codec::decode_view(&codec::encode(&view)).unwrap(), view);
    }
}
