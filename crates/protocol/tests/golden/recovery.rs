//! Pinned encodings of the messages of a forced reconfiguration.

use super::fixtures::CLUSTER;
use super::pin;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::codec::{DecodeError, encode};
use annulet_protocol::ids::{ChangeId, EpochHash, Incarnation, NodeId};
use annulet_protocol::limits::{EPOCHS_MAX, VOTERS_MAX};
use annulet_protocol::metadata::recovery::{
    ForcedReconfiguration, LogPosition, MemberFound, RecoverOutcome, RecoverReply, RecoverRequest,
    Seal,
};
use annulet_protocol::metadata::{
    EpochId, MetadataAnswer, MetadataQuestion, MetadataReply, MetadataRequest, Offer,
};
use annulet_protocol::route::Message as _;
use bytes::Bytes;
use std::assert_matches;

fn point(generation: u64) -> EpochId {
    let hash = "5ef2c981213182ad76bd50c2e6028604".parse().unwrap();
    EpochId {
        generation,
        number: 7,
        hash,
    }
}

fn log_position() -> LogPosition {
    LogPosition {
        newest: point(2),
        sealed: 3,
        known: true,
        records: vec![Bytes::from_static(b"record")],
        ballot: Ballot {
            number: 5,
            proposer: Incarnation([0xba; 16]),
        },
        accepted: Some(Bytes::from_static(b"record")),
        recovering: false,
    }
}

#[test]
fn fence_and_offer_encodings_are_stable() {
    let request = |question| MetadataRequest {
        cluster: CLUSTER,
        question,
    };
    let seal = Seal {
        generation: 2,
        after: point(0),
    };
    let offer = Offer {
        records: vec![Bytes::from_static(b"record")],
        settled: 6,
        hash: EpochHash([0xe6; 16]),
        generation: 2,
    };
    for (question, expected) in [
        (
            MetadataQuestion::Seal(seal),
            "82a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a87175657374696f6e \
             81a47365616c82aa67656e65726174696f6e02a5616674657282a66e756d62657207a468 \
             617368c4105ef2c981213182ad76bd50c2e6028604",
        ),
        (
            MetadataQuestion::Offer(offer),
            "82a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a87175657374696f6e \
             81a56f6666657284a77265636f72647391c4067265636f7264a7736574746c656406a468 \
             617368c410e6e6e6e6e6e6e6e6e6e6e6e6e6e6e6e6aa67656e65726174696f6e02",
        ),
    ] {
        pin(&request(question), MetadataRequest::decode, expected);
    }
}

fn answer(answer: MetadataAnswer) -> MetadataReply {
    MetadataReply {
        cluster: CLUSTER,
        node: NodeId(9),
        answer,
    }
}

#[test]
fn fence_reply_encoding_is_stable() {
    for (reported, expected) in [
        (
            MetadataAnswer::LogPosition(Box::new(log_position())),
            "83a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a6616e \
             7377657281a67374616e647386a66e657765737483aa67656e65726174696f6e02a66e75 \
             6d62657207a468617368c4105ef2c981213182ad76bd50c2e6028604a67365616c656403 \
             a56b6e6f776ec3a77265636f72647391c4067265636f7264a662616c6c6f7482a66e756d \
             62657205a870726f706f736572c410babababababababababababababababaa861636365 \
             70746564c4067265636f7264",
        ),
        (
            MetadataAnswer::SealedAbove(3),
            "83a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a6616e \
             7377657281ac7365616c65645f61626f766503",
        ),
    ] {
        pin(&answer(reported), MetadataReply::decode, expected);
    }
}

fn reply(outcome: RecoverOutcome) -> RecoverReply {
    let found = |id, newest, why: &str| MemberFound {
        id: NodeId(id),
        newest,
        sealed: 0,
        forks: false,
        why: why.into(),
    };
    RecoverReply {
        cluster: CLUSTER,
        node: NodeId(9),
        members: vec![
            MemberFound {
                sealed: 2,
                forks: true,
                ..found(1, Some(point(0)), "")
            },
            found(2, None, "why"),
        ],
        newest: point(0),
        keepers: vec![NodeId(1), NodeId(2), NodeId(3)],
        outcome,
    }
}

