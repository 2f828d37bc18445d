//! The error type of the client API.

mod reason;

use crate::op_id::OpId;
use annulet_protocol::siblings::merges::MergeError;
pub use reason::Reason;
use std::fmt;

/// The category of an error, which tells the caller how to react.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
/// # let profiles = client.bucket("default");
/// use annulet::ErrorKind;
///
/// match profiles.get("user:kind").await {
///     Ok(profile) => println!("found: {}", profile.is_some()),
///     Err(error) => match error.kind() {
///         ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded => {
///             println!("try again later: {error}");
///         }
///         ErrorKind::Unauthorized => println!("change the profile: {error}"),
///         _ => return Err(error),
///     },
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is invalid: for example, a key or value is too large, the bucket does not exist,
    /// or the level needs more replicas than the bucket has. Correct the request.
    InvalidInput,
    /// The condition of a conditional write did not hold. Read the key again before retrying.
    Conflict,
    /// Too few replicas were reachable or accepted the request. Retry later, or use a lower
    /// consistency level (strong buckets have no levels).
    Unavailable,
    /// The deadline passed, and a write may or may not have been applied. If
    /// [`Error::is_retryable`] is true, retry, possibly with a longer timeout.
    Timeout,
    /// The nodes are overloaded. Back off and retry at a lower rate.
    Overloaded,
    /// The nodes rejected this client's certificate or role. Correct the profile.
    Unauthorized,
    /// The client was closed. Connect a new one.
    Closed,
    /// A bug in Annulet. Please report it.
    Internal,
}

impl ErrorKind {
    /// All error kinds of this release.
    ///
    /// ```
    /// use annulet::ErrorKind;
    ///
    /// assert!(ErrorKind::ALL.contains(&ErrorKind::Timeout));
    /// ```
    pub const ALL: &'static [Self] = &[
        Self::InvalidInput,
        Self::Conflict,
        Self::Unavailable,
        Self::Timeout,
        Self::Overloaded,
        Self::Unauthorized,
        Self::Closed,
        Self::Internal,
    ];

    /// Returns the name, which is the same in every language binding.
    ///
    /// ```
    /// assert_eq!(annulet::ErrorKind::InvalidInput.as_str(), "InvalidInput");
    /// ```
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InvalidInput => "InvalidInput",
            Self::Conflict => "Conflict",
            Self::Unavailable => "Unavailable",
            Self::Timeout => "Timeout",
            Self::Overloaded => "Overloaded",
            Self::Unauthorized => "Unauthorized",
            Self::Closed => "Closed",
            Self::Internal => "Internal",
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Whether a failed write may have taken effect.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
/// # let profiles = client.bucket("default");
/// use annulet::Outcome;
///
/// match profiles.put("user:outcome", "Ada").await.map_err(|error| error.outcome()) {
///     Ok(written) => println!("stored as {}", written.version),
///     Err(Some(Outcome::NotApplied)) => println!("not stored, and never will be"),
///     Err(Some(Outcome::Unknown) | None) => println!("perhaps stored"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The write was not applied on any replica and never will be.
    NotApplied,
    /// The write may have been applied, or may still be applied later.
    Unknown,
}

impl Outcome {
    /// Returns the name, which is the same in every language binding.
    ///
    /// ```
    /// assert_eq!(annulet::Outcome::NotApplied.as_str(), "not_applied");
    /// ```
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotApplied => "not_applied",
            Self::Unknown => "unknown",
        }
    }
}

/// The error of a failed operation. Programs should act on its [kind](Error::kind). The message is
/// for people and can change in any release.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
/// # let profiles = client.bucket("default");
/// use annulet::{ErrorKind, Outcome};
///
/// let refused = profiles.put("", "Ada").await;
/// if let Err(error) = refused {
///     assert_eq!(error.kind(), ErrorKind::InvalidInput);
///     assert_eq!(error.outcome(), Some(Outcome::NotApplied));
///     assert!(!error.is_retryable());
///     println!("{error}");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    reason: Option<Reason>,
    message: String,
    outcome: Option<Outcome>,
    /// Boxed: nearly no error has one, and every result is as large as its error.
    op_id: Option<Box<OpId>>,
}

