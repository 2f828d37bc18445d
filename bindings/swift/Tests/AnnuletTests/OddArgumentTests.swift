import Annulet
import Foundation
import Testing

/// A seeded pseudorandom generator (SplitMix64).
private struct Draws: RandomNumberGenerator {
    var seed: UInt64

    mutating func next() -> UInt64 {
        seed &+= 0x9e37_79b9_7f4a_7c15
        var mixed = (seed ^ (seed >> 30)) &* 0xbf58_476d_1ce4_e5b9
        mixed = (mixed ^ (mixed >> 27)) &* 0x94d0_49bb_1331_11eb
        return mixed ^ (mixed >> 31)
    }

    mutating func one<Value>(_ values: [Value]) -> Value {
        values.randomElement(using: &self)!
    }
}

private let texts = [
    "", "k", "ü", "\u{0}", "🗝️", "one", "r=9,w=9", "r=-1,w=0", "quorum ", "strong",
    String(repeating: "x", count: 5_000),
]
/// Invalid UTF-8, a key of maximum length, and slices whose start index is not 0.
private let raw: [Data] = [
    Data([0xff, 0x00]), Data(count: 4_096), bytes("a key").dropFirst(2), bytes("k").dropFirst(),
]
private let keys: [Data] = texts.map(bytes) + raw
private let durations: [Duration?] = [
    nil, nil, nil, .zero, .seconds(-1), .milliseconds(1), .seconds(1), .nanoseconds(1),
    .seconds(1 << 40), .seconds(Int64.max - 1), .seconds(Int64.min), .forever,
]
private let dates: [Date?] = [
    nil, nil, nil, .distantPast, .distantFuture, Date(), Date(timeIntervalSince1970: .nan),
    Date(timeIntervalSince1970: .infinity), Date(timeIntervalSince1970: -1),
]
private let numbers: [Int?] = [nil, 0, 1, -1, 7, 255, 256, 1 << 32, .max, .min]
/// The bucket whose settings the random calls change.
private let ownBucket = "swift-odd"
/// An oversized value that claims 3 GiB but has only 4 KiB allocated. A call must reject it by its
/// length, without reading it.
private let tooMany = Data(bytesNoCopy: calloc(1, 4_096), count: 3 << 30, deallocator: .none)

/// Returns whether a call succeeded. Records an issue for an internal or non-Annulet error.
private func isDone(_ about: String, _ call: () async throws -> Void) async -> Bool {
    do {
        try await call()
        return true
    } catch let error as AnnuletError where error.kind != .internal {
        return false
    } catch {
        Issue.record("\(about): \(error)")
        return false
    }
}

@Test(.timeLimit(.minutes(2)))
func oddArgumentsAtRandomHarmNobody() async throws {
    let given = ProcessInfo.processInfo.environment["SEED"].flatMap { UInt64($0) }
    let seed = given ?? UInt64.random(in: 0...UInt64.max)
    // Print the seed first, in case the process crashes. Set `SEED` to reproduce a run.
    FileHandle.standardError.write(bytes("SEED=\(seed)\n"))
    var draws = Draws(seed: seed)
    let client = try await connect(profile: Testbed.profile("main"))
    _ = try await client.createBucket(ownBucket, mode: .strong)
    var (refused, done) = (0, 0)
    for _ in 0..<3_000 {
        let bucket = client.bucket(
            draws.one(["plain", "strong", "carts", "latest", draws.one(texts)]))
        let odd = Odd(&draws)
        let which = Int.random(in: 0..<20, using: &draws)
        let went = await isDone("SEED=\(seed)") { try await odd.call(which, client, bucket) }
        if went { done += 1 } else { refused += 1 }
    }
    #expect(refused > 500 && done > 100, "\(refused) \(done)")
    try await client.deleteBucket(ownBucket)
    let bucket = client.bucket("plain")
    try await bucket.put("swift-still", bytes("there"))
    #expect(try await bucket.get("swift-still")?.value == bytes("there"))
    await client.shutdown()
}

@Test func eachSettingOfAConnectionMayBeOdd() async throws {
    var (refused, done) = (0, 0)
    for settings in Settings.odd {
        let isConnected = await isDone("\(settings)") {
            let client = try await settings.connect()
            _ = await isDone("\(settings)") { _ = try await client.bucket("plain").exists("k") }
            await client.shutdown()
        }
        if isConnected { done += 1 } else { refused += 1 }
    }
    #expect(refused > 30 && done > 30, "\(refused) \(done)")
}

@Test func aBucketMayBeAskedForByOddNamesAndWithOddPolicies() async throws {
    let client = try await connect(profile: Testbed.profile("main"))
    var (refused, done) = (0, 0)
    for (number, policy) in Policy.odd.enumerated() {
        let isMade = await isDone("\(policy)") {
            let made = try await policy.make("odd-\(number)", client)
            try await client.deleteBucket(made.name)
        }
        if isMade { done += 1 } else { refused += 1 }
    }
    #expect(refused > 30 && done > 10, "\(refused) \(done)")
    await client.shutdown()
}

@Test func moreBytesThanACallTakesAreRefusedAndEndNoProgram() async throws {
    let client = try await connect(profile: Testbed.profile("main"))
    let bucket = client.bucket("plain")
    let odd = Odd(tooMany)
    // All calls that take bytes: a scan takes none.
    for which in 0...16 where which != 15 {
        do {
            try await odd.call(which, client, bucket)
            Issue.record("call \(which) took them")
        } catch let error as AnnuletError {
            #expect(error.kind == .invalidInput, "call \(which): \(error)")
        }
    }
    #expect(throws: AnnuletError.self) { try counterTotal(tooMany) }
    #expect(throws: AnnuletError.self) { try counterAdd(tooMany, 1) }
    #expect(throws: AnnuletError.self) { try setElements(tooMany) }
    #expect(throws: AnnuletError.self) { try setOf([tooMany]) }
    await client.shutdown()
}

