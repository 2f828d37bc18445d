internal import AnnuletCore
import Foundation

/// Reads and writes the keys of one bucket. Any number of tasks can share it.
///
/// A call that fails throws an ``AnnuletError``. A cancelled call throws `CancellationError` and
/// sends nothing more, but a write that has started may still be applied.
///
/// A `timeout` is the deadline of the whole call, 1 ms to 10 minutes. Without it, a call in a burst
/// can queue before the client's timeout starts. The default `level` is the client's, or else the
/// bucket's. Strong buckets refuse a level.
public final class Bucket: Sendable {
    /// The bucket's name.
    public let name: String
    private let native: AnnuletCore.Bucket
    private let isCached: Bool

    init(_ native: AnnuletCore.Bucket, name: String, isCached: Bool = false) {
        self.native = native
        self.name = name
        self.isCached = isCached
    }

    /// Returns the entry of a key, or `nil` if the key is absent or has expired.
    ///
    /// - Parameters:
    ///   - key: The key.
    ///   - level: How many replicas must answer.
    ///   - timeout: The deadline of the call.
    ///   - stale: In a strong bucket, read any one replica, which is fast but may return old data.
    public func get(
        _ key: some Key, level: Level? = nil, timeout: Duration? = nil, stale: Bool = false
    ) async throws -> Entry? {
        let (key, options) = (key.keyBytes, reading(level, timeout, stale))
        try checkFits([key.count])
        if isCached, !Task.isCancelled,
            case .done(let found)? = native.hit(key: key, options: options)
        {
            return found.map(Entry.init)
        }
        let found = try await run {
            try await self.native.get(token: $0, key: key, options: options)
        }
        return found.map(Entry.init)
    }

    /// Reads a key of a `siblings` bucket, and merges its siblings with `resolve`.
    ///
    /// If there are unmerged siblings, `resolve` receives all of them and returns the entry's
    /// value. That value is not stored: put it with the entry's context to replace the siblings.
    ///
    /// ```swift
    /// let cart = try await carts.getMerged("user:1") { $0.max { $0.count < $1.count }! }
    /// ```
    public func getMerged(
        _ key: some Key, level: Level? = nil, timeout: Duration? = nil,
        isolation: isolated (any Actor)? = #isolation,
        resolve: ([Data]) async throws -> Data
    ) async throws -> Entry? {
        let merging: Merging = try await call(
            "begin_merge", ["key": key.keyBytes, "level": level, "timeout": timeout])
        var merged: Data?
        if let values = merging.unmerged() {
            let value = try await resolve(values)
            try checkFits([value.count])
            merged = value
        }
        return try runSync { try merging.finish(merged: merged) }.map(Entry.init)
    }

    /// Returns the entry of a key in an `lww` bucket. A miss stores the result of `compute`.
    ///
    /// Concurrent misses of this client share one computation, and a put or delete meanwhile wins.
    /// In an outage the value is computed and returned, with an empty version.
    ///
    /// With `locks`, the name of a strong bucket, usually only one of all clients computes. After
    /// `wait`, by default 10 seconds, one of the waiting calls computes too. `timeout`
    /// applies to each read and write, and not to `compute`.
    public func getOrCompute(
        _ key: some Key, ttl: Duration? = nil, locks: String? = nil, wait: Duration? = nil,
        level: Level? = nil, timeout: Duration? = nil,
        isolation: isolated (any Actor)? = #isolation,
        _ compute: () async throws -> Data
    ) async throws -> Entry {
        let request = try arguments(
            of: [
                "key": key.keyBytes, "ttl": ttl, "locks": locks, "wait": wait, "level": level,
                "timeout": timeout,
            ])
        let fill = try runSync { try native.beginFill(request: request) }
        defer { fill.leave() }
        if isCached, !Task.isCancelled, let found = fill.hit() { return Entry(found) }
        if let found = try await run({ try await fill.value(token: $0) }) { return Entry(found) }
        let value = try await compute()
        try checkFits([value.count], outcome: .notApplied)
        return Entry(try await run { try await fill.commit(token: $0, value: value) })
    }

