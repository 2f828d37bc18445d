//! The HTTPS routes of a node. Each is declared once: its method, its path, its name in metrics and
//! logs, who may call it, and its messages. `messages` has the limits of those.

mod messages;

pub use messages::{Clearing, Empty, METADATA_BYTES_MAX, Message, READS_KEYS_MAX, TopSample};

use crate::hints::HintsReport;
use crate::hints::quarantine::{QuarantineReply, QuarantineRequest};
use crate::members::{MemberReply, MemberRequest};
use crate::message::Heartbeat;
use crate::metadata::recovery::{RecoverReply, RecoverRequest};
use crate::metadata::{
    BucketReply, BucketRequest, Deltas, EpochId, MetadataReply, MetadataRequest,
};
use crate::repair::status::{FullRepair, RepairReport, RepairRequest};
use crate::status::{self, CompactReply, StatusReply, StopReply};
use crate::survey::{ClusterSummary, SurveyReply, SurveyRequest};
use crate::top::TopKeys;
use crate::watch::{ChangePoll, Notices};
use bytes::Bytes;

/// A route with a typed request and reply.
pub trait Route {
    /// Its method, path and roles.
    const ENDPOINT: Endpoint;
    /// The query or the body of a request.
    type Request: Message;
    /// The body of a successful response.
    type Reply: Message;

    /// The path with its query, and the body.
    fn encode(request: &Self::Request) -> (String, Bytes) {
        let (path, encoded) = (Self::ENDPOINT.path(), request.encode());
        if Self::Request::IS_QUERY && !encoded.is_empty() {
            let query = String::from_utf8_lossy(&encoded);
            return (format!("{path}?{query}"), Bytes::new());
        }
        (path.to_owned(), encoded.into())
    }

    /// Whether a reply is sent with status 409 instead of 200.
    fn is_conflict(_reply: &Self::Reply) -> bool {
        false
    }
}

/// Who may call a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anyone, without a certificate.
    Public,
    /// Any role, and anyone if the data is open.
    Data,
    /// As `Data`, but no scoped certificate, because reports name keys and sizes of all buckets.
    Reports,
    /// Any role.
    AnyRole,
    /// Role `admin`.
    Admin,
    /// Role `admin`, and `peer` for the requests that a node sends about itself.
    AdminOrPeer,
    /// Role `peer`.
    Peer,
}

macro_rules! routes {
    ($(
        $(#[$doc:meta])*
        $route:ident: $method:ident $path:literal as $name:literal for $access:ident
        $(, $request:ty => $reply:ty $(, 409 if $is_conflict:expr)?)?;
    )+) => {
        /// Every route of a node.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Endpoint { $( $(#[$doc])* $route ),+ }

        impl Endpoint {
            /// Every endpoint, in order of declaration.
            pub const ALL: &[Self] = &[ $( Self::$route ),+ ];

            /// The endpoint with this path.
            pub fn at(path: &str) -> Option<Self> {
                match path { $( $path => Some(Self::$route), )+ _ => None }
            }
            /// The path, without a query.
            pub const fn path(self) -> &'static str {
                match self { $( Self::$route => $path ),+ }
            }
            /// `GET` or `POST`.
            pub fn method(self) -> &'static str {
                match self { $( Self::$route => stringify!($method) ),+ }
            }
            /// The name in metrics and in the audit log.
            pub fn name(self) -> &'static str {
                match self { $( Self::$route => $name ),+ }
            }
            /// Who may call it.
            pub fn access(self) -> Access {
                match self { $( Self::$route => Access::$access ),+ }
            }
        }
        $($(
            #[doc = concat!("The messages of [`Endpoint::", stringify!($route), "`].")]
            #[derive(Debug)]
            pub struct $route;

            impl Route for $route {
                const ENDPOINT: Endpoint = Endpoint::$route;
                type Request = $request;
                type Reply = $reply;
                $(fn is_conflict(reply: &$reply) -> bool { $is_conflict(reply) })?
            }
        )?)+
    };
}

