// Trains the Swift library: `train PROFILE`.

import Annulet
import Foundation

let values = [40, 300, 700, 2000, 300, 9000, 150].map { Data(repeating: 0x78, count: $0) }

@Sendable func train(_ bucket: Bucket, isStrong: Bool, caller: String, rounds: Int) async throws {
    for number in 0..<rounds {
        let (key, value) = ("\(caller):\(number % 500)", values[number % values.count])
        let entry = try await bucket.get(key)
        try await bucket.put(key, value, context: entry?.context)
        for _ in 0..<3 {
            _ = try await bucket.get(key, level: isStrong ? nil : .one)
        }
        if number % 20 == 0 {
            let keys = (0..<12).map { "\(caller):\(number):\($0)" }
            try await bucket.multiPut(keys.map { ($0, value) })
            _ = try await bucket.multiGet(keys)
            try await bucket.delete(key)
        }
    }
}

let client = try await Annulet.connect(profile: CommandLine.arguments[1])
for name in ["default", "cache", "async", "strong", "siblings"] {
    let bucket = client.bucket(name)
    for (callers, rounds) in [(1, 1200), (24, 120)] {
        try await withThrowingTaskGroup(of: Void.self) { group in
            for caller in 0..<callers {
                group.addTask {
                    try await train(
                        bucket, isStrong: name == "strong", caller: "\(callers).\(caller)",
                        rounds: rounds)
                }
            }
            try await group.waitForAll()
        }
    }
    try await bucket.put("large", Data(repeating: 0x78, count: 300_000))
    _ = try await bucket.get("large")
}
await client.shutdown()
