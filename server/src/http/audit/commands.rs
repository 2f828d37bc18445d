//! Describes administrative requests for the log, in the words of the CLI.

use annulet_protocol::bucket_settings::BucketSettings;
use annulet_protocol::ids::NodeId;
use annulet_protocol::members::MemberCommand;
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::view::View;
use std::fmt::Display;

/// What a request asks for.
#[derive(Debug, Default)]
pub(in crate::http) struct Command {
    pub(super) name: &'static str,
    pub(super) bucket: Option<String>,
    pub(super) node: Option<String>,
    pub(super) details: Option<String>,
}

impl Command {
    pub(in crate::http) fn named(name: &'static str) -> Self {
        Self {
            name,
            ..Self::default()
        }
    }

    pub(in crate::http) fn of_bucket(command: &BucketCommand) -> Self {
        let logged = match command {
            BucketCommand::Unknown => return Self::named("unknown"),
            BucketCommand::Create(new) => Self::named("bucket create").with_settings(&new.settings),
            BucketCommand::Set(set) => Self::named("bucket set").with_settings(&set.settings),
            BucketCommand::Delete(_) => Self::named("bucket delete"),
            BucketCommand::Move(to) => Self::named("bucket move")
                .with("replicas", to.replicas)
                .with_regions(&to.regions),
            BucketCommand::CancelMove(_) => Self::named("bucket move --cancel"),
        };
        logged.with_bucket(command.bucket())
    }

    pub(in crate::http) fn of_member(view: &View, command: &MemberCommand) -> Self {
        let about = |name, id| Self::named(name).with_node(view, id);
        match command {
            MemberCommand::Join(member) => about("node join", member.id)
                .with("address", Some(&member.address))
                .with("capacity", Some(member.capacity))
                .with("zone", Some(&member.zone))
                .with("region", Some(&member.region)),
            MemberCommand::Set(set) => about("node set", set.id)
                .with("address", set.address.as_ref())
                .with("capacity", set.capacity)
                .with("zone", set.zone.as_ref()),
            MemberCommand::Leave(leave) => about("node leave", leave.id),
            MemberCommand::CancelLeave(leave) => about("node leave --cancel", leave.id),
            MemberCommand::AcceptLoss(lost) => about("cluster recover --accept-loss", lost.id),
            MemberCommand::Maintenance(set) if set.on => about("node maintenance on", set.id),
            MemberCommand::Maintenance(set) => about("node maintenance off", set.id),
            MemberCommand::ListLength(set) => {
                Self::named("cluster set --list-length").with("length", Some(set.length))
            }
            MemberCommand::AutoRemove(set) => Self::named("cluster set --auto-remove")
                .with("after_ms", set.after_ms)
                .with("unreachable_percent_max", set.unreachable_percent_max),
            MemberCommand::AllowRegions(set) => {
                Self::named("cluster set --regions").with_regions(&set.regions)
            }
            MemberCommand::Revoke(revoke) => Self {
                details: Some(revoke.certificate.name.clone()),
                ..Self::named("cert revoke")
            },
            MemberCommand::EraseDeleted(_) => Self::named("bucket erase"),
            MemberCommand::Unknown => Self::named("unknown"),
        }
    }

    pub(in crate::http) fn with_bucket(mut self, name: &str) -> Self {
        self.bucket = Some(name.to_owned());
        self
    }

    pub(in crate::http) fn with_node(mut self, view: &View, id: NodeId) -> Self {
        self.node = Some(match view.member(id) {
            Some(member) => format!("{id} at {}", member.address),
            None => id.to_string(),
        });
        self
    }

    /// Adds an argument to the details, if it is set.
    pub(in crate::http) fn with(mut self, name: &str, value: Option<impl Display>) -> Self {
        if let Some(value) = value {
            let earlier = self.details.map_or_else(String::new, |text| text + " ");
            self.details = Some(format!("{earlier}{name}={value}"));
        }
        self
    }

    fn with_regions(self, regions: &[String]) -> Self {
        self.with("regions", (!regions.is_empty()).then(|| regions.join(",")))
    }

    fn with_settings(self, settings: &BucketSettings) -> Self {
        let BucketSettings {
            mode,
            replicas,
            durability,
            merge,
            read_level,
            write_level,
            ttl_ms,
            grace_ms,
            max_bytes,
            evict,
            ref regions,
            group_by,
            group_max_bytes,
        } = *settings;
        self.with("mode", mode)
            .with("replicas", replicas)
            .with("durability", durability)
            .with("merge", merge)
            .with("read_level", read_level)
            .with("write_level", write_level)
            .with("ttl_ms", ttl_ms)
            .with("grace_ms", grace_ms)
            .with("max_bytes", max_bytes)
            .with("evict", evict)
            .with("group_by", group_by.map(char::escape_default))
            .with("group_max_bytes", group_max_bytes)
            .with_regions(regions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::bucket::Mode;

    #[test]
    fn the_details_name_the_settings_that_are_set() {
        let settings = BucketSettings {
            mode: Some(Mode::Strong),
            replicas: Some(3),
            regions: vec!["eu".into(), "us".into()],
            ..BucketSettings::default()
        };
        let details = |settings| Command::default().with_settings(settings).details;
        assert_eq!(
            details(&settings).unwrap(),
            "mode=strong replicas=3 regions=eu,us"
        );
        assert_eq!(details(&BucketSettings::default()), None);
    }
}
