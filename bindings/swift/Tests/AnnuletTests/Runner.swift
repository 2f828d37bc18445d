import Annulet
import Foundation

/// Runs the cross-language conformance cases, which share a client.
actor Runner {
    private static let run = "swift"
    /// A step with `until` polls for that phase, for at least two minutes.
    private static let pollsMax = 1_200
    private static let pollInterval = Duration.milliseconds(100)
    private var clients: [String: Client] = [:]
    private var sessions: [String: Session] = [:]
    private var locks: [String: Lock] = [:]
    private var caches: [String: Bucket] = [:]
    private var watches: [String: Watch] = [:]
    private var saved: [String: Part] = [:]
    private var number = 0

    func run(_ number: Int, _ steps: [Json]) async throws {
        if clients["main"] == nil {
            clients["main"] = try await connect(.object(["profile": .text("main")]))
        }
        self.number = number
        saved.removeAll()
        locks.removeAll()
        caches.removeAll()
        watches.removeAll()
        for step in steps {
            do {
                try await take(step)
            } catch {
                throw Unexpected("\(error)\n  in \(String("\(step)".prefix(500)))")
            }
        }
    }

    private func take(_ step: Json) async throws {
        if let steps = step["steps"]?.list {
            for _ in 0..<(whole(step, "times") ?? 0) {
                for one in steps { try await take(one) }
            }
            return
        }
        var shown: Shown
        var hasRaised = false
        do {
            shown = try await act(step)
        } catch let error as AnnuletError where step["fails"] != nil {
            shown = .failed(error)
        } catch let error as AnnuletError where step["raises"] != nil {
            try expect(.object(["fails": step["raises"] ?? .null]), .failed(error))
            shown = .each((error.results ?? []).map { AnnuletTests.shown($0, Shown.written) })
            hasRaised = true
        }
        let mustRaise = step["raises"] != nil && step["do"]?.text != "multi_get"
        if mustRaise && !hasRaised { throw Unexpected("the call did not throw") }
        if let fails = step["fails"] {
            try expect(.object(["fails": fails]), shown)
        } else if let gives = step["gives"] {
            try expect(gives, shown)
        } else if let each = step["each"]?.list {
            guard case .each(let all) = shown, all.count == each.count else {
                throw Unexpected("expected \(each.count) results, got \(shown)")
            }
            for (expected, one) in zip(each, all) { try expect(expected, one) }
        } else if case .each(let all) = shown {
            for case .failed(let error) in all { throw error }
        }
        for (part, name) in step["save"]?.fields ?? [:] {
            saved[try text(name)] = try shown.part(part)
        }
    }

    private func expect(_ expected: Json, _ shown: Shown) throws {
        switch (expected, shown) {
        case (.null, .nothing): return
        case (.flag(let wanted), .flag(let found)) where wanted == found: return
        case (.object(let parts), .nothing) where parts["fails"] == nil:
            throw Unexpected("expected \(expected), got nothing")
        case (.object(let parts), _):
            var parts = parts
            if case .failed(let error) = shown {
                guard let fails = parts["fails"]?.fields else { throw error }
                parts = fails
            } else if parts["fails"] != nil {
                throw Unexpected("expected a failure, got \(shown)")
            }
            for (name, wanted) in parts {
                let found = try shown.part(name)
                guard isExpected(name, wanted, found) else {
                    let found = String("\(found)".prefix(300))
                    throw Unexpected("expected \(name) \(wanted), got \(found)")
                }
            }
        default: throw Unexpected("expected \(expected), got \(shown)")
        }
    }

    private func isExpected(_ name: String, _ wanted: Json, _ found: Part) -> Bool {
        switch (wanted, found) {
        case (.text(let text), _) where text.hasPrefix("$"):
            saved[String(text.dropFirst())] == found
        case (.null, _): found == .null
        case (.flag(let wanted), .flag(let found)): wanted == found
        case (.flag(let wanted), _): wanted == (found != .null)
        case (.list(let wanted), .values(let found)): sorted(wanted.map(written)) == sorted(found)
        case (.list(let wanted), _): wanted.contains { isExpected(name, $0, found) }
        case (_, .bytes(let found)): written(wanted) == found
        case (.text(let wanted), .text(let found)) where name == "says": found.contains(wanted)
        case (.text(let wanted), .text(let found)): named(wanted) == found
        case (.number(let wanted), .number(let found)): wanted == found
        default: false
        }
    }

    // MARK: Parsing steps

    private func text(_ value: Json?) throws -> String {
        guard let text = value?.text else {
            throw Unexpected("no text: \(String(describing: value))")
        }
        return text
    }

    private func named(_ name: String) -> String {
        name.replacingOccurrences(of: "{run}", with: Self.run)
    }

    private func name(_ step: Json, _ field: String) throws -> String {
        named(try text(step[field]))
    }

    private func key(_ step: Json, _ key: Json) -> Data {
        let prefix = step["exact"] == .flag(true) ? "" : "\(Self.run)/\(number)/"
        return bytes(prefix) + written(key)
    }

    private func key(_ step: Json) throws -> Data {
        guard let key = step["key"] else { throw Unexpected("no key") }
        return self.key(step, key)
    }

    /// Returns a value or token as bytes, either literal or saved by an earlier step.
    private func value(_ step: Json, _ field: String = "value") -> Data? {
        if case .bytes(let saved) = given(step, field) { return saved }
        return step[field].map(written)
    }

    private func stored(_ step: Json) throws -> Data {
        guard let value = value(step) else { throw Unexpected("no value") }
        return value
    }

    /// Returns a step's field, resolving `$name` to the value that an earlier step saved.
    private func given(_ step: Json, _ field: String) -> Part {
        guard let text = step[field]?.text else { return .null }
        return text.hasPrefix("$") ? saved[String(text.dropFirst())] ?? .null : .text(text)
    }

    private func word(_ step: Json, _ field: String) throws -> String {
        guard case .text(let word) = given(step, field) else { throw Unexpected("no \(field)") }
        return word
    }

    private func context(_ step: Json) -> Data? {
        switch given(step, "context") {
        case .bytes(let context): context
        case .text(let context): bytes(context)
        default: nil
        }
    }

    private func whole(_ step: Json, _ field: String) -> Int? {
        step[field]?.number.map { Int($0) }
    }

    private func duration(_ step: Json, _ field: String) -> Duration? {
        step[field] == .text("infinite") ? .forever : step[field]?.number.map { .milliseconds($0) }
    }

    private func instant(_ step: Json, _ field: String) -> Date? {
        step[field]?.number.map { Date(timeIntervalSince1970: $0 / 1e3) }
    }

    private func level(_ step: Json, _ field: String = "level") -> Level? {
        step[field]?.text.map(Level.init(rawValue:))
    }

    // MARK: Running steps

    private func connect(_ step: Json) async throws -> Client {
        let setting = { (value: Json?) in value?.text.map(Testbed.withSettings) }
        let pairs = step["address_map"]?.list?.compactMap(\.list).map {
            (setting($0[0]) ?? "", setting($0[1]) ?? "")
        }
        return try await Annulet.connect(
            profile: step["profile"]?.text.map(Testbed.profile), timeout: duration(step, "timeout_ms"),
            level: level(step), zone: step["zone"]?.text, region: step["region"]?.text,
            connectionsMax: whole(step, "connections_max"),
            idleAfter: duration(step, "idle_after_ms"), checkOneIn: whole(step, "check_one_in"),
            url: setting(step["url"]), seeds: step["seeds"]?.list?.compactMap(setting),
            ca: setting(step["ca"]), cert: setting(step["cert"]), key: setting(step["key"]),
            addressMap: pairs.map { Dictionary(uniqueKeysWithValues: $0) },
            lazy: step["lazy"] == .flag(true), connectTimeout: duration(step, "connect_timeout_ms"),
            circuitBreaker: step["circuit_breaker"] == .flag(true),
            failover: step["failover"] == .flag(true))
    }

    private func act(_ step: Json) async throws -> Shown {
        let action = try text(step["do"])
        if action == "connect" {
            let client = try await connect(step)
            clients[try text(step["client"])] = client
            return .nothing
        }
        guard let client = clients[step["client"]?.text ?? "main"] else {
            throw Unexpected("no such client")
        }
        switch action {
        case "close":
            await client.shutdown()
            return .nothing
        case "default_bucket":
            return .parts(["name": .text(client.defaultBucket())])
        case "is_held", "release":
            guard let lock = locks[try text(step["lock"])] else { throw Unexpected("no such lock") }
            if action == "is_held" { return .flag(lock.isHeld) }
            try await lock.release()
            return .nothing
        case "next", "close_watch":
            return try await actOnWatch(action, step)
        case "statistics":
            return .statistics(try client.statistics())
        case "signal":
            let signals = ["STOP": SIGSTOP, "CONT": SIGCONT, "KILL": SIGKILL]
            guard let signal = signals[try text(step["signal"])] else {
                throw Unexpected("no such signal")
            }
            Testbed.send(signal, to: try text(step["server"]))
            return .nothing
        case "session":
            sessions[try text(step["session"])] = client.session()
            return .nothing
        case "session_from":
            guard let token = value(step, "token") else { throw Unexpected("no token") }
            sessions[try text(step["session"])] = try client.session(from: token)
            return .nothing
        case "session_to_bytes":
            guard let session = sessions[try text(step["session"])] else {
                throw Unexpected("no such session")
            }
            return .parts(["token": .bytes(try await session.toBytes())])
        case "counter_total":
            return .parts(["total": .number(Double(try counterTotal(value(step))))])
        case "counter_add":
            let counted = try counterAdd(value(step), whole(step, "amount") ?? 0)
            return .parts(["value": .bytes(counted)])
        case "set_elements":
            return .parts(["elements": .values(Array(try setElements(value(step))))])
        case "set_of":
            return .parts(["value": .bytes(try setOf(elements(step)))])
        case "create_bucket", "set_bucket", "delete_bucket", "buckets":
            return try await administer(action, step, client)
        case "move_bucket", "cancel_bucket_move", "erase_deleted_buckets":
            return try await administer(action, step, client)
        case "bucket_move_status", "erasure_status":
            return try await pollStatus(step, client)
        default:
            return try await act(action, step, handle(step, client))
        }
    }

    private func handle(_ step: Json, _ client: Client) throws -> Bucket {
        if let cache = step["through"]?.text, let cached = caches[cache] { return cached }
        let bucket = try name(step, "bucket")
        guard let name = step["session"]?.text else { return client.bucket(bucket) }
        guard let session = sessions[name] else { throw Unexpected("no such session") }
        return session.bucket(bucket)
    }

    private func actOnWatch(_ action: String, _ step: Json) async throws -> Shown {
        guard let watch = watches[try text(step["watch"])] else { throw Unexpected("no watch") }
        if action == "close_watch" {
            watch.close()
            return .nothing
        }
        switch try await nextEvent(of: watch) {
        case .value(let entry)?:
            return .parts(["state": .text("value"), "value": .bytes(entry.value)])
        case .absent?:
            return .parts(["state": .text("absent"), "value": .null])
        case .unavailable(let error)?:
            return .parts(["state": .text("unavailable"), "retryable": .flag(error.isRetryable)])
        case nil:
            return .nothing
        }
    }

    private func administer(
        _ action: String, _ step: Json, _ client: Client
    ) async throws -> Shown {
        let (read, write) = (level(step, "read_level"), level(step, "write_level"))
        let (ttl, grace) = (duration(step, "ttl_ms"), duration(step, "grace_ms"))
        let maxBytes = step["max_bytes"] == .text("infinite") ? Int.max : whole(step, "max_bytes")
        let evict = step["evict"]?.flag
        let (groupBy, groupMaxBytes) = (step["group_by"]?.text, whole(step, "group_max_bytes"))
        let regions = step["regions"]?.list?.compactMap(\.text)
        switch action {
        case "create_bucket":
            return .policy(
                try await client.createBucket(
                    name(step, "name"), mode: step["mode"]?.text.map(Mode.init(rawValue:)),
                    replicas: whole(step, "replicas"),
                    durability: step["durability"]?.text.map(Durability.init(rawValue:)),
                    readLevel: read, writeLevel: write, ttl: ttl,
                    merge: step["merge"]?.text.map(Merge.init(rawValue:)), grace: grace,
                    maxBytes: maxBytes, evict: evict, cache: whole(step, "cache"), regions: regions,
                    ifAbsent: step["if_absent"] == .flag(true), groupBy: groupBy,
                    groupMaxBytes: groupMaxBytes))
        case "set_bucket":
            let name = try name(step, "name")
            return .policy(
                try await client.setBucket(
                    name, readLevel: read, writeLevel: write, ttl: ttl, grace: grace,
                    maxBytes: maxBytes, evict: evict, regions: regions, groupBy: groupBy,
                    groupMaxBytes: groupMaxBytes))
        case "delete_bucket":
            try await client.deleteBucket(name(step, "name"))
            return .nothing
        case "move_bucket":
            try await client.moveBucket(
                name(step, "name"), replicas: whole(step, "replicas"), regions: regions)
            return .nothing
        case "cancel_bucket_move":
            try await client.cancelBucketMove(name(step, "name"))
            return .nothing
        case "erase_deleted_buckets":
            try await client.eraseDeletedBuckets()
            return .nothing
        default:
            let all = try await client.buckets()
            guard let lists = step["lists"] else { return .policies(all) }
            let wanted = try name(lists, "name")
            let found = all.first { $0.name == wanted }
            return found.map(Shown.policy) ?? .nothing
        }
    }

    private func fetchStatus(_ step: Json, _ client: Client) async throws -> BucketMoveStatus {
        if step["do"] == .text("erasure_status") { return try await client.erasureStatus() }
        return try await client.bucketMoveStatus(name(step, "name"))
    }

    private func pollStatus(_ step: Json, _ client: Client) async throws -> Shown {
        var status = try await fetchStatus(step, client)
        for _ in 0..<Self.pollsMax {
            guard let phase = step["until"]?.text, phase != status.phase else { break }
            try await Task.sleep(for: Self.pollInterval)
            status = try await fetchStatus(step, client)
        }
        return .moveStatus(status)
    }

    private func act(_ action: String, _ step: Json, _ bucket: Bucket) async throws -> Shown {
        let (level, timeout) = (level(step), duration(step, "timeout_ms"))
        let ttl = duration(step, "ttl_ms")
        let expiresAt = instant(step, "expires_at_ms")
        let stale = step["stale"] == .flag(true)
        switch action {
        case "get":
            let key = try key(step)
            return shown(
                try await bucket.get(key, level: level, timeout: timeout, stale: stale))
        case "get_merged":
            let between = try text(step["join"])
            let found = try await bucket.getMerged(key(step), level: level, timeout: timeout) {
                Data($0.joined(separator: bytes(between)))
            }
            return shown(found)
        case "exists":
            let key = try key(step)
            return .flag(
                try await bucket.exists(key, level: level, timeout: timeout, stale: stale))
        case "put":
            return .written(
                try await bucket.put(
                    key(step), stored(step), ttl: ttl, expiresAt: expiresAt, context: context(step),
                    level: level, timeout: timeout))
        case "delete":
            return .written(
                try await bucket.delete(
                    key(step), context: context(step), level: level, timeout: timeout))
        case "touch":
            return shown(
                try await bucket.touch(
                    key(step), ttl: ttl, expiresAt: expiresAt, level: level, timeout: timeout))
        case "put_if_version", "put_if_absent", "delete_if_version", "update", "resolve":
            return try await actOnStrong(action, step, bucket)
        case "multi_get":
            let each = try await bucket.multiGet(
                keys(step), level: level, timeout: timeout, stale: stale)
            return .each(each.map { shown($0, shown) })
        case "multi_put":
            let entries = pairs(step)
            let each =
                if step["returns_errors"] == .flag(true) {
                    try await bucket.multiPut(entries, throwOnError: false)
                } else {
                    try await bucket.multiPut(
                        entries, ttl: ttl, expiresAt: expiresAt, level: level, timeout: timeout)
                }
            return .each(each.map { shown($0, Shown.written) })
        case "multi_delete":
            let each = try await bucket.multiDelete(keys(step), level: level, timeout: timeout)
            return .each(each.map { shown($0, Shown.written) })
        case "scan":
            return try await scan(step, bucket)
        default:
            return try await actOnPrimitive(action, step, bucket)
        }
    }

    /// Counters, locks, near caches, watches, bulk deletes, text and JSON.
    private func actOnPrimitive(
        _ action: String, _ step: Json, _ bucket: Bucket
    ) async throws -> Shown {
        let (level, timeout) = (level(step), duration(step, "timeout_ms"))
        let (ttl, expiresAt) = (duration(step, "ttl_ms"), instant(step, "expires_at_ms"))
        let (amount, mustExist) = (Int64(whole(step, "by") ?? 0), step["must_exist"] == .flag(true))
        switch action {
        case "increment":
            let count = try await bucket.increment(
                key(step), by: amount, ttl: ttl, expiresAt: expiresAt, timeout: timeout,
                mustExist: mustExist)
            return .parts(["count": .text(String(count))])
        case "increment_detailed":
            let count = try await bucket.incrementDetailed(
                key(step), by: amount, ttl: ttl, expiresAt: expiresAt, timeout: timeout,
                mustExist: mustExist)
            let end = count.expiresAt.map { Part.number($0.timeIntervalSince1970 * 1e3) }
            return .parts(["count": .text(String(count.value)), "expires_at_ms": end ?? .null])
        case "lock":
            let lock = try await bucket.lock(key(step), ttl: ttl ?? .zero, timeout: timeout)
            let isHighest = locks.values.allSatisfy { $0.token < lock.token }
            locks[try text(step["lock"])] = lock
            return .parts(["highest_token": .flag(isHighest)])
        case "get_or_compute":
            let (key, value) = (try key(step), bytes(try text(step["computes"])))
            let deletes = step["deletes"] == .flag(true)
            let found: Entry? = try await bucket.getOrCompute(
                key, ttl: ttl, locks: step["locks"]?.text, wait: duration(step, "wait_ms"),
                level: level, timeout: timeout
            ) {
                if deletes { try await bucket.delete(key) }
                return value
            }
            return shown(found)
        case "cached":
            caches[try text(step["name"])] = try bucket.cached(
                maxStale: duration(step, "max_stale_ms") ?? .zero,
                maxBytes: whole(step, "max_bytes") ?? 0)
            return .nothing
        case "watch":
            let watch = try bucket.watch(key(step), level: level)
            watches[try text(step["watch"])] = watch
            return .nothing
        case "remove":
            return .flag(try await bucket.remove(key(step), level: level, timeout: timeout))
        case "delete_prefix":
            let prefix = key(step, step["prefix"] ?? .null)
            let deleted =
                step["across_groups"] == .flag(true)
                ? try await bucket.deletePrefix(prefix, acrossGroups: true, timeout: timeout)
                : try await bucket.deletePrefix(prefix, level: level, timeout: timeout)
            return .parts(["deleted": .number(Double(deleted))])
        case "delete_group":
            let group = key(step, step["group"] ?? .null)
            let deleted = try await bucket.deleteGroup(group, level: level, timeout: timeout)
            return .parts(["deleted": .number(Double(deleted))])
        case "clear":
            let deleted = try await bucket.clear(level: level, timeout: timeout)
            return .parts(["deleted": .number(Double(deleted))])
        case "put_json":
            let strings = (step["json"]?.list ?? []).compactMap(\.text)
            return .written(try await bucket.putJSON(key(step), strings, ttl: ttl))
        case "get_text":
            return .parts(["text": Part(try await bucket.get(key(step))?.text())])
        case "get_json":
            let strings = try await bucket.get(key(step))?.json(as: [String].self) ?? []
            return .parts(["json": .values(strings.map { bytes($0) })])
        default:
            throw Unexpected("no such step")
        }
    }

    /// Operations that only strong buckets support.
    private func actOnStrong(
        _ action: String, _ step: Json, _ bucket: Bucket
    ) async throws -> Shown {
        let (ttl, timeout) = (duration(step, "ttl_ms"), duration(step, "timeout_ms"))
        let expiresAt = instant(step, "expires_at_ms")
        let keepTTL = step["keep_ttl"] == .flag(true)
        switch action {
        case "put_if_version":
            return .written(
                try await bucket.put(
                    key(step), stored(step), ifVersion: word(step, "version"), ttl: ttl,
                    expiresAt: expiresAt, keepTTL: keepTTL, timeout: timeout))
        case "put_if_absent":
            return .written(
                try await bucket.putIfAbsent(
                    key(step), stored(step), ttl: ttl, expiresAt: expiresAt, timeout: timeout))
        case "delete_if_version":
            return .written(
                try await bucket.deleteIfVersion(
                    key(step), word(step, "version"), timeout: timeout))
        case "update":
            let (remove, append) = (step["remove"] == .flag(true), step["append"]?.text ?? "")
            let written = try await bucket.update(
                key(step), ttl: ttl, expiresAt: expiresAt, keepTTL: keepTTL, timeout: timeout
            ) { old in
                remove ? nil : (old ?? Data()) + bytes(append)
            }
            return shown(written)
        default:
            let resolved = try await bucket.resolve(
                key(step), operationID: word(step, "op_id"))
            switch resolved {
            case .applied: return .parts(["resolved": .text("applied")])
            case .notApplied: return .parts(["resolved": .text("not_applied")])
            case .forgotten: return .parts(["resolved": .text("forgotten")])
            }
        }
    }

    private func keys(_ step: Json) -> [Data] {
        (step["keys"]?.list ?? []).map { key(step, $0) }
    }

    /// Decodes a step's entries: a list of pairs, or `{"numbers": n}` for 0 to n - 1.
    private func pairs(_ step: Json) -> [(Data, Data)] {
        if let end = step["entries"]?["numbers"]?.number {
            return (0..<Int(end)).map { (key(step, .text("\($0)")), bytes("\($0)")) }
        }
        return (step["entries"]?.list ?? []).compactMap(\.list).map {
            (key(step, $0[0]), written($0[1]))
        }
    }

    private func scan(_ step: Json, _ bucket: Bucket) async throws -> Shown {
        let pageEntries = whole(step, "page_entries")
        let prefix = step["prefix"].map { key(step, $0) }
        let startAfter = step["start_after"].map { key(step, $0) }
        let (reverse, limit) = (step["reverse"] == .flag(true), whole(step, "limit"))
        let cursor: String? = step["cursor"] == nil ? nil : try word(step, "cursor")
        let (level, timeout) = (level(step), duration(step, "timeout_ms"))
        let most = step["pages"] == nil ? Int.max : whole(step, "count") ?? Int.max
        var found: [(Data, Data)] = []
        var unmerged = 0
        let reached: String?
        if step["values"] == .flag(true) {
            let scan = bucket.scanEntries(
                prefix: prefix, startAfter: startAfter, reverse: reverse, limit: limit,
                pageEntries: pageEntries, cursor: cursor, level: level, timeout: timeout)
            for try await entry in scan {
                found.append((entry.key, entry.value))
                unmerged += entry.isMerged ? 0 : 1
                if found.count == most { break }
            }
            reached = scan.cursor
        } else {
            let scan = bucket.scan(
                prefix: prefix, startAfter: startAfter, reverse: reverse, limit: limit,
                pageEntries: pageEntries, cursor: cursor, level: level, timeout: timeout)
            for try await key in scan {
                found.append((key, Data()))
                if found.count == most { break }
            }
            reached = scan.cursor
        }
        if step["ordered"] != .flag(true) {
            found.sort { $0.0.lexicographicallyPrecedes($1.0) }
        }
        if let count = whole(step, "count"), found.count != count {
            throw Unexpected("\(found.count) entries")
        }
        if step["keys"] != nil, found.map(\.0) != keys(step) {
            throw Unexpected("keys \(found.map(\.0).map { String(decoding: $0, as: UTF8.self) })")
        }
        if step["entries"] != nil {
            let wanted = pairs(step)
            guard wanted.count == found.count, zip(wanted, found).allSatisfy(==) else {
                throw Unexpected("entries \(found)")
            }
        }
        return .parts(["cursor": Part(reached), "unmerged": .number(Double(unmerged))])
    }
}

