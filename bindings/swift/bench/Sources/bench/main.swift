// Prints this process's resident memory after each tenth of its operations, as a line of JSON.
// `make bench CASES=memory` runs it: bench PROFILE OPERATIONS

import Annulet
import Foundation

let value = Data(repeating: 0x78, count: 100)

@Sendable func key(_ number: Int) -> String {
    "bench/\(number % 10_000)"
}

/// What the process holds of the machine's memory, in MB.
func residentMegabytes() throws -> Double {
    let statistics = try String(contentsOfFile: "/proc/self/statm", encoding: .utf8)
    let pages = Double(statistics.split(separator: " ")[1]) ?? 0
    return pages * Double(sysconf(Int32(_SC_PAGESIZE))) / 1e6
}

let words = CommandLine.arguments
let client = try await Annulet.connect(profile: words[1])
let bucket = client.bucket("async")
let operations = Int(words[2]) ?? 0
var resident: [String] = []
for part in 0..<10 {
    try await withThrowingTaskGroup(of: Void.self) { group in
        for caller in 0..<256 {
            group.addTask {
                for number in stride(from: caller, to: operations / 20, by: 256) {
                    try await bucket.put(key(number), value)
                    _ = try await bucket.get(key(number + part))
                }
            }
        }
        try await group.waitForAll()
    }
    resident.append(String(format: "%.1f", try residentMegabytes()))
}
print("[\(resident.joined(separator: ", "))]")
await client.shutdown()