    /// Returns whether a key has an unexpired value, without transferring the value.
    public func exists(
        _ key: some Key, level: Level? = nil, timeout: Duration? = nil, stale: Bool = false
    ) async throws -> Bool {
        try await call(
            "exists", ["key": key.keyBytes, "level": level, "timeout": timeout, "stale": stale])
    }

    /// Stores a value under a key.
    ///
    /// - Parameters:
    ///   - key: The key.
    ///   - value: The value, of at most 16 MiB by default.
    ///   - ttl: The time to live, or `.forever`. The default is the bucket's TTL.
    ///   - expiresAt: The expiry time. It cannot be combined with `ttl`.
    ///   - context: In a `siblings` bucket, the context of an earlier read or write, whose values
    ///     this put replaces. Without one, the put adds a sibling.
    ///   - level: How many replicas must answer.
    ///   - timeout: The deadline of the call.
    @discardableResult
    public func put(
        _ key: some Key, _ value: Data, ttl: Duration? = nil, expiresAt: Date? = nil,
        context: Data? = nil, level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Written {
        let key = key.keyBytes
        try checkFits([key.count, value.count, context?.count ?? 0], outcome: .notApplied)
        let options = writing(level, timeout, ttl, expiresAt, context: context)
        let written = try await run {
            try await self.native.put(token: $0, key: key, value: value, options: options)
        }
        return Written(written)
    }

    /// Deletes a key. Deleting an absent key is not an error.
    ///
    /// In a `siblings` bucket, this deletes only the values that `context` covers. Without a
    /// context, it reads the key first and deletes the values that it finds.
    @discardableResult
    public func delete(
        _ key: some Key, context: Data? = nil, level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Written {
        try await write(
            "delete", ["key": key.keyBytes, "context": context, "level": level, "timeout": timeout])
    }

    /// Deletes a key of a strong bucket, and returns whether it had a value. Of concurrent callers,
    /// one gets `true`. Throws `invalidInput` in a bucket of another mode.
    @discardableResult
    public func remove(
        _ key: some Key, level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Bool {
        try await write("remove", ["key": key.keyBytes, "level": level, "timeout": timeout])
    }

    /// Deletes every key that starts with a non-empty prefix, and returns how many it found.
    ///
    /// This is not atomic: keys written meanwhile may survive. The timeout applies to each page.
    /// In a bucket with key groups, a prefix without the separator needs `acrossGroups`.
    @discardableResult
    public func deletePrefix(
        _ prefix: some Key, acrossGroups: Bool = false, level: Level? = nil,
        timeout: Duration? = nil
    ) async throws -> Int {
        try await write(
            "delete_prefix",
            [
                "prefix": prefix.keyBytes, "across_groups": acrossGroups, "level": level,
                "timeout": timeout,
            ])
    }

    /// Deletes one key group like ``deletePrefix(_:level:timeout:)``, including the key that equals
    /// its name.
    ///
    /// - Throws: ``AnnuletError`` of kind `invalidInput` if the name contains the separator, or the
    ///   bucket has no groups.
    @discardableResult
    public func deleteGroup(
        _ group: some Key, level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Int {
        try await write(
            "delete_group", ["group": group.keyBytes, "level": level, "timeout": timeout])
    }

    /// Deletes every key of the bucket, like ``deletePrefix(_:level:timeout:)``.
    @discardableResult
    public func clear(
        level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Int {
        try await write("clear", ["level": level, "timeout": timeout])
    }

    /// Adds to a counter in a strong bucket, atomically, and returns the new value.
    ///
    /// - Parameters:
    ///   - key: The key. Its value is a signed 64-bit integer in decimal text, or 0 if absent.
    ///   - amount: The amount to add.
    ///   - ttl: The time to live of a new counter. An existing counter keeps its expiry time.
    ///   - expiresAt: The expiry time of a new counter. It cannot be combined with `ttl`.
    ///   - timeout: The deadline of the call.
    ///   - mustExist: Throw `conflict` if the key has no value.
    /// - Throws: ``AnnuletError`` of kind `invalidInput` if the value is not such an integer or the
    ///   result would overflow.
    @discardableResult
    public func increment(
        _ key: some Key, by amount: Int64, ttl: Duration? = nil, expiresAt: Date? = nil,
        timeout: Duration? = nil, mustExist: Bool = false
    ) async throws -> Int64 {
        try await incrementDetailed(
            key, by: amount, ttl: ttl, expiresAt: expiresAt, timeout: timeout, mustExist: mustExist
        ).value
    }

    /// Increments like ``increment(_:by:ttl:expiresAt:timeout:mustExist:)``, and returns the new
    /// value with its expiry time.
    public func incrementDetailed(
        _ key: some Key, by amount: Int64, ttl: Duration? = nil, expiresAt: Date? = nil,
        timeout: Duration? = nil, mustExist: Bool = false
    ) async throws -> Count {
        try await write(
            "increment_detailed",
            [
                "key": key.keyBytes, "by": amount, "ttl": ttl, "expires_at": expiresAt,
                "timeout": timeout, "must_exist": mustExist,
            ])
    }

    /// Acquires a lock in a strong bucket. Locks are not reentrant.
    ///
    /// - Parameters:
    ///   - name: The lock's key.
    ///   - ttl: How long the lock outlives a dead holder, 100 ms to 24 hours.
    ///   - timeout: How long to keep trying; `.zero` makes one attempt, `.forever` has no limit.
    /// - Throws: ``AnnuletError`` of kind `conflict` if the lock is still taken after `timeout`.
    public func lock(
        _ name: some Key, ttl: Duration, timeout: Duration? = nil
    ) async throws -> Lock {
        try await write("lock", ["key": name.keyBytes, "ttl": ttl, "timeout": timeout])
    }

    /// Runs `body` while holding a lock, and releases the lock however `body` ends.
    ///
    /// - Throws: The error of `body`, or else that of
    ///   ``lock(_:ttl:timeout:)`` or ``Lock/release()``.
    public func lock<Value: Sendable>(
        _ name: some Key, ttl: Duration, timeout: Duration? = nil,
        isolation: isolated (any Actor)? = #isolation,
        body: (Lock) async throws -> Value
    ) async throws -> Value {
        let held: Lock = try await lock(name, ttl: ttl, timeout: timeout)
        let value: Value
        do {
            value = try await body(held)
        } catch {
            try? await held.release()
            throw error
        }
        try await held.release()
        return value
    }

    /// Changes a value's expiry time. Returns `nil` if the key is absent.
    ///
    /// Without `ttl` or `expiresAt`, this applies the bucket's default TTL.
    ///
    /// - Throws: ``AnnuletError`` of kind `invalidInput` in a `siblings` bucket, or if neither the
    ///   call nor the bucket has a TTL.
    @discardableResult
    public func touch(
        _ key: some Key, ttl: Duration? = nil, expiresAt: Date? = nil, level: Level? = nil,
        timeout: Duration? = nil
    ) async throws -> Written? {
        try await write(
            "touch",
            [
                "key": key.keyBytes, "ttl": ttl, "expires_at": expiresAt, "level": level,
                "timeout": timeout,
            ])
    }

    /// Stores a value in a strong bucket only if the key has this version (compare-and-set).
    ///
    /// The key keeps its expiry time as in `update`.
    ///
    /// - Throws: ``AnnuletError`` of kind `conflict` if the key has another version or is absent.
    @discardableResult
    public func put(
        _ key: some Key, _ value: Data, ifVersion version: String, ttl: Duration? = nil,
        expiresAt: Date? = nil, keepTTL: Bool = false, timeout: Duration? = nil
    ) async throws -> Written {
        try await write(
            "put_if_version",
            [
                "key": key.keyBytes, "value": value, "version": version, "ttl": ttl,
                "expires_at": expiresAt, "keep_ttl": keepTTL, "timeout": timeout,
            ])
    }

    /// Stores a value in a strong bucket only if the key is absent or has expired.
    ///
    /// - Throws: ``AnnuletError`` of kind `conflict` if the key has a value.
    @discardableResult
    public func putIfAbsent(
        _ key: some Key, _ value: Data, ttl: Duration? = nil, expiresAt: Date? = nil,
        timeout: Duration? = nil
    ) async throws -> Written {
        try await write(
            "put_if_absent",
            [
                "key": key.keyBytes, "value": value, "ttl": ttl, "expires_at": expiresAt,
                "timeout": timeout,
            ])
    }

    /// Deletes a key of a strong bucket only if it has this version.
    ///
    /// - Throws: ``AnnuletError`` of kind `conflict` if the key has another version or is absent.
    @discardableResult
    public func deleteIfVersion(
        _ key: some Key, _ version: String, timeout: Duration? = nil
    ) async throws -> Written {
        try await write(
            "delete_if_version", ["key": key.keyBytes, "version": version, "timeout": timeout])
    }

    /// Atomically replaces a value in a strong bucket with the result of `change`.
    ///
    /// `change` receives the current value, or `nil` if the key is absent. It returns the new
    /// value, or `nil` to delete the key. It is called again whenever another write intervenes, so
    /// it must have no side effects. The timeout covers all attempts.
    ///
    /// The key keeps its expiry time unless the call or the bucket has a TTL, and `.forever` makes
    /// it permanent. With `keepTTL`, any TTL applies only to a new key.
    ///
    /// ```swift
    /// try await counts.update("visits") { old in
    ///     let count = old.flatMap { Int(String(decoding: $0, as: UTF8.self)) } ?? 0
    ///     return Data("\(count + 1)".utf8)
    /// }
    /// ```
    ///
    /// - Returns: The result of the write, or `nil` if the key was absent and stays absent.
    @discardableResult
    public func update(
        _ key: some Key, ttl: Duration? = nil, expiresAt: Date? = nil, keepTTL: Bool = false,
        timeout: Duration? = nil, isolation: isolated (any Actor)? = #isolation,
        _ change: (Data?) async throws -> Data?
    ) async throws -> Written? {
        let update: Update = try await write(
            "begin_update",
            [
                "key": key.keyBytes, "ttl": ttl, "expires_at": expiresAt, "keep_ttl": keepTTL,
                "timeout": timeout,
            ])
        while true {
            let found = try await run { try await update.value(token: $0) }
            let next = try await change(found?.value)
            try checkFits([next?.count ?? 0], outcome: .notApplied)
            let committed = try await run { try await update.commit(token: $0, value: next) }
            if case .done(let written) = committed {
                return written.map(Written.init)
            }
        }
    }

    /// Determines whether a write with an unknown outcome was applied in a strong bucket.
    ///
    /// - Parameters:
    ///   - key: The key.
    ///   - operationID: The ``AnnuletError/operationID`` of the write's error.
    public func resolve(_ key: some Key, operationID: String) async throws -> Resolution {
        try await call("resolve", ["key": key.keyBytes, "op_id": operationID])
    }

    /// Reads many keys, and returns an entry, `nil` or an error for each, in order.
    ///
    /// - Throws: Only errors of the whole call, such as an invalid option.
    public func multiGet(
        _ keys: some Sequence<some Key>, level: Level? = nil, timeout: Duration? = nil,
        stale: Bool = false
    ) async throws -> [Result<Entry?, AnnuletError>] {
        let (keys, options) = (keys.map(\.keyBytes), reading(level, timeout, stale))
        try checkFits(keys.lazy.map { $0.count })
        let each = try await run {
            try await self.native.multiGet(token: $0, keys: keys, options: options)
        }
        return each.map { one in
            switch one {
            case .done(let entry): .success(entry.map(Entry.init))
            case .failed(let problem): .failure(AnnuletError(problem))
            }
        }
    }

    /// Stores many values, and returns a result or an error for each, in order.
    ///
    /// This is not atomic, and a cancelled call may have stored any of the values. If a key appears
    /// twice, the later value wins.
    ///
    /// - Throws: If keys fail, an ``AnnuletError`` with the ``AnnuletError/results`` of all keys.
    ///   `throwOnError: false` returns those instead.
    @discardableResult
    public func multiPut(
        _ entries: some Sequence<(some Key, Data)>, ttl: Duration? = nil, expiresAt: Date? = nil,
        level: Level? = nil, timeout: Duration? = nil, throwOnError: Bool = true
    ) async throws -> [Result<Written, AnnuletError>] {
        let pairs = entries.map { key, value in Pair(key: key.keyBytes, value: value) }
        try checkFits(pairs.lazy.map { $0.key.count + $0.value.count }, outcome: .notApplied)
        let options = writing(level, timeout, ttl, expiresAt)
        let each = try await run {
            try await self.native.multiPut(token: $0, entries: pairs, options: options)
        }
        return try results(each, throwOnError: throwOnError)
    }

    /// Stores the entries of a dictionary, like the other `multiPut`. The results are in the
    /// dictionary's order.
    @discardableResult
    public func multiPut<K: Key>(
        _ entries: some Sequence<(key: K, value: Data)>, ttl: Duration? = nil,
        expiresAt: Date? = nil, level: Level? = nil, timeout: Duration? = nil,
        throwOnError: Bool = true
    ) async throws -> [Result<Written, AnnuletError>] {
        try await multiPut(
            entries.map { ($0.key, $0.value) }, ttl: ttl, expiresAt: expiresAt, level: level,
            timeout: timeout, throwOnError: throwOnError)
    }

    /// Deletes many keys, and returns a result or an error for each, in order. It is not atomic.
    ///
    /// - Throws: As `multiPut`.
    @discardableResult
    public func multiDelete(
        _ keys: some Sequence<some Key>, level: Level? = nil, timeout: Duration? = nil,
        throwOnError: Bool = true
    ) async throws -> [Result<Written, AnnuletError>] {
        let (keys, options) = (keys.map(\.keyBytes), writing(level, timeout))
        try checkFits(keys.lazy.map { $0.count }, outcome: .notApplied)
        let each = try await run {
            try await self.native.multiDelete(token: $0, keys: keys, options: options)
        }
        return try results(each, throwOnError: throwOnError)
    }

    /// Iterates over the bucket's keys. See ``Scan`` for the guarantees.
    ///
    /// - Parameters:
    ///   - prefix: Return only keys that start with this. If it contains the bucket's group
    ///     separator, only that group is read, in byte order. Otherwise the nodes read all keys,
    ///     and the result is not sorted.
    ///   - startAfter: In a group, start after this key, which need not exist.
    ///   - reverse: In a group, return the keys in descending order.
    ///   - limit: End after this many keys, at least 1.
    ///   - pageEntries: How many entries to fetch at a time, at most 1,024.
    ///   - cursor: Resume from the ``Scan/cursor`` of an earlier scan of these keys.
    ///   - level: How many replicas must answer.
    ///   - timeout: The deadline of each request for part of a page.
    public func scan(
        prefix: (any Key)? = nil, startAfter: (any Key)? = nil, reverse: Bool = false,
        limit: Int? = nil, pageEntries: Int? = nil, cursor: String? = nil, level: Level? = nil,
        timeout: Duration? = nil
    ) -> Scan<Data> {
        let options = scanning(
            true, prefix, startAfter, reverse, limit, pageEntries, cursor, level, timeout)
        return Scan(native, options, cursor: cursor) { $0.key }
    }

    /// Iterates over the bucket's keys and values, like
    /// ``scan(prefix:startAfter:reverse:limit:pageEntries:cursor:level:timeout:)``.
    public func scanEntries(
        prefix: (any Key)? = nil, startAfter: (any Key)? = nil, reverse: Bool = false,
        limit: Int? = nil, pageEntries: Int? = nil, cursor: String? = nil, level: Level? = nil,
        timeout: Duration? = nil
    ) -> Scan<ScanEntry> {
        let options = scanning(
            false, prefix, startAfter, reverse, limit, pageEntries, cursor, level, timeout)
        return Scan(native, options, cursor: cursor) { ScanEntry($0) }
    }

    /// Returns a handle of this bucket with a new near cache. Create it once and keep it.
    ///
    /// Its `get` and `multiGet` use the cache, and always reflect this client's completed writes.
    ///
    /// - Parameters:
    ///   - maxStale: How long the result of a read is reused after that read started: 1 ms to 24
    ///     hours.
    ///   - maxBytes: The size of the cache, at least 1,024.
    /// - Throws: ``AnnuletError`` of kind `invalidInput` if either is out of range.
    public func cached(maxStale: Duration, maxBytes: Int) throws -> Bucket {
        let cached = try runSync {
            try native.cached(maxStaleMs: maxStale.milliseconds, maxBytes: Double(maxBytes))
        }
        return Bucket(cached, name: name, isCached: true)
    }

    /// Starts a ``Watch`` of a key. Any error is thrown by the loop over it.
    ///
    /// `level` is `quorum`, the default, or `localQuorum`, which uses only the client's region.
    public func watch(_ key: some Key, level: Level? = nil) -> Watch {
        Watch(native, key: key.keyBytes, level: level)
    }

    /// Makes a call of the facade. A request that is too large fails with `outcome`.
    private func call<Value>(
        _ name: String, _ request: Request, outcome: AnnuletError.Outcome? = nil
    ) async throws -> Value {
        let request = try arguments(of: request, outcome: outcome)
        let reply = try await run {
            try await self.native.call(token: $0, name: name, request: request)
        }
        return try reply.result()
    }

    private func write<Value>(_ name: String, _ request: Request) async throws -> Value {
        try await call(name, request, outcome: .notApplied)
    }
}

private func reading(_ level: Level?, _ timeout: Duration?, _ stale: Bool) -> ReadOptions {
    ReadOptions(level: level?.rawValue, timeoutMs: timeout?.milliseconds, stale: stale)
}

private func writing(
    _ level: Level?, _ timeout: Duration?, _ ttl: Duration? = nil, _ expiresAt: Date? = nil,
    context: Data? = nil
) -> WriteOptions {
    WriteOptions(
        level: level?.rawValue, timeoutMs: timeout?.milliseconds, ttlMs: ttl?.milliseconds,
        expiresAtMs: expiresAt?.milliseconds, context: context)
}

private func scanning(
    _ keysOnly: Bool, _ prefix: (any Key)?, _ startAfter: (any Key)?, _ reverse: Bool,
    _ limit: Int?, _ pageEntries: Int?, _ cursor: String?, _ level: Level?, _ timeout: Duration?
) -> [String: Argument] {
    let request: Request = [
        "keys_only": keysOnly, "page_entries": pageEntries, "cursor": cursor, "level": level,
        "timeout": timeout, "reverse": reverse, "limit": limit,
        // A truncated key is still refused as too long, but fits through the FFI.
        "prefix": prefix?.keyBytes.prefix(1 << 29),
        "start_after": startAfter?.keyBytes.prefix(1 << 29),
    ]
    return request.compactMapValues { $0?.argument }
}

private func results(
    _ each: [Write], throwOnError: Bool
) throws -> [Result<Written, AnnuletError>] {
    var results: [Result<Written, AnnuletError>] = []
    var errors: [AnnuletError] = []
    for one in each {
        switch one {
        case .done(let written):
            results.append(.success(Written(written)))
        case .failed(let problem):
            errors.append(AnnuletError(problem))
            results.append(.failure(AnnuletError(problem)))
        }
    }
    guard throwOnError, let first = errors.first else { return results }
    let isAlike = errors.count == each.count && errors.allSatisfy { $0.outcome == first.outcome }
    var error = AnnuletError(
        first.kind,
        "\(errors.count) of \(each.count) keys failed (see the error's `results`): \(first.message)",
        outcome: isAlike ? first.outcome : .unknown, isRetryable: errors.allSatisfy(\.isRetryable))
    (error.reason, error.results) = (first.reason, results)
    throw error
}
