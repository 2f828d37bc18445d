//! The consistency level at which a backup reads.

use annulet::{BucketPolicy, Level};

/// A quorum, or more if the bucket's own levels need more to see every acknowledged write.
pub(super) fn read_level(bucket: &BucketPolicy) -> Level {
    match (bucket.read_level, bucket.write_level) {
        (level @ (Level::All | Level::EachQuorum), _) => level,
        (level @ Level::Explicit { read, .. }, _) if read > bucket.replicas / 2 + 1 => level,
        (_, Level::LocalQuorum) => Level::EachQuorum,
        _ => Level::Quorum,
    }
}

/// Whether a read at `used` sees every write that one at `wanted` is sure to see.
pub(super) fn covers(used: Level, wanted: Level) -> bool {
    match (used, wanted) {
        (Level::Available, _) => wanted == used,
        (Level::Explicit { read, .. }, Level::Explicit { read: needed, .. }) => read >= needed,
        (Level::All, _)
        | (_, Level::One | Level::Available | Level::Explicit { read: 1, .. })
        | (Level::EachQuorum, Level::Quorum | Level::LocalQuorum) => true,
        _ => used == wanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_covers_itself_and_weaker_ones() {
        let ascending = ["available", "one", "quorum", "each_quorum", "all"];
        for (rank, used) in ascending.iter().enumerate() {
            for (needed, wanted) in ascending.iter().enumerate() {
                let found = covers(used.parse().unwrap(), wanted.parse().unwrap());
                assert_eq!(found, rank >= needed, "{used} for {wanted}");
            }
        }
        assert!(!covers(Level::LocalQuorum, Level::Quorum));
        assert!(!covers(
            Level::Explicit { read: 1, write: 3 },
            Level::Quorum
        ));
    }

    #[test]
    fn a_backup_reads_at_least_a_quorum_and_no_less_than_the_bucket_needs() {
        let check = |read: &str, write: &str, expected: &str| {
            let bucket = BucketPolicy {
                read_level: read.parse().unwrap(),
                write_level: write.parse().unwrap(),
                ..BucketPolicy::new(1, "b")
            };
            assert_eq!(read_level(&bucket).to_string(), expected);
        };
        check("one", "all", "quorum");
        check("available", "available", "quorum");
        check("r=1,w=3", "r=1,w=3", "quorum");
        check("r=3,w=1", "r=3,w=1", "r=3,w=1");
        check("all", "one", "all");
        check("local_quorum", "local_quorum", "each_quorum");
    }
}
