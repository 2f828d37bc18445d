//! Membership over HTTPS: which roles may change members, and which may stream a node's data.

use crate::support::many::Many;
use crate::support::{CLUSTER, Caller, TIMEOUT, eventually, listener, request};
use annulet_protocol::codec;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ChangeId, ClusterId, NodeId};
use annulet_protocol::members::{
    LeaveMember, MemberCommand, MemberReply, MemberRequest, SetMember,
};
use annulet_protocol::message::{Answer, FailureKind, Operation, RefusalKind, Request};
use annulet_protocol::metadata::recovery::RecoverReply;
use annulet_protocol::metadata::recovery::{RecoverOutcome, RecoverRequest};
use annulet_protocol::rebalance::StreamRange;
use annulet_protocol::route::Message as _;
use annulet_protocol::view::{Member, MemberState, View};
use tokio::sync::Mutex;

async fn three_nodes() -> Many {
    let mut cluster = Many::prepare(3, |config| config);
    for at in 0..3 {
        cluster.start(at).await;
    }
    cluster
}

fn asked(cluster: ClusterId, change: u8, command: MemberCommand) -> Vec<u8> {
    codec::encode(&MemberRequest {
        cluster,
        change: ChangeId([change; 16]),
        command,
    })
}

fn grow(id: NodeId, capacity: u32) -> MemberCommand {
    MemberCommand::Set(SetMember {
        id,
        capacity: Some(capacity),
        ..SetMember::default()
    })
}

fn join(id: u64) -> MemberCommand {
    MemberCommand::Join(Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    })
}

async fn view(caller: &mut Caller) -> View {
    codec::decode_view(&caller.get("/v1/view").await.body).unwrap()
}

async fn commit_change(caller: &mut Caller, body: Vec<u8>) -> MemberReply {
    let got = caller.post("/v1/members", body).await;
    assert_eq!(got.status, 200, "{:?}", got.failure());
    MemberReply::decode(&got.body).unwrap()
}

async fn refused(caller: &mut Caller, body: Vec<u8>) -> (u16, FailureKind) {
    let got = caller.post("/v1/members", body).await;
    (got.status, got.failure().kind)
}

#[tokio::test]
async fn member_changes_are_authorized_validated_and_idempotent() {
    let cluster = three_nodes().await;
    let mut admin = cluster.caller(0, "admin").await;
    let before = view(&mut admin).await;
    let id = before.members[1].id;
    let mut client = cluster.caller(0, "client").await;
    let mut peer = cluster.caller(0, "peer").await;
    let unauthorized = (403, FailureKind::Unauthorized);
    let set = || asked(CLUSTER, 1, grow(id, 5));
    assert_eq!(refused(&mut client, set()).await, unauthorized);
    assert_eq!(refused(&mut peer, set()).await, unauthorized);
    let first = commit_change(&mut admin, set()).await;
    assert_eq!(first.member.as_ref().map(|member| member.capacity), Some(5));
    // Retrying the same change is idempotent.
    assert_eq!(commit_change(&mut admin, set()).await.epoch, first.epoch);
    let joined = commit_change(&mut peer, asked(CLUSTER, 2, join(77))).await;
    let state = joined.member.map(|member| member.state);
    assert_eq!(
        state,
        Some(MemberState::Joining),
        "a new member must start as joining"
    );
    let conflict = (409, FailureKind::Conflict);
    let again = asked(CLUSTER, 3, join(77));
    assert_eq!(refused(&mut peer, again).await, conflict);
    let stranger = MemberCommand::Leave(LeaveMember { id: NodeId(99) });
    let stranger = asked(CLUSTER, 4, stranger);
    assert_eq!(refused(&mut admin, stranger).await, conflict);
    let none = asked(CLUSTER, 5, grow(id, 0));
    let invalid = (400, FailureKind::InvalidInput);
    assert_eq!(refused(&mut admin, none).await, invalid);
    let foreign = asked(ClusterId([9; 16]), 6, grow(id, 2));
    let wrong = (421, FailureKind::WrongCluster);
    assert_eq!(refused(&mut admin, foreign).await, wrong);
    let nonsense = b"nonsense".to_vec();
    assert_eq!(refused(&mut admin, nonsense).await, invalid);
}

