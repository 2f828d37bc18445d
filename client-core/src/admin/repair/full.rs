//! A full repair: starting it on every node, and following it to its end.

use super::members;
use crate::admin::ask::ASKED_MAX;
use crate::client::Client;
use crate::system::Clock;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::repair::status::{FullRepair, RepairRequest};
use annulet_protocol::route::{self, Empty, StartRepair};
use annulet_protocol::view::Member;
use futures_util::{StreamExt, stream};
use std::time::Duration;

/// The longest time that a node has to accept the request.
const START_MAX: Duration = Duration::from_secs(5);
/// A node that has not answered for this long counts as unreachable.
pub(super) const SILENT_MS_MAX: u64 = 15_000;

/// A full repair that was started with [`Client::start_repair`]. Dropping it does not stop the
/// repair.
#[derive(Debug)]
pub struct Repair {
    client: Client,
    clock: Clock,
    members: Vec<RepairProgress>,
}

/// The progress of a full repair on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairProgress {
    /// The node's id.
    pub id: NodeId,
    /// The node's `host:port`.
    pub address: String,
    /// Whether the repair is running, or how it ended.
    pub state: RepairState,
    /// The figures that the node reported last.
    pub figures: FullRepair,
    /// Why the latest request to the node failed, if it did.
    pub error: Option<String>,
    /// When the node last answered, in milliseconds since the start.
    answered_ms: u64,
}

/// The state of a full repair on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RepairState {
    /// The node is scanning or comparing its ranges.
    Running,
    /// The node has compared every range with all other replicas.
    Finished,
    /// The node could not compare some ranges with all other replicas.
    Failed,
    /// The node did not accept the request, or has not answered for 15 seconds.
    Unreachable,
    /// The node rejected the request as invalid, as a node of another version can.
    Unsupported,
    /// The node restarted, which cancels its repair.
    Restarted,
}

impl Client {
    /// Starts a full repair of one bucket, or of all, on every node that is not marked as lost.
    /// Each node scans its ranges again and compares them with the other replicas.
    ///
    /// A node that is unreachable does not fail the call: see [`Repair::members`].
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let mut repair = client.start_repair(Some("default")).await?;
    /// while repair.is_running() {
    ///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ///     repair.refresh().await;
    /// }
    /// for node in repair.members() {
    ///     println!("{}: {}", node.address, node.state.as_str());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unauthorized` if the client lacks the `admin` role. `InvalidInput` if the bucket does not
    /// exist, and `Unavailable` if too few nodes respond to tell.
    pub async fn start_repair(&self, bucket: Option<&str>) -> Result<Repair> {
        self.shared().ready().await?;
        let mut request = RepairRequest {
            cluster: self.view().cluster,
            bucket: None,
        };
        if let Some(name) = bucket {
            let missing = format!("bucket {name} does not exist");
            let found = self.find_bucket(name).await?;
            let found = found.ok_or_else(|| Error::new(ErrorKind::InvalidInput, missing))?;
            request.bucket = Some(found.number);
        }
        let view = self.connected_view().await;
        let asked = stream::iter(members(&view)).map(|member| async move {
            let answer = self.ask_to_repair(&member, request).await;
            (member, answer)
        });
        let answers: Vec<_> = asked.buffered(ASKED_MAX).collect().await;
        let mut errors = answers
            .iter()
            .filter_map(|(_, answer)| answer.as_ref().err());
        if let Some(error) = errors.find(|error| error.kind() == ErrorKind::Unauthorized)
            && answers.iter().all(|(_, answer)| answer.is_err())
        {
            return Err(error.clone());
        }
        let progress = |(member, answer)| RepairProgress::new(member, answer);
        Ok(Repair {
            client: self.clone(),
            clock: Clock::start(),
            members: answers.into_iter().map(progress).collect(),
        })
    }

    async fn ask_to_repair(&self, member: &Member, request: RepairRequest) -> Result<FullRepair> {
        let node = (member.id, member.address.as_str());
        // The report shows that this is the right node.
        self.ask_at::<route::Repair>(node, &Empty, START_MAX)
            .await?;
        self.ask_at::<StartRepair>(node, &request, START_MAX).await
    }
}

impl Repair {
    /// Each node's progress at the last [`Repair::refresh`].
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// for member in client.start_repair(None).await?.members() {
    ///     println!("{}: {}", member.address, member.state.as_str());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn members(&self) -> &[RepairProgress] {
        &self.members
    }

    /// Whether any node was still repairing at the last [`Repair::refresh`].
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// if !client.start_repair(None).await?.is_running() {
    ///     println!("no node accepted the request");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn is_running(&self) -> bool {
        self.members.iter().any(RepairProgress::is_running)
    }

    /// Asks the nodes that are still repairing for their progress.
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// let mut repair = client.start_repair(None).await?;
    /// while repair.is_running() {
    ///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ///     repair.refresh().await;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn refresh(&mut self) {
        let running = self.members.iter().enumerate();
        let running = running.filter(|(_, member)| member.is_running());
        let running = running.map(|(index, member)| (index, member.id, member.address.clone()));
        let client = &self.client;
        let asked = stream::iter(running.collect::<Vec<_>>());
        let asked = asked.map(|(index, id, address)| async move {
            (index, client.ask_repair(id, &address).await)
        });
        let mut answers = asked.buffer_unordered(ASKED_MAX);
        while let Some((index, answer)) = answers.next().await {
            let answer = answer.map(|report| report.full_repair);
            self.members[index].handle_report(answer, self.clock.mono_ms());
        }
    }
}

impl RepairProgress {
    /// The progress after the node's answer to the request.
    pub(super) fn new(member: Member, answer: Result<FullRepair>) -> Self {
        Self {
            id: member.id,
            address: member.address,
            state: match answer.as_ref().map_err(Error::kind) {
                Ok(_) => RepairState::Running,
                Err(ErrorKind::InvalidInput) => RepairState::Unsupported,
                Err(_) => RepairState::Unreachable,
            },
            error: answer.as_ref().err().map(|why| why.message().to_owned()),
            figures: answer.unwrap_or_default(),
            answered_ms: 0,
        }
    }

    /// Takes the node's latest full repair, `now_ms` after the start.
    pub(super) fn handle_report(&mut self, answer: Result<Option<FullRepair>>, now_ms: u64) {
        let latest = match answer {
            Ok(latest) => latest,
            Err(error) => {
                // One failure after a long pause between two polls proves little.
                let again = self.error.replace(error.message().to_owned()).is_some();
                if again && now_ms.saturating_sub(self.answered_ms) >= SILENT_MS_MAX {
                    self.state = RepairState::Unreachable;
                }
                return;
            }
        };
        self.error = None;
        self.answered_ms = now_ms;
        // A later request includes this one. The numbers start again when the node does.
        match latest.filter(|latest| latest.number >= self.figures.number) {
            Some(latest) => {
                self.figures = latest;
                self.state = match (latest.finished, latest.failed) {
                    (false, _) => RepairState::Running,
                    (true, 0) => RepairState::Finished,
                    (true, _) => RepairState::Failed,
                };
            }
            None => self.state = RepairState::Restarted,
        }
    }

    fn is_running(&self) -> bool {
        self.state == RepairState::Running
    }
}

impl RepairState {
    /// The name that the CLI prints.
    ///
    /// ```
    /// assert_eq!(annulet::admin::RepairState::Running.as_str(), "running");
    /// ```
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Unreachable => "unreachable",
            Self::Unsupported => "unsupported",
            Self::Restarted => "restarted",
        }
    }
}
