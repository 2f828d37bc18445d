//! The cluster's feature level, and the nodes that keep it from rising.

use super::ask::{ASKED_MAX, REPORT_MAX};
use crate::client::Client;
use annulet_protocol::features::Holdout;
use annulet_protocol::limits::EPOCH_NUMBER_MAX;
use annulet_protocol::metadata::{Deltas, EpochId};
use annulet_protocol::route::Epochs;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_ring::metadata::features::Reports;
use futures_util::{StreamExt, stream};
use std::sync::Arc;

/// The cluster's feature level, and how far an upgrade has come.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeatureStatus {
    /// The cluster's feature level.
    pub level: u32,
    /// The highest level that any node supports. The cluster rises to it once all nodes do.
    pub target: u32,
    /// The nodes that support less than `target` or did not answer. Empty if `level` is `target`.
    pub holdouts: Vec<Holdout>,
}

impl Client {
    /// Asks every node which feature level it supports. New features stay off until an upgrade has
    /// reached all nodes; the cluster then raises its level by itself.
    ///
    /// ```
    #[doc = connected!()]
    /// let status = client.feature_status().await;
    /// for node in &status.holdouts {
    ///     println!("{} keeps the cluster at level {}", node.address, status.level);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn feature_status(&self) -> FeatureStatus {
        let (view, answers) = self.ask_levels().await;
        let level = view.feature_level();
        let supported = answers.iter().map(|answer| answer.feature_level);
        let target = supported.fold(level, u32::max);
        let holdouts = reports(&view, &answers).holdouts(&view, target).collect();
        FeatureStatus {
            level,
            target,
            holdouts,
        }
    }

    /// The members' answers, and the newest view that they reveal.
    async fn ask_levels(&self) -> (Arc<View>, Vec<Deltas>) {
        let members = self
            .connected_view()
            .await
            .members
            .clone()
            .into_vec()
            .into_iter();
        let members = members.filter(|member| member.state != MemberState::Lost);
        let asked = stream::iter(members).map(|member| self.ask_level(member));
        let answers = asked.buffer_unordered(ASKED_MAX);
        let answers: Vec<_> = answers.filter_map(std::future::ready).collect().await;
        let newest = answers.iter().map(|answer| answer.newest.ordinal()).max();
        self.catch_up(newest.unwrap_or(0)).await;
        (self.view(), answers)
    }

    async fn ask_level(&self, member: Member) -> Option<Deltas> {
        // No record follows this epoch, so the answer is short.
        let after = EpochId {
            number: EPOCH_NUMBER_MAX,
            ..EpochId::default()
        };
        let node = (member.id, member.address.as_str());
        let answer = self.ask_at::<Epochs>(node, &after, REPORT_MAX).await.ok();
        answer.filter(|answer| answer.node == member.id)
    }
}

fn reports(view: &View, answers: &[Deltas]) -> Reports {
    let mut reports = Reports::default();
    for answer in answers {
        reports.record(view, answer.node, answer.feature_level);
    }
    reports
}
