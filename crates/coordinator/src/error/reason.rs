//! The causes of errors that programs can tell apart.

/// The cause of an error, where its kind has several that call for different reactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// `Overloaded`: the bucket has reached its quota.
    Quota,
    /// `Overloaded`: a node has no room for the write, usually because its disk is full.
    NodeFull,
    /// `Unauthorized`: the certificate does not cover this bucket, or only for reading.
    OutOfScope,
    /// `Unauthorized`: the certificate lacks the role for the call, or was revoked.
    Forbidden,
    /// `InvalidInput`: the bucket does not exist.
    NoBucket,
    /// `InvalidInput`: the call needs a bucket of another mode.
    WrongMode,
    /// `Unavailable`: the client cannot connect, or its circuit breaker has found no node up.
    Unreachable,
}

impl Reason {
    /// Returns the name, which is the same in every language binding.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Quota => "quota",
            Self::NodeFull => "node_full",
            Self::OutOfScope => "out_of_scope",
            Self::Forbidden => "forbidden",
            Self::NoBucket => "no_bucket",
            Self::WrongMode => "wrong_mode",
            Self::Unreachable => "unreachable",
        }
    }
}