routes! {
    /// Reads and writes.
    Ops: POST "/v1/ops" as "ops" for Data;
    /// Upgrades the connection to [frames](crate::frame).
    Frames: GET "/v1/frames" as "frames" for Data;
    /// The view, compressed if the caller accepts zstd.
    View: GET "/v1/view" as "view" for Data;
    /// The changed keys of a bucket, once there are any.
    Changes: POST "/v1/changes" as "changes" for Data, ChangePoll => Notices;
    /// Logs that the caller clears a bucket.
    Clear: POST "/v1/clearing" as "clearing" for Data, Clearing => ();
    /// The records that follow an epoch.
    Epochs: GET "/v1/chain" as "chain" for Data, EpochId => Deltas;

    /// The stored hints.
    Hints: GET "/v1/hints" as "hints" for Reports, Empty => HintsReport;
    /// Stored bytes, rebalance progress and health.
    Status: GET "/v1/status" as "status" for Reports, Empty => StatusReply;
    /// The state of all nodes, from a survey.
    Summary: GET "/v1/summary" as "summary" for Reports, Empty => ClusterSummary;
    /// The reasons not to stop the node. A script needs only the status code.
    SafeToStop: GET "/v1/safe-to-stop" as "safe_to_stop" for Reports, Empty => StopReply,
        409 if |reply: &StopReply| !reply.reasons.is_empty();
    /// Repair lag, purge delays, bucket sizes and workers.
    Repair: GET "/v1/repair" as "repair" for Reports, Empty => RepairReport;

    /// Creates, changes or deletes a bucket.
    Buckets: POST "/v1/buckets" as "buckets" for Admin, BucketRequest => BucketReply;
    /// Changes the membership. A peer may only join.
    Members: POST "/v1/members" as "members" for AdminOrPeer, MemberRequest => MemberReply;
    /// Announces that the node wants to stop, and reports why it must wait.
    PrepareStop: POST "/v1/prepare-stop" as "prepare_stop" for AdminOrPeer,
        status::PrepareStop => StopReply;
    /// Runs a forced reconfiguration, or a dry run of it.
    Recover: POST "/v1/recover" as "recover" for Admin, RecoverRequest => RecoverReply;
    /// Compacts the store, and answers when that is done.
    Compact: POST "/v1/compact" as "compact" for Admin, Empty => CompactReply;
    /// Discards and lists quarantined hints.
    Quarantine: POST "/v1/hints/quarantine" as "hints_quarantine" for Admin,
        QuarantineRequest => QuarantineReply;
    /// Starts a full repair.
    StartRepair: POST "/v1/repair/start" as "repair_start" for Admin, RepairRequest => FullRepair;
    /// Moves safe time to the present.
    TrustClocks: POST "/v1/trust-clocks" as "trust_clocks" for Admin, Empty => ();
    /// The hottest and largest keys of a sample.
    Top: GET "/v1/top" as "top" for Admin, TopSample => TopKeys;

    /// Exchanges heartbeats.
    Hello: POST "/v1/peer/hello" as "hello" for Peer, Heartbeat => Heartbeat;
    /// A question about the metadata log.
    Propose: POST "/v1/peer/chain" as "peer_chain" for Peer, MetadataRequest => MetadataReply;
    /// The merged answers of a share of the nodes.
    Survey: POST "/v1/peer/survey" as "peer_survey" for Peer, SurveyRequest => SurveyReply;
    /// When some keys of evicting buckets were last read.
    Reads: POST "/v1/peer/reads" as "peer_reads" for Peer, Bytes => Bytes;

    /// Permits a founding for as long as the request is open. The node holds it for a moment, and
    /// then refuses it with the reason for which it still waits. A serving node lacks this route.
    Found: POST "/v1/found" as "found" for AdminOrPeer, Empty => ();
    /// The state of a node that does not serve yet, as TOML. A serving node lacks this route.
    Founding: GET "/v1/peer/founding" as "peer_founding" for Peer;

    /// The metrics as text.
    Metrics: GET "/metrics" as "metrics" for AnyRole;
    /// 200 while the process is alive. It also takes `HEAD`.
    Health: GET "/healthz" as "healthz" for Public;
    /// The node's [`Readiness`](status::Readiness). It also takes `HEAD`.
    Ready: GET "/readyz" as "readyz" for Public;
}
