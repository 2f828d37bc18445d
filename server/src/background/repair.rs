//! Anti-entropy and purging, background replication of siblings, and repair of corrupt records.

pub(crate) mod anti_entropy;
pub(super) mod checkpoint;