#[tokio::test]
async fn node_joins_although_most_seeds_are_unresponsive() {
    let mut cluster = Many::prepare(1, |config| config);
    cluster.start_all().await;
    // These listeners never accept, so a connection to them hangs.
    let silent: Vec<_> = (0..4).map(|_| listener()).collect();
    let ports = silent.iter().map(|one| one.local_addr().unwrap().port());
    let seeds = ports.map(|port| format!("localhost:{port}")).collect();
    let joining = tokio::time::timeout(TIMEOUT, cluster.join_by(seeds));
    let joined = joining
        .await
        .expect("the join timed out although one seed responds");
    cluster.until_ready(joined).await;
}

#[tokio::test]
async fn first_node_can_decommission_before_a_heartbeat_with_the_second() {
    // The node sends a heartbeat once an hour.
    let mut cluster = Many::prepare(1, |mut config| {
        config.limits.hello_ms = 3_600_000;
        config
    });
    cluster.start_all().await;
    cluster.join().await;
    let admin = Mutex::new(cluster.caller(0, "admin").await);
    eventually(async || {
        let members = view(&mut *admin.lock().await).await.members;
        members.len() == 2 && members.iter().all(|m| m.state == MemberState::Active)
    })
    .await;
    let leave = MemberCommand::Leave(LeaveMember { id: NodeId(0) });
    let mut admin = admin.into_inner();
    let left = commit_change(&mut admin, asked(CLUSTER, 1, leave)).await;
    let state = left.member.map(|member| member.state);
    assert_eq!(state, Some(MemberState::Leaving));
}

#[tokio::test]
async fn node_restores_the_address_from_its_cluster_file() {
    let cluster = three_nodes().await;
    let mut admin = cluster.caller(0, "admin").await;
    let before = view(&mut admin).await;
    // Sets a stale address, as a node with an older cluster file would.
    let set = SetMember {
        id: before.members[1].id,
        address: Some("localhost:1".into()),
        ..SetMember::default()
    };
    let set = asked(CLUSTER, 1, MemberCommand::Set(set));
    let epoch = commit_change(&mut admin, set).await.epoch;
    let admin = Mutex::new(admin);
    eventually(async || {
        let now = view(&mut *admin.lock().await).await;
        now.epoch > epoch && now.members == before.members
    })
    .await;
}

#[tokio::test]
async fn relocated_node_announces_its_new_address() {
    let mut cluster = three_nodes().await;
    let mut admin = cluster.caller(0, "admin").await;
    let id = view(&mut admin).await.members[0].id;
    // Advance the epoch past that of the cluster files.
    commit_change(&mut admin, asked(CLUSTER, 1, grow(id, 2))).await;
    cluster.stop(1).await;
    let address = cluster.relocate(1);
    cluster.start(1).await;
    let admin = Mutex::new(admin);
    eventually(async || view(&mut *admin.lock().await).await.members[1].address == address).await;
}

#[tokio::test]
async fn nodes_relocated_all_at_once_find_each_other_through_seeds() {
    let mut cluster = Many::prepare(3, |config| config);
    cluster.start_all().await;
    for at in 0..3 {
        cluster.stop(at).await;
    }
    let addresses = cluster.relocate_all();
    for at in 0..3 {
        cluster.start(at).await;
    }
    let admin = Mutex::new(cluster.caller(0, "admin").await);
    eventually(async || {
        let members = view(&mut *admin.lock().await).await.members;
        members.iter().map(|member| &member.address).eq(&addresses)
    })
    .await;
}

/// A request for a page of a token range that is not being rebalanced.
fn page() -> Operation {
    Operation::StreamRange(StreamRange {
        node: NodeId(1),
        since: 1,
        from: KeyHash(0),
        until: KeyHash(0),
        after: "".into(),
        last: "".into(),
        digest: None,
        fingerprint: None,
        bytes_max: 1_000,
    })
}

