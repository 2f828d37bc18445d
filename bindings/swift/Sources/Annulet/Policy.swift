internal import AnnuletCore

/// A consistency level: how many replicas must answer a request.
public struct Level: RawRepresentable, Hashable, Sendable, CustomStringConvertible {
    /// The level's name, which is the same in every language.
    public let rawValue: String

    /// Creates a level from its name. An invalid name fails the call that uses it.
    public init(rawValue: String) {
        self.rawValue = rawValue
    }

    /// One replica. This is the fastest level, but the staleness of its reads has no bound.
    public static let one = Level(rawValue: "one")
    /// A majority of all replicas.
    public static let quorum = Level(rawValue: "quorum")
    /// Every replica.
    public static let all = Level(rawValue: "all")
    /// A majority in the client's region.
    public static let localQuorum = Level(rawValue: "local_quorum")
    /// A majority in every region.
    public static let eachQuorum = Level(rawValue: "each_quorum")
    /// One replica or, if none is reachable, a fallback node that stores a hint (sloppy quorum).
    public static let available = Level(rawValue: "available")

    /// Creates a level with explicit replica counts for reads and writes.
    public static func explicit(read: Int, write: Int) -> Level {
        Level(rawValue: "r=\(read),w=\(write)")
    }

    /// The level's name.
    public var description: String { rawValue }
}

/// How a bucket handles concurrent writes to one key.
public struct Mode: RawRepresentable, Hashable, Sendable, CustomStringConvertible {
    /// The mode's name, which is the same in every language.
    public let rawValue: String

    /// Creates a mode from its name.
    public init(rawValue: String) {
        self.rawValue = rawValue
    }

    /// The last write wins.
    public static let lww = Mode(rawValue: "lww")
    /// Concurrent values are all kept, until a client that has read them overwrites them.
    public static let siblings = Mode(rawValue: "siblings")
    /// Operations on each key are linearizable, and writes can be conditional.
    public static let strong = Mode(rawValue: "strong")

    /// The mode's name.
    public var description: String { rawValue }
}

/// When a write is acknowledged.
public struct Durability: RawRepresentable, Hashable, Sendable, CustomStringConvertible {
    /// The durability's name, which is the same in every language.
    public let rawValue: String

    /// Creates a durability from its name.
    public init(rawValue: String) {
        self.rawValue = rawValue
    }

    /// After an fsync, which many writes share.
    public static let group = Durability(rawValue: "group")
    /// Up to 10 ms before the fsync. Strong buckets do not offer this.
    public static let async = Durability(rawValue: "async")

    /// The durability's name.
    public var description: String { rawValue }
}

/// The built-in merge that reads apply to siblings.
public struct Merge: RawRepresentable, Hashable, Sendable, CustomStringConvertible {
    /// The merge's name, which is the same in every language.
    public let rawValue: String

    /// Creates a merge from its name.
    public init(rawValue: String) {
        self.rawValue = rawValue
    }

    /// The union of sets; see ``setOf(_:)``.
    public static let union = Merge(rawValue: "union")
    /// The greatest value, compared byte by byte.
    public static let max = Merge(rawValue: "max")
    /// The sum of all additions, from at most 256 writers; see ``counterAdd(_:_:)``.
    public static let counter = Merge(rawValue: "counter")
    /// The value written last.
    public static let lww = Merge(rawValue: "lww")

    /// The merge's name.
    public var description: String { rawValue }
}

/// The settings of a bucket.
public struct BucketPolicy: Hashable, Sendable {
    /// The bucket's name.
    public let name: String
    /// How concurrent writes are handled.
    public let mode: Mode
    /// The replication factor in each region.
    public let replicas: Int
    /// When a write is acknowledged.
    public let durability: Durability
    /// The default consistency level of reads.
    public let readLevel: Level
    /// The default consistency level of writes.
    public let writeLevel: Level
    /// The default TTL, or `nil` if values do not expire by default.
    public let ttl: Duration?
    /// The merge that reads apply to siblings, or `nil` if the application merges them.
    public let merge: Merge?
    /// How long tombstones and expired records are kept before they are purged.
    public let grace: Duration
    /// The limit on the keys and values in one copy of the bucket, if there is one.
    public let maxBytes: Int?
    /// Whether the bucket evicts values at ``maxBytes``. Otherwise the limit is a quota.
    public let evict: Bool
    /// The home regions. Empty if the bucket is stored in every region.
    public let regions: [String]
    /// The separator of the bucket's key groups, or `nil` if it has none.
    public let groupBy: String?
    /// The limit on the keys and values in one copy of a group, if the bucket has groups.
    public let groupMaxBytes: Int?
}

extension BucketPolicy {
    init(_ native: AnnuletCore.BucketPolicy) {
        name = native.name
        mode = Mode(rawValue: native.mode)
        replicas = Int(native.replicas)
        durability = Durability(rawValue: native.durability)
        readLevel = Level(rawValue: native.readLevel)
        writeLevel = Level(rawValue: native.writeLevel)
        ttl = native.ttlMs.map { .milliseconds($0) }
        merge = native.merge.map(Merge.init(rawValue:))
        grace = .milliseconds(native.graceMs)
        maxBytes = native.maxBytes.map { Int(clamping: $0) }
        evict = native.evict
        regions = native.regions
        groupBy = native.groupBy
        groupMaxBytes = native.groupMaxBytes.map { Int(clamping: $0) }
    }
}