#[test]
fn recover_request_and_reply_encodings_are_stable() {
    let request = RecoverRequest {
        cluster: CLUSTER,
        recovery: ChangeId([0xab; 16]),
        proceed: true,
    };
    pin(
        &request,
        RecoverRequest::decode,
        "83a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a87265636f76657279 \
             c410ababababababababababababababababa770726f63656564c3",
    );
    let forced = || ForcedReconfiguration {
        epoch: point(2),
        keepers: vec![NodeId(1), NodeId(2)],
    };
    for (outcome, expected) in [
        (
            RecoverOutcome::Possible(forced()),
            "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a76d65 \
             6d626572739284a2696401a66e657765737482a66e756d62657207a468617368c4105ef2 \
             c981213182ad76bd50c2e6028604a67365616c656402a5666f726b73c382a2696402a377 \
             6879a3776879a66e657765737482a66e756d62657207a468617368c4105ef2c981213182 \
             ad76bd50c2e6028604a76b65657065727393010203a76f7574636f6d6581a8706f737369 \
             626c6582a565706f636883aa67656e65726174696f6e02a66e756d62657207a468617368 \
             c4105ef2c981213182ad76bd50c2e6028604a76b656570657273920102",
        ),
        (
            RecoverOutcome::Done(forced()),
            "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a76d65 \
             6d626572739284a2696401a66e657765737482a66e756d62657207a468617368c4105ef2 \
             c981213182ad76bd50c2e6028604a67365616c656402a5666f726b73c382a2696402a377 \
             6879a3776879a66e657765737482a66e756d62657207a468617368c4105ef2c981213182 \
             ad76bd50c2e6028604a76b65657065727393010203a76f7574636f6d6581a4646f6e6582 \
             a565706f636883aa67656e65726174696f6e02a66e756d62657207a468617368c4105ef2 \
             c981213182ad76bd50c2e6028604a76b656570657273920102",
        ),
        (
            RecoverOutcome::Unsettled(forced()),
            "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a76d65 \
             6d626572739284a2696401a66e657765737482a66e756d62657207a468617368c4105ef2 \
             c981213182ad76bd50c2e6028604a67365616c656402a5666f726b73c382a2696402a377 \
             6879a3776879a66e657765737482a66e756d62657207a468617368c4105ef2c981213182 \
             ad76bd50c2e6028604a76b65657065727393010203a76f7574636f6d6581a9756e736574 \
             746c656482a565706f636883aa67656e65726174696f6e02a66e756d62657207a4686173 \
             68c4105ef2c981213182ad76bd50c2e6028604a76b656570657273920102",
        ),
        (
            RecoverOutcome::Refused("why".into()),
            "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a76d65 \
             6d626572739284a2696401a66e657765737482a66e756d62657207a468617368c4105ef2 \
             c981213182ad76bd50c2e6028604a67365616c656402a5666f726b73c382a2696402a377 \
             6879a3776879a66e657765737482a66e756d62657207a468617368c4105ef2c981213182 \
             ad76bd50c2e6028604a76b65657065727393010203a76f7574636f6d6581a77265667573 \
             6564a3776879",
        ),
        (
            RecoverOutcome::Interrupted("why".into()),
            "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646509a76d65 \
             6d626572739284a2696401a66e657765737482a66e756d62657207a468617368c4105ef2 \
             c981213182ad76bd50c2e6028604a67365616c656402a5666f726b73c382a2696402a377 \
             6879a3776879a66e657765737482a66e756d62657207a468617368c4105ef2c981213182 \
             ad76bd50c2e6028604a76b65657065727393010203a76f7574636f6d6581ab696e746572 \
             727570746564a3776879",
        ),
    ] {
        pin(&reply(outcome), RecoverReply::decode, expected);
    }
}

#[test]
fn lists_over_their_limits_are_refused() {
    let many = LogPosition {
        records: vec![Bytes::new(); EPOCHS_MAX + 1],
        ..log_position()
    };
    let many = answer(MetadataAnswer::LogPosition(Box::new(many)));
    let over = MetadataReply::decode(&encode(&many));
    assert_matches!(over, Err(DecodeError::Limit(_)));
    let voters = vec![NodeId(1); VOTERS_MAX + 1];
    let forced = ForcedReconfiguration {
        epoch: point(1),
        keepers: voters.clone(),
    };
    let crowded = RecoverReply {
        keepers: voters,
        ..reply(RecoverOutcome::Refused("why".into()))
    };
    for reply in [crowded, reply(RecoverOutcome::Done(forced))] {
        let over = RecoverReply::decode(&encode(&reply));
        assert_matches!(over, Err(DecodeError::Limit(_)));
    }
}