private struct Odd {
    let key: Data
    let value: Data
    let text: String
    let ttl: Duration?
    let expiresAt: Date?
    let timeout: Duration?
    let level: Level?
    let number: Int?
    let stale: Bool

    init(_ draws: inout Draws) {
        key = draws.one(keys)
        value = draws.one(keys)
        text = draws.one(texts)
        ttl = draws.one(durations)
        expiresAt = draws.one(dates)
        timeout = draws.one(durations)
        level = draws.one([nil, .one, .all, .available, Level(rawValue: draws.one(texts))])
        number = draws.one(numbers)
        stale = Bool.random(using: &draws)
    }

    /// Uses `bytes` as both the key and the value, with no options.
    init(_ bytes: Data) {
        key = bytes
        value = bytes
        text = "k"
        ttl = nil
        expiresAt = nil
        timeout = nil
        level = nil
        number = nil
        stale = false
    }

    func call(_ which: Int, _ client: Client, _ bucket: Bucket) async throws {
        switch which {
        case 0: _ = try await bucket.get(key, level: level, timeout: timeout, stale: stale)
        case 1: _ = try await bucket.getMerged(key, level: level, timeout: timeout) { $0[0] }
        case 2: _ = try await bucket.exists(key, level: level, timeout: timeout, stale: stale)
        case 3:
            try await bucket.put(
                key, value, ttl: ttl, expiresAt: expiresAt, level: level, timeout: timeout)
        case 4: try await bucket.put(key, value, context: value, level: level, timeout: timeout)
        case 5: try await bucket.delete(key, context: value, level: level, timeout: timeout)
        case 6: try await bucket.touch(key, ttl: ttl, expiresAt: expiresAt, timeout: timeout)
        case 7: try await bucket.put(key, value, ifVersion: text, ttl: ttl, timeout: timeout)
        case 8: try await bucket.putIfAbsent(key, value, expiresAt: expiresAt, timeout: timeout)
        case 9: try await bucket.deleteIfVersion(key, text, timeout: timeout)
        case 10: try await bucket.update(key, ttl: ttl, timeout: timeout) { _ in value }
        case 11: _ = try await bucket.resolve(key, operationID: text)
        case 12:
            let each = try await bucket.multiGet([key, value], level: level, timeout: timeout)
            try expectSound(each)
        case 13:
            let each = try await bucket.multiPut(
                [(key, value)], ttl: ttl, level: level, timeout: timeout, throwOnError: false)
            try expectSound(each)
        case 14:
            let each = try await bucket.multiDelete(
                [key, value], level: level, timeout: timeout, throwOnError: false)
            try expectSound(each)
        case 15:
            let cursor = stale ? nil : text
            for try await _ in bucket.scan(pageEntries: number, cursor: cursor, level: level) {
                break
            }
        case 16:
            let session = stale ? client.session() : try client.session(from: value)
            _ = try await session.bucket(bucket.name).get(key)
            _ = try await session.toBytes()
        case 17:
            _ = try counterTotal(counterAdd(stale ? nil : value, number ?? 1))
        case 18:
            _ = try setElements(stale ? setOf([key, value]) : value)
        default:
            // A default TTL in the shared bucket would make the values of later tests expire.
            let name = text == "strong" ? ownBucket : text
            _ = try await client.setBucket(name, readLevel: level, ttl: ttl)
        }
    }
}

/// Throws the first internal error among a batch's per-key results.
private func expectSound<Value>(_ each: [Result<Value, AnnuletError>]) throws {
    for case .failure(let error) in each where error.kind == .internal { throw error }
}

/// Connection settings with one unusual value, because the first rejection would hide a second.
private struct Settings {
    var profile = Testbed.profile("main")
    var timeout: Duration?
    var level: Level?
    var zone: String?
    var region: String?
    var connectionsMax: Int?
    var idleAfter: Duration?
    var checkOneIn: Int?

    static var odd: [Settings] {
        let named = texts.flatMap { text in
            [
                Settings(profile: text), Settings(level: Level(rawValue: text)),
                Settings(zone: text), Settings(region: text),
            ]
        }
        let timed = durations.flatMap { [Settings(timeout: $0), Settings(idleAfter: $0)] }
        let counted = numbers.flatMap { [Settings(connectionsMax: $0), Settings(checkOneIn: $0)] }
        return named + timed + counted
    }

    func connect() async throws -> Client {
        try await Annulet.connect(
            profile: profile, timeout: timeout, level: level, zone: zone, region: region,
            connectionsMax: connectionsMax, idleAfter: idleAfter, checkOneIn: checkOneIn)
    }
}

/// Settings for a new bucket, with one unusual value.
private struct Policy {
    var name: String?
    var mode: Mode?
    var replicas: Int?
    var durability: Durability?
    var level: Level?
    var ttl: Duration?
    var merge: Merge?

    static var odd: [Policy] {
        let named = texts.flatMap { text in
            [
                Policy(name: text), Policy(mode: Mode(rawValue: text)),
                Policy(durability: Durability(rawValue: text)),
                Policy(level: Level(rawValue: text)), Policy(merge: Merge(rawValue: text)),
            ]
        }
        let counted = numbers.map { Policy(replicas: $0) }
        let timed = durations.map { Policy(ttl: $0) }
        return named + counted + timed
    }

    func make(_ otherwise: String, _ client: Client) async throws -> BucketPolicy {
        try await client.createBucket(
            name ?? otherwise, mode: mode, replicas: replicas, durability: durability,
            readLevel: level, writeLevel: level, ttl: ttl, merge: merge)
    }
}
