internal import AnnuletCore
import Foundation

/// Connects to a cluster. Connect once per process and share the client.
///
/// Settings come from the arguments, a URL, a profile or `ANNULET_*` environment variables.
///
/// ```swift
/// let client = try await Annulet.connect()
/// let users = client.bucket("default")
/// try await users.put("user:1", Data("Ada Lovelace".utf8))
/// await client.shutdown()
/// ```
///
/// - Parameters:
///   - profile: The path of a profile. The default is `ANNULET_PROFILE`, or else
///     `.annulet/profile.toml` in the working directory or a parent.
///   - timeout: The default timeout of calls, at most 10 minutes; otherwise 2 seconds.
///   - level: The default consistency level of calls; otherwise the bucket's.
///   - zone: The client's zone. Replicas there are asked first.
///   - region: The client's region. Replicas there are asked before those in other regions.
///   - connectionsMax: The maximum number of open connections.
///   - idleAfter: How long an unused connection stays open, at least a second.
///   - checkOneIn: One read at level ``Level/one`` in this many triggers read repair; 0 disables
///     that.
///   - url: An `annulet://` URL with seeds, a bucket and settings.
///   - seeds: The addresses of some nodes, each `host:port`.
///   - ca: The cluster's CA certificate: a path or PEM text.
///   - cert: The client's certificate: a path or PEM text.
///   - key: The client's private key: a path or PEM text.
///   - addressMap: For each advertised address, the address to dial.
///   - lazy: Contact no node until the first call.
///   - connectTimeout: How long to retry, at most 10 minutes. By default there is one attempt.
///   - circuitBreaker: Fail calls at once after their replicas have been unreachable for `timeout`.
///   - failover: Send calls at `localQuorum` to another region while this one has no majority.
///     Reads can then miss acknowledged writes.
/// - Throws: ``AnnuletError`` of kind `invalidInput` if a setting is invalid, `timeout` if the
///   files cannot be read within 5 seconds, `unavailable` if no node answers within 5 more or
///   within `connectTimeout`, and `unauthorized` if the certificate is refused.
public func connect(
    profile: String? = nil, timeout: Duration? = nil, level: Level? = nil, zone: String? = nil,
    region: String? = nil, connectionsMax: Int? = nil, idleAfter: Duration? = nil,
    checkOneIn: Int? = nil, url: String? = nil, seeds: [String]? = nil, ca: String? = nil,
    cert: String? = nil, key: String? = nil, addressMap: [String: String]? = nil,
    lazy: Bool = false, connectTimeout: Duration? = nil, circuitBreaker: Bool = false,
    failover: Bool = false
) async throws -> Client {
    let options = try arguments(
        of: [
            "profile": profile, "timeout": timeout, "level": level, "zone": zone, "region": region,
            "connections_max": connectionsMax, "idle_after": idleAfter, "check_one_in": checkOneIn,
            "url": url, "seeds": seeds, "ca": ca, "cert": cert, "key": key,
            "address_map": addressMap, "lazy": lazy, "connect_timeout": connectTimeout,
            "circuit_breaker": circuitBreaker, "failover": failover,
        ])
    return Client(try await run { try await AnnuletCore.connect(token: $0, options: options) })
}

/// A client of one cluster. Any number of tasks can share it.
public final class Client: Sendable {
    private let native: AnnuletCore.Client

    init(_ native: AnnuletCore.Client) {
        self.native = native
    }

    /// Returns a handle of a bucket, without contacting a node. If the bucket does not exist, calls
    /// on the handle throw `invalidInput`.
    public func bucket(_ name: String) -> Bucket {
        Bucket(native.bucket(name: name), name: name)
    }

    /// Returns the name of the bucket in the URL or profile, or else `default`.
    public func defaultBucket() -> String {
        native.defaultBucket()
    }

    /// Starts a session, which provides read-your-writes and monotonic reads.
    public func session() -> Session {
        Session(native.session())
    }