async fn refusal_of_page(peer: &mut Caller, budget_ms: u32) -> RefusalKind {
    let asked = Request {
        budget_ms,
        ..request(vec![page()])
    };
    let reply = peer.post("/v1/ops", codec::encode(&asked)).await.reply();
    let Answer::Refused(refusal) = &reply.results[0] else {
        panic!("expected a refusal, since no range is moving: {reply:?}");
    };
    refusal.kind
}

#[tokio::test]
async fn range_streaming_requires_the_peer_role_and_an_active_move() {
    let cluster = three_nodes().await;
    let asked = codec::encode(&request(vec![page()]));
    for role in ["client", "admin"] {
        let mut caller = cluster.caller(0, role).await;
        let got = caller.post("/v1/ops", asked.clone()).await;
        let reported = (got.status, got.failure().kind);
        assert_eq!(reported, (403, FailureKind::Unauthorized), "{role}");
    }
    let mut peer = cluster.caller(0, "peer").await;
    let refused = refusal_of_page(&mut peer, 10_000).await;
    assert_eq!(refused, RefusalKind::StaleEpoch);
}

fn recovery(cluster: ClusterId, proceed: bool) -> Vec<u8> {
    codec::encode(&RecoverRequest {
        cluster,
        recovery: ChangeId([8; 16]),
        proceed,
    })
}

#[tokio::test]
async fn forced_reconfiguration_requires_an_admin_and_a_lost_majority() {
    let mut cluster = three_nodes().await;
    let unauthorized = (403, FailureKind::Unauthorized);
    for role in ["client", "peer"] {
        let mut caller = cluster.caller(0, role).await;
        let got = caller.post("/v1/recover", recovery(CLUSTER, true)).await;
        assert_eq!((got.status, got.failure().kind), unauthorized, "{role}");
    }
    let mut admin = cluster.caller(0, "admin").await;
    let foreign = recovery(ClusterId([9; 16]), true);
    let got = admin.post("/v1/recover", foreign).await;
    assert_eq!(
        (got.status, got.failure().kind),
        (421, FailureKind::WrongCluster)
    );
    let got = admin.post("/v1/recover", b"nonsense".to_vec()).await;
    assert_eq!(
        (got.status, got.failure().kind),
        (400, FailureKind::InvalidInput)
    );
    let asked = async |admin: &mut Caller, proceed| {
        let got = admin.post("/v1/recover", recovery(CLUSTER, proceed)).await;
        RecoverReply::decode(&got.body).unwrap()
    };
    for proceed in [false, true] {
        let reply = asked(&mut admin, proceed).await;
        assert!(reply.members.iter().all(|found| found.newest.is_some()));
        let refused = matches!(&reply.outcome, RecoverOutcome::Refused(why) if why.contains("3"));
        assert!(
            refused,
            "not refused although all voters are up: {:?}",
            reply.outcome
        );
    }
    cluster.stop(1).await;
    cluster.stop(2).await;
    let reply = asked(&mut admin, false).await;
    let answers: Vec<_> = reply.members.iter().map(|f| f.newest.is_some()).collect();
    assert_eq!(answers, [true, false, false]);
    assert!(matches!(reply.outcome, RecoverOutcome::Possible(_)));
    assert_eq!(
        view(&mut admin).await.tip.generation,
        0,
        "a dry run changed the generation"
    );
    let first = asked(&mut admin, true).await.outcome;
    let RecoverOutcome::Done(forced) = &first else {
        panic!("{first:?}");
    };
    let after = view(&mut admin).await;
    assert_eq!(after.point(), forced.epoch);
    assert_eq!(after.tip.keepers, [after.members[0].id]);
    assert_eq!(after.members.len(), 3, "lost nodes must remain members");
    // Retrying the same recovery is idempotent.
    assert_eq!(asked(&mut admin, true).await.outcome, first);
    // A node that returns adopts the new metadata log.
    cluster.start(1).await;
    let mut back = cluster.caller(1, "admin").await;
    let joins = async {
        while view(&mut back).await.point() != forced.epoch {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let joins = tokio::time::timeout(std::time::Duration::from_secs(20), joins);
    joins
        .await
        .expect("the restarted node did not adopt the new metadata log");
}
