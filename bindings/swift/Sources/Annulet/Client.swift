internal import AnnuletCore
import Foundation

/// Connects to the cluster of a profile. Connect once in a program and keep the client.
///
/// ```swift
/// let client = try await Annulet.connect()
/// let users = client.bucket("default")
/// try await users.put("user:1", Data("Ada Lovelace".utf8))
/// await client.shutdown()
/// ```
///
/// - Parameters:
///   - profile: The profile's file; else the one that `ANNULET_PROFILE` names, else
///     `.annulet/profile.toml` here or above.
///   - timeout: How long an operation may take that names no timeout, at most 10 minutes.
///   - level: The level of operations that name none; else the bucket's.
///   - zone: The client's zone, in place of the profile's.
///   - region: The client's region, in place of the profile's.
///   - connectionsMax: The most connections that are open at a time.
///   - idleAfter: How long a connection stays open that nobody uses, at least a second.
///   - checkOneIn: One read at level ``Level/one`` in so many looks whether the other owners agree;
///     0: none.
///   - url: An `annulet://` URL with seeds, a bucket and settings.
///   - seeds: Some nodes, each `host:port`.
///   - ca: The cluster's CA certificate: a path or PEM text.
///   - cert: The client's certificate: a path or PEM text.
///   - key: The client's private key: a path or PEM text.
///   - addressMap: For each advertised address, the address to dial.
///   - lazy: Contact no node until the first call.
///   - connectTimeout: Retry for this long, at most 10 minutes; else make one attempt.
///   - circuitBreaker: Fail calls at once after their replicas have been unreachable for `timeout`.
/// - Throws: ``AnnuletError`` of kind `invalidInput` if an option or the profile cannot be used,
///   `timeout` if its files cannot be read within 5 seconds, `unavailable` if no server answers
///   within 5 more, `unauthorized` if they do not accept the profile.
public func connect(
    profile: String? = nil, timeout: Duration? = nil, level: Level? = nil, zone: String? = nil,
    region: String? = nil, connectionsMax: Int? = nil, idleAfter: Duration? = nil,
    checkOneIn: Int? = nil, url: String? = nil, seeds: [String]? = nil, ca: String? = nil,
    cert: String? = nil, key: String? = nil, addressMap: [String: String]? = nil,
    lazy: Bool = false, connectTimeout: Duration? = nil, circuitBreaker: Bool = false
) async throws -> Client {
    let options = ConnectOptions(
        profile: profile, timeoutMs: timeout?.milliseconds, level: level?.rawValue, zone: zone,
        region: region, connectionsMax: connectionsMax.map(Int64.init),
        idleAfterMs: idleAfter?.milliseconds, checkOneIn: checkOneIn.map(Int64.init), url: url,
        seeds: seeds, ca: ca, cert: cert, key: key, addressMap: addressMap, isLazy: lazy,
        connectTimeoutMs: connectTimeout?.milliseconds, circuitBreaker: circuitBreaker)
    return Client(try await run { try await AnnuletCore.connect(token: $0, options: options) })
}

/// A client of one cluster, for any number of tasks at a time.
public final class Client: Sendable {
    private let native: AnnuletCore.Client

    init(_ native: AnnuletCore.Client) {
        self.native = native
    }

    /// A bucket. Asks no server: one that does not exist is found out by the first call.
    public func bucket(_ name: String) -> Bucket {
        Bucket(native.bucket(name: name), name: name)
    }

    /// The name of the bucket that the URL or profile names, else `default`.
    public func defaultBucket() -> String {
        native.defaultBucket()
    }

    /// Somebody who is never shown anything older than what they have written or seen.
    public func session() -> Session {
        Session(native.session())
    }

    /// A session that goes on from ``Session/toBytes()`` of another one.
    ///
    /// - Throws: ``AnnuletError`` of kind `invalidInput` if the token is none.
    public func session(from token: Data) throws -> Session {
        try checkFits([token.count])
        return Session(try given { try native.sessionFrom(token: token) })
    }

    /// Makes a bucket. Needs the role `admin`.
    ///
    /// - Parameters:
    ///   - name: Its name, 1 to 64 characters.
    ///   - mode: What becomes of concurrent writes; else ``Mode/lww``.
    ///   - replicas: Owners of each key in each region, 1 to 7; else 3.
    ///   - durability: When a write is acknowledged; else ``Durability/group``.
    ///   - readLevel: Level of reads that name none; else ``Level/quorum``.
    ///   - writeLevel: Level of writes that name none; else ``Level/quorum``.
    ///   - ttl: How long a value lives if its writer does not say; else for good.
    ///   - merge: What readers make of concurrent values by themselves.
    ///   - grace: How long tombstones and expired records are kept, 10 seconds to 365 days. The
    ///     default is 7 days, or a shorter `ttl` but at least 1 hour.
    ///   - maxBytes: The limit on the keys and values in one copy of the bucket, at least 1,024.
    ///   - evict: Evict values at `maxBytes` instead of refusing writes. Only for ``Mode/lww``.
    ///   - cache: A size in bytes. It sets `maxBytes`, `evict` and the other defaults of a cache.
    ///   - regions: The home regions: the bucket is stored only there. The default is all regions.
    /// - Returns: The bucket as it is.
    @discardableResult
    public func createBucket(
        _ name: String, mode: Mode? = nil, replicas: Int? = nil, durability: Durability? = nil,
        readLevel: Level? = nil, writeLevel: Level? = nil, ttl: Duration? = nil,
        merge: Merge? = nil, grace: Duration? = nil, maxBytes: Int? = nil, evict: Bool? = nil,
        cache: Int? = nil, regions: [String]? = nil
    ) async throws -> BucketPolicy {
        let options = BucketOptions(
            mode: mode?.rawValue, replicas: replicas.map(Int64.init),
            durability: durability?.rawValue, readLevel: readLevel?.rawValue,
            writeLevel: writeLevel?.rawValue, ttlMs: ttl?.milliseconds, merge: merge?.rawValue,
            graceMs: grace?.milliseconds, maxBytes: maxBytes.map { Double($0) }, evict: evict,
            cache: cache.map { Double($0) }, regions: regions)
        let made = try await run {
            try await self.native.createBucket(token: $0, name: name, options: options)
        }
        return BucketPolicy(made)
    }

