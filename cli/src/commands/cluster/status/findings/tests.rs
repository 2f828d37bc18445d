use super::super::tests::three_nodes;
use super::*;
use crate::commands::cluster::guide::expect_shown;
use annulet::admin::Silence;

fn with_down(view: &View, down: &[u64]) -> Findings {
    let mut summary = ClusterSummary::default();
    summary.unreachable = down.iter().copied().map(NodeId).collect();
    Findings::new(view, summary, Vec::new(), None)
}

#[test]
fn the_most_serious_kind_decides_the_condition() {
    let view = three_nodes();
    let condition = |down: &[u64], problem: Problem| {
        let mut summary = ClusterSummary::default();
        summary.unreachable = down.iter().copied().map(NodeId).collect();
        let found = vec![(NodeId(3), problem.into())];
        Findings::new(&view, summary, found, None).condition().0
    };
    assert_eq!(condition(&[], Problem::QuotaFull), "healthy");
    assert_eq!(condition(&[], Problem::ClockSkew), "degraded");
    assert_eq!(condition(&[], Problem::CorruptRecords), "degraded");
    assert_eq!(condition(&[1], Problem::QuotaFull), "degraded");
    assert_eq!(condition(&[1, 2], Problem::QuotaFull), "outage");
}

#[test]
fn every_problem_is_shown_alike_from_a_summary_and_from_the_nodes() {
    let view = three_nodes();
    for problem in Problem::ALL {
        let found = vec![(NodeId(2), Finding::new(*problem, "the detail".into()))];
        let mut summary = ClusterSummary::default();
        summary.add_findings(&found);
        let shown = |findings: Findings| {
            let mut json = json!({});
            findings.add_json(&mut json, &view);
            assert_eq!(json["findings"][0]["problem"], problem.as_str());
            assert_eq!(
                json["findings"][0]["text"],
                findings.lines(&view, |_| true)[0]
            );
            json
        };
        let surveyed = shown(Findings::new(&view, summary, Vec::new(), None));
        let polled = shown(Findings::new(&view, ClusterSummary::default(), found, None));
        assert_eq!(surveyed, polled);
    }
}

#[test]
fn a_problem_without_a_finding_gets_its_title_and_few_nodes_are_named() {
    let mut summary = ClusterSummary::default();
    summary.problems = NodeGroup::all((1..=500).map(|id| (NodeId(id), Problem::DiskFull)));
    let view = three_nodes();
    let lines = Findings::new(&view, summary, Vec::new(), None).lines(&view, |_| true);
    let end = format!(" and 490 more: {}", Finding::from(Problem::DiskFull));
    assert!(lines.len() == 1 && lines[0].ends_with(&end), "{lines:?}");
}

#[test]
fn a_silence_is_a_broken_link_only_if_the_silent_node_is_up() {
    let mut summary = ClusterSummary::default();
    summary.silences = [2, 3]
        .map(|id| Silence::from((NodeId(id), NodeId(1), 0)))
        .into();
    summary.unreachable = vec![NodeId(3)];
    let view = three_nodes();
    let findings = Findings::new(&view, summary, Vec::new(), None);
    let lines = findings.lines(&view, |problem| problem == Problem::PeerUnreachable);
    let start = "kv-1:7400: cannot reach kv-2:7400; check DNS";
    assert!(lines.len() == 1 && lines[0].starts_with(start), "{lines:?}");
}

#[test]
fn only_a_node_that_stays_and_keeps_its_address_is_to_be_started() {
    let mut view = three_nodes();
    for (state, address, expected) in [
        (MemberState::Active, "kv-1:7400", [true, true]),
        (MemberState::Leaving, "kv-1:7400", [false, true]),
        (MemberState::Lost, "kv-1:7400", [false, true]),
        (MemberState::Leaving, "kv-2:7400", [false, true]),
        (MemberState::Active, "kv-2:7400", [false, false]),
    ] {
        view.members[0].state = state;
        view.members[0].address = address.into();
        let is_started = |id| down_node(&view, NodeId(id)).remedy.contains("start it");
        assert_eq!([1, 2].map(is_started), expected, "{state:?} at {address}");
    }
}

#[test]
fn replaced_node_is_named_with_its_replacement_and_never_gets_a_restart() {
    let mut view = three_nodes();
    let [old, new] = [2, 3].map(NodeId);
    view.members[2].address = "kv-2:7400".into();
    for (state, relation) in [
        (MemberState::Active, "shared with"),
        (MemberState::Leaving, "replaced by"),
    ] {
        view.members[1].state = state;
        let voters = with_down(&view, &[1, 2]).lines(&view, |one| one == Problem::NoVoterMajority);
        let voters = voters[0].replace("restart them: kv-1:7400;", "");
        let others = [needed_node(&view, old, 1), emptied_node(&view, old)];
        for line in others.iter().map(Finding::to_string).chain([voters]) {
            let name = format!("node {old} (kv-2:7400, {relation} node {new})");
            assert!(line.contains(&name), "{line}");
            assert!(!line.to_lowercase().contains("restart"), "{line}");
        }
    }
    assert_eq!(named(&view, &[new], 1), format!("node {new} (kv-2:7400)"));
    assert_eq!(crate::commands::membership::peers_advice(&view, old), None);
}

#[test]
fn lost_node_does_not_count_toward_the_replication_factor() {
    let mut view = three_nodes();
    assert!(under_replicated(&view).is_empty());
    view.members[2].state = MemberState::Lost;
    let said = under_replicated(&view)[0].1.to_string();
    let expected = "asks for 3 replicas, the cluster has 2 nodes; add nodes";
    assert!(said.contains(expected), "{said}");
}

#[test]
fn the_findings_about_awaited_nodes_match_the_guide() {
    let view = three_nodes();
    expect_shown(&needed_node(&view, NodeId(3), 12).to_string());
    expect_shown(&emptied_node(&view, NodeId(3)).to_string());
    let single = needed_node(&view, NodeId(3), 1);
    assert!(single.detail.starts_with("1 move needs node"), "{single}");
}
