internal import AnnuletCore

/// The progress of a bucket's move, or of the erasure of the deleted buckets.
public struct BucketMoveStatus: Hashable, Sendable {
    /// The bucket's name, or `nil` for the erasure of the deleted buckets.
    public let bucket: String?
    /// `copying`, `draining`, `erasing`, or `done` if nothing is in progress.
    public let phase: String
    /// Whether the move was cancelled, and the partitions are switching back.
    public let isCancelled: Bool
    /// The replication factor in each region after the move.
    public let replicas: Int
    /// The home regions after the move. Empty means every region.
    public let regions: [String]
    /// The number of partitions.
    public let partitions: Int
    /// The number of partitions that have yet to switch to their new replicas.
    public let partitionsLeft: Int
    /// The addresses of up to 64 nodes that are still draining or erasing.
    public let waitsFor: [String]
    /// The addresses of up to 64 nodes that did not answer, and may block the phase.
    public let unreachable: [String]
    /// The addresses of up to 64 removed nodes whose disks may still hold the data.
    public let unconfirmed: [String]
    /// The number of nodes that were removed before they confirmed the erasure.
    public let unconfirmedCount: Int
}

extension BucketMoveStatus {
    init(_ native: AnnuletCore.BucketMoveStatus) {
        bucket = native.bucket
        phase = native.phase
        isCancelled = native.isCancelled
        replicas = Int(native.replicas)
        regions = native.regions
        partitions = Int(native.partitions)
        partitionsLeft = Int(native.partitionsLeft)
        waitsFor = native.waitsFor
        unreachable = native.unreachable
        unconfirmed = native.unconfirmed
        unconfirmedCount = Int(native.unconfirmedCount)
    }
}