    /// Changes a bucket's policy; what is not given stays, and a `ttl` of `.forever` takes it away.
    /// A `maxBytes` of `.max` removes the size limit, and `evict: false` turns it into a quota.
    /// `regions: ["current"]` keeps the bucket out of regions that are added later.
    /// Needs the role `admin`.
    ///
    /// - Returns: The bucket as it is now.
    @discardableResult
    public func setBucket(
        _ name: String, readLevel: Level? = nil, writeLevel: Level? = nil, ttl: Duration? = nil,
        grace: Duration? = nil, maxBytes: Int? = nil, evict: Bool? = nil, regions: [String]? = nil
    ) async throws -> BucketPolicy {
        let changes = BucketChanges(
            readLevel: readLevel?.rawValue, writeLevel: writeLevel?.rawValue,
            ttlMs: ttl?.milliseconds, graceMs: grace?.milliseconds,
            maxBytes: maxBytes.map { $0 == Int.max ? Double.infinity : Double($0) }, evict: evict,
            regions: regions)
        let set = try await run {
            try await self.native.setBucket(token: $0, name: name, changes: changes)
        }
        return BucketPolicy(set)
    }

    /// Deletes a bucket with all that is in it, for good. Needs the role `admin`.
    public func deleteBucket(_ name: String) async throws {
        try await run { try await self.native.deleteBucket(token: $0, name: name) }
    }

    /// The buckets of the cluster.
    public func buckets() async throws -> [BucketPolicy] {
        try await run { try await self.native.buckets(token: $0) }.map(BucketPolicy.init)
    }

    /// What this client has done so far, by names.
    public func statistics() throws -> [String: UInt64] {
        try given { try native.statistics() }
    }

    /// Ends the client: later calls throw an error of kind `closed`, calls under way go on to their
    /// end. What an `update` or a multi-call of many keys has not begun by then fails as well. A
    /// second call does nothing.
    public func shutdown() async {
        // Nothing can be done about what fails here, and nothing needs to be.
        _ = try? await native.shutdown(token: Token())
    }
}

// The signatures of earlier versions, for protocol conformances and references that name them in full.
extension Client {
    /// Creates a bucket without a size limit.
    @discardableResult
    public func createBucket(
        _ name: String, mode: Mode?, replicas: Int?, durability: Durability?, readLevel: Level?,
        writeLevel: Level?, ttl: Duration?, merge: Merge?, grace: Duration?
    ) async throws -> BucketPolicy {
        try await createBucket(
            name, mode: mode, replicas: replicas, durability: durability, readLevel: readLevel,
            writeLevel: writeLevel, ttl: ttl, merge: merge, grace: grace, maxBytes: nil)
    }

    /// Changes a bucket's policy, and keeps its size limit.
    @discardableResult
    public func setBucket(
        _ name: String, readLevel: Level?, writeLevel: Level?, ttl: Duration?, grace: Duration?
    ) async throws -> BucketPolicy {
        try await setBucket(
            name, readLevel: readLevel, writeLevel: writeLevel, ttl: ttl, grace: grace,
            maxBytes: nil)
    }

    /// Creates a bucket that is stored in every region.
    @discardableResult
    public func createBucket(
        _ name: String, mode: Mode?, replicas: Int?, durability: Durability?, readLevel: Level?,
        writeLevel: Level?, ttl: Duration?, merge: Merge?, grace: Duration?, maxBytes: Int?,
        evict: Bool?, cache: Int?
    ) async throws -> BucketPolicy {
        try await createBucket(
            name, mode: mode, replicas: replicas, durability: durability, readLevel: readLevel,
            writeLevel: writeLevel, ttl: ttl, merge: merge, grace: grace, maxBytes: maxBytes,
            evict: evict, cache: cache, regions: nil)
    }

    /// Changes a bucket's policy, and keeps its home regions.
    @discardableResult
    public func setBucket(
        _ name: String, readLevel: Level?, writeLevel: Level?, ttl: Duration?, grace: Duration?,
        maxBytes: Int?, evict: Bool?
    ) async throws -> BucketPolicy {
        try await setBucket(
            name, readLevel: readLevel, writeLevel: writeLevel, ttl: ttl, grace: grace,
            maxBytes: maxBytes, evict: evict, regions: nil)
    }
}

/// A session of a client.
public final class Session: Sendable {
    private let native: AnnuletCore.Session

    init(_ native: AnnuletCore.Session) {
        self.native = native
    }

    /// A bucket in which this session reads and writes.
    public func bucket(_ name: String) -> Bucket {
        Bucket(native.bucket(name: name), name: name)
    }

    /// What another process needs to go on, at most 64 KiB, for ``Client/session(from:)``.
    public func toBytes() async throws -> Data {
        try await run { try await self.native.toBytes(token: $0) }
    }
}