/// The result of a fallible client call.
///
/// ```
/// fn number(value: &[u8]) -> annulet::Result<u64> {
///     let number = String::from_utf8_lossy(value).parse();
///     number.map_err(|_| annulet::Error::new(annulet::ErrorKind::InvalidInput, "no number"))
/// }
/// assert_eq!(number(b"7")?, 7);
/// # Ok::<(), annulet::Error>(())
/// ```
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Creates an error with the given kind and message.
    ///
    /// ```
    /// use annulet::{Error, ErrorKind};
    ///
    /// // For functions of one's own that fail like those of this crate.
    /// let error = Error::new(ErrorKind::InvalidInput, "no such product");
    /// assert_eq!(error.to_string(), "InvalidInput: no such product");
    /// ```
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            reason: None,
            message: message.into(),
            outcome: None,
            op_id: None,
        }
    }

    /// Returns this error with the outcome of its write attached.
    ///
    /// ```
    /// use annulet::{Error, ErrorKind, Outcome};
    ///
    /// let error = Error::new(ErrorKind::Timeout, "too late").with_outcome(Outcome::Unknown);
    /// assert_eq!(error.outcome(), Some(Outcome::Unknown));
    /// ```
    #[must_use]
    pub fn with_outcome(mut self, outcome: Outcome) -> Self {
        self.outcome = Some(outcome);
        self
    }

    /// Returns this error with a reason.
    #[doc(hidden)]
    #[must_use]
    pub fn with_reason(mut self, reason: impl Into<Option<Reason>>) -> Self {
        self.reason = reason.into();
        self
    }

    /// This error for another call, without the outcome and op id of its own write.
    #[doc(hidden)]
    #[must_use]
    pub fn without_outcome(&self) -> Self {
        Self::new(self.kind, self.message()).with_reason(self.reason)
    }

    /// Returns this error with advice appended to its message.
    #[doc(hidden)]
    #[must_use]
    pub fn with_advice(mut self, advice: &str) -> Self {
        self.message = format!("{}: {advice}", self.message);
        self
    }

    /// The error for a value that the bucket's merge function rejects, with advice.
    #[doc(hidden)]
    pub fn of_merge(error: MergeError) -> Self {
        let advice = match error {
            MergeError::Malformed { .. } => {
                "store only values encoded by this package's counter or set functions"
            }
            MergeError::TooMany { .. } => "split it across several keys, or use a strong bucket",
        };
        Self::new(ErrorKind::InvalidInput, format!("{error}: {advice}"))
    }

    /// The error for an operation that its caller cancelled.
    #[doc(hidden)]
    pub fn given_up() -> Self {
        Self::new(ErrorKind::Closed, "the operation was cancelled")
    }

    /// Its kind is `Conflict` because the cluster has answered, and a repeat would end the same.
    pub(crate) fn over_read_limit() -> Self {
        Self::new(ErrorKind::Conflict, OVER_READ_LIMIT)
    }

    /// Whether a get with a size limit found a longer value.
    #[doc(hidden)]
    pub fn is_over_read_limit(&self) -> bool {
        self.message == OVER_READ_LIMIT
    }

    /// Returns this error with the id of its write attached.
    #[must_use]
    pub(crate) fn with_op_id(mut self, op_id: OpId) -> Self {
        self.op_id = Some(Box::new(op_id));
        self
    }

    /// The same error with another message.
    #[must_use]
    pub(crate) fn with_message(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// Returns the error's category, which tells the caller how to react.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// use annulet::ErrorKind;
    ///
    /// let unknown = client.bucket("no-such-bucket").get("user:1").await;
    /// assert_eq!(unknown.map_err(|error| error.kind()), Err(ErrorKind::InvalidInput));
    /// # Ok(()) }
    /// ```
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the cause, if it is one that programs can tell apart.
    ///
    /// ```
    /// # use annulet_coordinator::{Error, ErrorKind, Reason};
    /// # let error = Error::new(ErrorKind::Overloaded, "").with_reason(Reason::Quota);
    /// let needs_operator = matches!(error.reason(), Some(Reason::Quota | Reason::NodeFull));
    /// # assert!(needs_operator);
    /// ```
    pub fn reason(&self) -> Option<Reason> {
        self.reason
    }

    /// Returns the human-readable description. Do not parse it: it can change in any release.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// if let Err(error) = client.bucket("no-such-bucket").get("user:1").await {
    ///     assert!(error.message().contains("no-such-bucket"));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the failed write may have taken effect, or `None` if the operation was not a
    /// write.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// use annulet::Outcome;
    ///
    /// let too_long = vec![b'k'; 5_000];
    /// let refused = profiles.put(&too_long, "Ada").await;
    /// assert_eq!(refused.map_err(|error| error.outcome()), Err(Some(Outcome::NotApplied)));
    /// let refused = profiles.get(&too_long).await;
    /// assert_eq!(refused.map_err(|error| error.outcome()), Err(None));
    /// # Ok(()) }
    /// ```
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Returns the id of a strong write whose outcome is unknown. Pass it to `Bucket::resolve` to
    /// find out whether the write was applied.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let locks = client.bucket("strong");
    /// match locks.put("job:op_id", "worker-3").await {
    ///     Ok(written) => println!("stored as {}", written.version),
    ///     Err(error) => match error.op_id() {
    ///         Some(op_id) => println!("{:?}", locks.resolve("job:op_id", op_id).await?),
    ///         None => return Err(error),
    ///     },
    /// }
    /// # Ok(()) }
    /// ```
    pub fn op_id(&self) -> Option<&OpId> {
        self.op_id.as_deref()
    }

    /// Returns whether the same call may succeed if it is retried later.
    ///
    /// A last-write-wins write with an unknown outcome is retryable: at worst it is written twice.
    /// A strong write with an unknown outcome is not, because the retry could apply it again after
    /// other writes. Call `Bucket::resolve` first.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// # let profiles = client.bucket("default");
    /// let mut tries = 0;
    /// let profile = loop {
    ///     match profiles.get("user:retry").await {
    ///         Err(error) if error.is_retryable() && tries < 3 => tries += 1,
    ///         done => break done?,
    ///     }
    /// };
    /// # Ok(()) }
    /// ```
    pub fn is_retryable(&self) -> bool {
        if self.op_id.is_some() {
            return false;
        }
        match self.kind {
            ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded => true,
            ErrorKind::InvalidInput
            | ErrorKind::Conflict
            | ErrorKind::Unauthorized
            | ErrorKind::Closed
            | ErrorKind::Internal => false,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.message)?;
        match self.outcome {
            Some(outcome) => write!(f, " (outcome {})", outcome.as_str()),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}

const OVER_READ_LIMIT: &str = "the value is longer than this read's size limit";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_listed_once() {
        let place = |kind: &ErrorKind| match kind {
            ErrorKind::InvalidInput => 0,
            ErrorKind::Conflict => 1,
            ErrorKind::Unavailable => 2,
            ErrorKind::Timeout => 3,
            ErrorKind::Overloaded => 4,
            ErrorKind::Unauthorized => 5,
            ErrorKind::Closed => 6,
            ErrorKind::Internal => 7,
        };
        assert!(ErrorKind::ALL.iter().map(place).eq(0..8));
    }
}
