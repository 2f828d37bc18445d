use super::*;

fn candidate(number: u64) -> Candidate {
    Candidate {
        member: MemberEntry::plain(number),
        peers: (1..=3)
            .map(|peer| MemberEntry::plain(peer).address)
            .collect(),
        value_bytes_max: None,
        feature_level: 2,
        is_known_to_a_cluster: false,
        is_permitted: number == 2,
    }
}

fn empty(number: u64) -> Answer {
    changed(number, |_| {})
}

fn changed(number: u64, change: impl FnOnce(&mut Candidate)) -> Answer {
    let mut candidate = candidate(number);
    change(&mut candidate);
    Answer::Report(StartupReport::Empty(candidate))
}

fn down() -> Answer {
    Answer::Unreachable("refused".into())
}

fn round(founding: &mut Founding, answers: &[Answer]) -> Decision {
    let answers = founding
        .addresses()
        .into_iter()
        .zip(answers.iter().cloned());
    founding.handle_answers(answers.collect())
}

#[track_caller]
fn check_waits(number: u64, answers: &[Answer], expected: &str) {
    let mut founding = Founding::new(candidate(number));
    for _ in 0..3 {
        let decision = round(&mut founding, answers);
        let is_expected = matches!(&decision, Decision::Wait(why) if why.contains(expected));
        assert!(is_expected, "{decision:?}");
    }
}

#[test]
fn the_first_peer_founds_after_two_rounds_in_which_all_are_empty() {
    let all = [empty(1), empty(2), changed(3, |old| old.feature_level = 1)];
    let mut founding = Founding::new(candidate(1));
    assert_eq!(round(&mut founding, &all), Decision::Confirm);
    let members = (1..=3).map(MemberEntry::plain).collect();
    assert_eq!(
        round(&mut founding, &all),
        Decision::Found { members, level: 1 }
    );
    check_waits(2, &all, "`host-1:7400` is about to found");
}

#[test]
fn empty_peers_found_only_if_one_of_them_is_permitted_in_both_rounds() {
    let permitted = [empty(1), empty(2), empty(3)];
    let second = changed(2, |peer| peer.is_permitted = false);
    let unpermitted = [empty(1), second, empty(3)];
    check_waits(1, &unpermitted, UNPERMITTED);
    let mut founding = Founding::new(candidate(1));
    for _ in 0..2 {
        assert_eq!(round(&mut founding, &permitted), Decision::Confirm);
        let ended = round(&mut founding, &unpermitted);
        assert_eq!(ended, Decision::Wait(UNPERMITTED.into()));
    }
}

#[test]
fn a_node_that_is_not_among_its_peers_never_founds() {
    check_waits(
        4,
        &[empty(1), empty(2), empty(3), empty(4)],
        "is about to found",
    );
}

#[test]
fn one_peer_that_may_have_data_prevents_founding() {
    let elsewhere = |peer: &mut Candidate| peer.member.address = "other:1".into();
    for (third, expected) in [
        (down(), "`host-3:7400` is unreachable (refused)"),
        (Answer::Report(StartupReport::Starting), "is starting"),
        (
            changed(3, |peer| peer.is_known_to_a_cluster = true),
            "existing cluster",
        ),
        (changed(3, elsewhere), "advertises `other:1`"),
        (
            changed(3, |peer| drop(peer.peers.pop_first())),
            "different `peers`",
        ),
        (
            changed(3, |peer| peer.value_bytes_max = Some(1)),
            "`value_bytes_max`",
        ),
    ] {
        check_waits(1, &[empty(1), empty(2), third], expected);
    }
}

#[test]
fn the_two_rounds_must_be_consecutive_and_see_the_same_directories() {
    let all = [empty(1), empty(2), empty(3)];
    let replaced = changed(3, |peer| peer.member.id.0 = 9);
    for third in [down(), Answer::Running, replaced] {
        let mut founding = Founding::new(candidate(1));
        assert_eq!(round(&mut founding, &all), Decision::Confirm);
        let between = round(&mut founding, &[empty(1), empty(2), third]);
        assert!(!matches!(between, Decision::Found { .. }), "{between:?}");
        assert_eq!(round(&mut founding, &all), Decision::Confirm);
    }
}

#[test]
fn one_running_peer_is_enough_to_join() {
    let decision = round(
        &mut Founding::new(candidate(1)),
        &[empty(1), down(), Answer::Running],
    );
    assert_eq!(decision, Decision::Join(vec!["host-3:7400".into()]));
}

#[test]
fn a_node_joins_only_if_its_address_leads_to_itself() {
    for (own, expected) in [
        (Answer::Running, "another node answers"),
        (
            changed(1, |other| other.member.id.0 = 9),
            "another node answers",
        ),
        (down(), "cannot reach its own address"),
    ] {
        check_waits(1, &[own, Answer::Running, Answer::Running], expected);
    }
}

#[test]
fn a_standing_survives_the_wire_and_an_unknown_one_prevents_founding() {
    for report in [StartupReport::Starting, StartupReport::Empty(candidate(1))] {
        let text = toml::to_string(&report).unwrap();
        assert_eq!(toml::from_str(&text), Ok(report));
    }
    assert_eq!(
        toml::from_str("standing = \"new\""),
        Ok(StartupReport::Starting)
    );
}