    /// Resumes a session from the result of ``Session/toBytes()``.
    ///
    /// - Throws: ``AnnuletError`` of kind `invalidInput` if the token is invalid.
    public func session(from token: Data) throws -> Session {
        try checkFits([token.count])
        return Session(try runSync { try native.sessionFrom(token: token) })
    }

    /// Creates a bucket. Requires the role `admin`.
    ///
    /// `mode`, `durability`, `merge` and `groupBy` cannot be changed later.
    ///
    /// - Parameters:
    ///   - name: The bucket's name, of 1 to 64 characters.
    ///   - mode: How concurrent writes are handled, by default ``Mode/lww``.
    ///   - replicas: The replication factor in each region, 1 to 7; by default 3.
    ///   - durability: When a write is acknowledged, by default ``Durability/group``.
    ///   - readLevel: The default consistency level of reads; otherwise ``Level/quorum``.
    ///   - writeLevel: The default consistency level of writes; otherwise ``Level/quorum``.
    ///   - ttl: The default TTL. Without it, values do not expire by default.
    ///   - merge: The built-in merge that reads apply to siblings.
    ///   - grace: How long tombstones and expired records are kept, 10 seconds to 365 days. The
    ///     default is 7 days, or a shorter `ttl` but at least 1 hour.
    ///   - maxBytes: The limit on the keys and values in one copy of the bucket, at least 1,024.
    ///   - evict: Evict values at `maxBytes` instead of refusing writes. Only for ``Mode/lww``.
    ///   - cache: A size in bytes. It sets `maxBytes`, `evict` and the other defaults of a cache.
    ///   - regions: The home regions: the bucket is stored only there. The default is all regions.
    ///   - ifAbsent: Return an existing bucket of this name, mode and separator, unchanged.
    ///   - groupBy: One ASCII character. Keys that agree up to it form a group, which is stored
    ///     together and can be scanned in order.
    ///   - groupMaxBytes: The limit on one copy of each group, by default 1 GiB.
    /// - Returns: The new bucket's policy.
    /// - Throws: ``AnnuletError`` of kind `conflict` if the bucket exists, and `invalidInput` if
    ///   the policy is invalid.
    @discardableResult
    public func createBucket(
        _ name: String, mode: Mode? = nil, replicas: Int? = nil, durability: Durability? = nil,
        readLevel: Level? = nil, writeLevel: Level? = nil, ttl: Duration? = nil,
        merge: Merge? = nil, grace: Duration? = nil, maxBytes: Int? = nil, evict: Bool? = nil,
        cache: Int? = nil, regions: [String]? = nil, ifAbsent: Bool = false,
        groupBy: String? = nil, groupMaxBytes: Int? = nil
    ) async throws -> BucketPolicy {
        try await call(
            "create_bucket",
            [
                "name": name, "mode": mode?.rawValue, "replicas": replicas,
                "durability": durability?.rawValue, "read_level": readLevel,
                "write_level": writeLevel, "ttl": ttl, "merge": merge?.rawValue, "grace": grace,
                "max_bytes": maxBytes, "evict": evict, "cache": cache, "regions": regions,
                "if_absent": ifAbsent, "group_by": groupBy, "group_max_bytes": groupMaxBytes,
            ])
    }

    /// Changes the given settings of a bucket. Requires the role `admin`.
    ///
    /// `ttl: .forever` removes the default TTL. `maxBytes: .max` removes the size limit, and
    /// `evict: false` turns it into a quota. `regions: ["current"]` keeps the bucket out of regions
    /// that are added later. `groupBy` cannot change, so it only checks the separator.
    ///
    /// - Returns: The bucket's new policy.
    @discardableResult
    public func setBucket(
        _ name: String, readLevel: Level? = nil, writeLevel: Level? = nil, ttl: Duration? = nil,
        grace: Duration? = nil, maxBytes: Int? = nil, evict: Bool? = nil, regions: [String]? = nil,
        groupBy: String? = nil, groupMaxBytes: Int? = nil
    ) async throws -> BucketPolicy {
        let limit = maxBytes.map { $0 == Int.max ? Double.infinity : Double($0) }
        return try await call(
            "set_bucket",
            [
                "name": name, "read_level": readLevel, "write_level": writeLevel, "ttl": ttl,
                "grace": grace, "max_bytes": limit, "evict": evict, "regions": regions,
                "group_by": groupBy, "group_max_bytes": groupMaxBytes,
            ])
    }

