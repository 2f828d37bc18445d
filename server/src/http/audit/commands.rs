//! Describes administrative requests for the log, in the words of the CLI.

use annulet_protocol::bucket_settings::BucketAction;
use annulet_protocol::ids::NodeId;
use annulet_protocol::members::MemberCommand;
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::view::View;
use std::fmt::Debug;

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

    pub(in crate::http) fn of_bucket(command: BucketCommand) -> Self {
        let Some(action) = command.action() else {
            return Self::named("unknown");
        };
        let command = match &action {
            BucketAction::Create(new) => Self::named("bucket create").with(&new.settings),
            BucketAction::Set(set) => Self::named("bucket set").with(&set.settings),
            BucketAction::Delete(_) => Self::named("bucket delete"),
            BucketAction::Move(to) => Self::named("bucket move").with(to),
            BucketAction::CancelMove(_) => Self::named("bucket move --cancel"),
        };
        command.with_bucket(action.name())
    }

    pub(in crate::http) fn of_member(view: &View, command: &MemberCommand) -> Self {
        let about = |name, id| Self::named(name).with_node(view, id);
        match command {
            MemberCommand::Join(member) => about("node join", member.id).with(member),
            MemberCommand::Set(set) => about("node set", set.id).with(set),
            MemberCommand::Leave(leave) => about("node leave", leave.id),
            MemberCommand::CancelLeave(leave) => about("node leave --cancel", leave.id),
            MemberCommand::AcceptLoss(lost) => about("cluster recover --accept-loss", lost.id),
            MemberCommand::Maintenance(set) if set.on => about("node maintenance on", set.id),
            MemberCommand::Maintenance(set) => about("node maintenance off", set.id),
            MemberCommand::ListLength(set) => Self::named("cluster set --list-length").with(set),
            MemberCommand::AutoRemove(set) => Self::named("cluster set --auto-remove").with(set),
            MemberCommand::AllowRegions(set) => Self::named("cluster set --regions").with(set),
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

    /// Adds the arguments that are set.
    pub(in crate::http) fn with(mut self, arguments: &impl Debug) -> Self {
        let text = format!("{arguments:?}");
        let fields = text.split_once(" { ").map(|(_, fields)| fields);
        let fields = fields.and_then(|fields| fields.strip_suffix(" }"));
        let set = fields.unwrap_or(&text).split(", ");
        let set: Vec<_> = set.filter(|field| !field.ends_with(": None")).collect();
        self.details = Some(set.join(", "));
        self
    }
}
