//! An operator's permission for nodes without data to found a cluster.

/// Part of every refusal of a node that has no data. Clients recognise such a node by this text,
/// because older ones cannot decode a new kind of failure.
pub const AWAITED: &str = "has no data, and waits to join or found the cluster";

/// An empty directory is either a missing volume or a first start, and only the operator knows.
pub const ADVICE: &str = "if it had data, stop it, mount its volume and start it again; to create \
                          a new, empty cluster, run `annulet cluster found`";