private func shown(_ entry: Entry?) -> Shown { entry.map(Shown.entry) ?? .nothing }
private func shown(_ written: Written?) -> Shown { written.map(Shown.written) ?? .nothing }

private func shown<Value>(
    _ result: Result<Value, AnnuletError>, _ show: (Value) -> Shown
) -> Shown {
    switch result {
    case .success(let value): show(value)
    case .failure(let error): .failed(error)
    }
}

private func sorted(_ values: [Data]) -> [Data] {
    values.sorted { $0.lexicographicallyPrecedes($1) }
}

/// Decodes a case's byte string: text, hex or a repeated pattern.
private func written(_ value: Json) -> Data {
    if let hex = value["hex"]?.text {
        var digits = Substring(hex)
        var bytes = Data()
        while let byte = UInt8(digits.prefix(2), radix: 16) {
            bytes.append(byte)
            digits = digits.dropFirst(2)
        }
        return bytes
    }
    if let part = value["repeat"]?.text, let times = value["times"]?.number {
        return bytes(String(repeating: part, count: Int(times)))
    }
    return bytes(value.text ?? "")
}

/// Decodes a step's set elements: a list, or `{"numbers": n}` for 0 to n - 1.
private func elements(_ step: Json) -> Set<Data> {
    if let end = step["elements"]?["numbers"]?.number {
        return Set((0..<Int(end)).map { bytes("\($0)") })
    }
    return Set((step["elements"]?.list ?? []).map(written))
}
