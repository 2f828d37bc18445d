// Times the calls of the Swift client for `make bench CASES=calls`: calls PROFILE
// `tests/benchmarks/calls/programs.py` describes what it reads and prints.

import Annulet
import Foundation

struct Turn: Decodable {
    let call: String
    let bucket: String
    let inputs: [Input]
}

struct Input: Decodable {
    let keys: [String]
    let prefix: String
    let bytes: Int
}

let calls = """
    get session_get cached_get get_or_compute exists multi_get scan scan_entries scan_group put \
    multi_put delete multi_delete delete_prefix touch put_if_absent update increment lock
    """

func count(_ scan: some AsyncSequence) async throws -> Int {
    try await scan.reduce(0) { found, _ in found + 1 }
}

/// Makes one call, and returns the number of keys that it found or changed.
func run(_ call: String, _ bucket: Bucket, _ input: Input, _ value: Data) async throws -> Int {
    let (keys, key, hour) = (input.keys, input.keys[0], Duration.seconds(3600))
    switch call {
    case "get", "session_get", "cached_get": return try await bucket.get(key) == nil ? 0 : 1
    case "get_or_compute": _ = try await bucket.getOrCompute(key) { value }
    case "exists": return try await bucket.exists(key) ? 1 : 0
    case "multi_get": return try await bucket.multiGet(keys).count { try $0.get() != nil }
    case "scan": return try await count(bucket.scan())
    case "scan_entries": return try await count(bucket.scanEntries())
    case "scan_group": return try await count(bucket.scanEntries(prefix: input.prefix))
    case "put": try await bucket.put(key, value)
    case "multi_put": return try await bucket.multiPut(keys.map { ($0, value) }).count
    case "delete": try await bucket.delete(key)
    case "multi_delete": return try await bucket.multiDelete(keys).count
    case "delete_prefix": return try await bucket.deletePrefix(input.prefix)
    case "touch": return try await bucket.touch(key, ttl: hour) == nil ? 0 : 1
    case "put_if_absent": _ = try await bucket.putIfAbsent(key, value)
    case "update": _ = try await bucket.update(key) { _ in value }
    case "increment": return Int(try await bucket.increment(key, by: 1))
    case "lock": try await bucket.lock(key, ttl: hour).release()
    default: return 0
    }
    return 1
}

func send(_ message: some Encodable) throws {
    FileHandle.standardOutput.write(try JSONEncoder().encode(message) + [0x0a])
}

let random = try FileHandle(forReadingFrom: URL(filePath: "/dev/urandom"))
let values = random.readData(ofLength: 4 << 20)
let client = try await Annulet.connect(profile: CommandLine.arguments[1])
try send(calls.split(separator: " ").map(String.init))
while let line = readLine() {
    let turn = try JSONDecoder().decode(Turn.self, from: Data(line.utf8))
    var bucket = client.bucket(turn.bucket)
    if turn.call == "session_get" { bucket = client.session().bucket(turn.bucket) }
    if turn.call == "cached_get" {
        bucket = try bucket.cached(maxStale: .seconds(60), maxBytes: 1 << 20)
    }
    _ = try await bucket.exists("connect")
    var samples: [[Double]] = []
    for input in turn.inputs {
        let value = Data(values.prefix(input.bytes))
        let began = ContinuousClock.now
        let found = try await run(turn.call, bucket, input, value)
        samples.append([(ContinuousClock.now - began) / .seconds(1), Double(found)])
    }
    try send(samples)
}
await client.shutdown()
