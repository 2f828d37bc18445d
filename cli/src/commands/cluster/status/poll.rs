//! Asks every node for its reports, for the full status and the dashboard.

use super::findings::Findings;
use crate::clock;
use crate::commands::space::Outlook;
use annulet::admin::{
    ClusterSummary, Finding, FindingKind, MemberStatus, NodeId, Problem, RepairStatus, Silence,
    View,
};
use annulet::{Client, Error};
use annulet_protocol::message::DiskState;
use annulet_ring::health::{Facts, of_node};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Up to this many nodes get all questions at once, each over a connection of its own. Larger
/// clusters get them in turn, to stay within the usual limit on open files.
pub(super) const ASKED_TOGETHER_MAX: usize = 170;
/// The longest wait for a survey beside the reports, which show why no node answers.
const SURVEY_MAX: Duration = Duration::from_secs(10);

/// The reports of all nodes, and what follows from them.
pub(crate) struct Poll {
    pub(crate) view: Arc<View>,
    pub(crate) members: Vec<MemberStatus>,
    pub(crate) repairs: RepairStatus,
    /// What a survey would have said about forwarding, the controller, and nodes that are down.
    pub(crate) summary: ClusterSummary,
    pub(super) outlook: Outlook,
    pub(crate) findings: Findings,
}

impl Poll {
    pub(crate) async fn take(client: &Client) -> Result<Self, Error> {
        let (members, repairs) = (client.members(), client.repair_status());
        // A silent node delays questions that are asked together only once.
        let (members, repairs) = if client.view().members.len() <= ASKED_TOGETHER_MAX {
            tokio::join!(members, repairs)
        } else {
            (members.await, repairs.await)
        };
        Self::of(client, members, repairs).await
    }

    /// Draws the conclusions from these reports.
    pub(crate) async fn of(
        client: &Client,
        mut members: Vec<MemberStatus>,
        repairs: RepairStatus,
    ) -> Result<Self, Error> {
        // Nodes of 0.8.0 send no findings, and report clock skew only in a survey.
        let mut healths = members.iter().filter_map(|member| member.health.as_ref());
        let is_mixed = healths.any(|health| health.findings.is_none());
        let problems = survey(client, is_mixed).await.problems.into_iter();
        let skewed = problems.filter(|group| group.kind == Problem::ClockSkew);
        let skewed: Vec<_> = skewed.flat_map(|group| group.nodes).collect();
        let view = client.view();
        members.retain(|member| view.member(member.id).is_some());
        let outlook = Outlook::of(&view, &members);
        let mut found = outlook.findings();
        let mut summary = ClusterSummary::default();
        let reports: BTreeMap<NodeId, _> = repairs
            .members
            .iter()
            .map(|one| (one.id, &one.report))
            .collect();
        for member in &members {
            let id = member.id;
            if member.state == "down" {
                summary.unreachable.push(id);
                continue;
            }
            let report = reports.get(&id).map(|report| report.as_ref());
            let health = member.health.clone().unwrap_or_default();
            summary.add_health(id, &member.region, &health);
            let lost = health.lost_peers.iter();
            summary
                .silences
                .extend(lost.map(|peer| Silence::from((*peer, id, 0))));
            let mut own = health.findings.clone().unwrap_or_else(|| {
                let mut facts = facts_of(member);
                facts.has_clock_skew = skewed.contains(&id);
                facts.repair = report.and_then(Result::ok).cloned().unwrap_or_default();
                of_node(&view, &health, &facts)
            });
            own.extend(unknown_health(client, member, report.and_then(Result::err)));
            found.extend(own.into_iter().map(|finding| (id, finding)));
        }
        summary.unreachable.sort();
        Ok(Self {
            findings: Findings::of(client, &view, &summary, found).await?,
            view,
            members,
            repairs,
            summary,
            outlook,
        })
    }
}

/// The nodes' survey if it is needed and succeeds in time, and otherwise an empty one.
pub(super) async fn survey(client: &Client, is_needed: bool) -> ClusterSummary {
    if !is_needed {
        return ClusterSummary::default();
    }
    let summary = tokio::time::timeout(SURVEY_MAX, client.summary()).await;
    summary.ok().and_then(Result::ok).unwrap_or_default()
}

/// What this client knows about a node that has sent no findings.
fn facts_of(member: &MemberStatus) -> Facts {
    let (disk, not_ready) = match (member.state, &member.error) {
        ("up", None) => (None, None),
        ("up", Some(_)) => (Some(DiskState::Filling), None),
        ("full", _) => (Some(DiskState::Full), None),
        (_, why) => (None, why.clone()),
    };
    Facts {
        now_ms: clock::since_epoch().as_millis() as u64,
        corrupt_sources: member
            .report
            .iter()
            .flat_map(|report| report.damaged.clone())
            .collect(),
        disk,
        not_ready,
        ..Facts::default()
    }
}

/// The finding for a node that is ready, but whose reports this client could not read. The
/// readiness probe needs no certificate, so it also succeeds for a profile that the nodes refuse.
fn unknown_health(
    client: &Client,
    member: &MemberStatus,
    error: Option<&String>,
) -> Option<Finding> {
    let is_unread = member.report.is_none() || error.is_some();
    let why = error.map_or("the request for the status failed", String::as_str);
    let mut finding = Finding::new(
        Problem::HealthUnknown,
        format!("its health is unknown: {why}"),
    );
    if client.is_scoped() {
        finding.kind = FindingKind::Note;
        finding = finding.advise("use a profile with one of those roles");
    }
    (is_unread && ["up", "full"].contains(&member.state)).then_some(finding)
}