    /// Permanently deletes a bucket and its data. Requires the role `admin`.
    public func deleteBucket(_ name: String) async throws {
        try await call("delete_bucket", ["name": name]) as Void
    }

    /// Starts to move a bucket, which stays usable meanwhile. Requires the role `admin`.
    ///
    /// The cluster finishes the move in the background: see ``bucketMoveStatus(_:)``.
    ///
    /// - Parameters:
    ///   - name: The bucket's name.
    ///   - replicas: The new replication factor in each region, 1 to 7.
    ///   - regions: The new home regions, or `["current"]`. `["all"]` or `[]` means every region.
    /// - Throws: ``AnnuletError`` of kind `conflict` if another move is in progress, or if the
    ///   bucket already has these settings.
    public func moveBucket(
        _ name: String, replicas: Int? = nil, regions: [String]? = nil
    ) async throws {
        try await call(
            "move_bucket", ["name": name, "replicas": replicas, "regions": regions]) as Void
    }

    /// Cancels a bucket's move, and moves its partitions back. Requires the role `admin`.
    ///
    /// - Throws: ``AnnuletError`` of kind `conflict` if the bucket has no move to cancel.
    public func cancelBucketMove(_ name: String) async throws {
        try await call("cancel_bucket_move", ["name": name]) as Void
    }

    /// Returns the progress of a bucket's move. The phase is `done` if there is none.
    public func bucketMoveStatus(_ name: String) async throws -> BucketMoveStatus {
        try await call("bucket_move_status", ["name": name])
    }

    /// Starts to erase all deleted buckets from every node's files. Requires the role `admin`.
    ///
    /// Each node rewrites its whole store: see ``erasureStatus()``. Backups are not affected.
    public func eraseDeletedBuckets() async throws {
        try await call("erase_deleted_buckets", [:]) as Void
    }

    /// Returns the progress of ``eraseDeletedBuckets()``.
    public func erasureStatus() async throws -> BucketMoveStatus {
        try await call("erasure_status", [:])
    }

    /// Returns the policy of every bucket in the cluster.
    public func buckets() async throws -> [BucketPolicy] {
        try await call("buckets", [:])
    }

    /// Returns this client's counters by name, such as `reads`, `writes` and `errors`.
    public func statistics() throws -> [String: UInt64] {
        try runSync { try native.statistics() }
    }

    /// Closes the client. Later calls throw an error of kind `closed`.
    ///
    /// Calls in flight run to completion, but the unstarted steps of an `update` or a large
    /// multi-key call fail. Calling this again does nothing.
    public func shutdown() async {
        // The caller could do nothing about a failure here.
        _ = try? await native.shutdown(token: Token())
    }

    /// Makes a call of the facade.
    private func call<Value>(_ name: String, _ request: Request) async throws -> Value {
        let request = try arguments(of: request)
        let reply = try await run {
            try await self.native.call(token: $0, name: name, request: request)
        }
        return try reply.result()
    }
}

/// Provides read-your-writes and monotonic reads at every consistency level.
///
/// If no reachable replica is recent enough, a read throws `unavailable` instead of returning older
/// data.
public final class Session: Sendable {
    private let native: AnnuletCore.Session

    init(_ native: AnnuletCore.Session) {
        self.native = native
    }

    /// Returns a bucket handle whose reads and writes belong to this session.
    public func bucket(_ name: String) -> Bucket {
        Bucket(native.bucket(name: name), name: name)
    }

    /// Exports the session as a token of at most 64 KiB, for ``Client/session(from:)``. The token
    /// is not signed, and a forged one can hide values.
    public func toBytes() async throws -> Data {
        try await run { try await self.native.toBytes(token: $0) }
    }
}
