import Annulet
import Foundation

/// The clusters that the tests run against, which `annulet-fixture` has started.
struct Testbed: Decodable {
    let cases: String
    let profiles: [String: String]
    let servers: [String: Int32]
    let settings: [String: String]
    let move: [String]

    static let current: Testbed = {
        guard let file = ProcessInfo.processInfo.environment["ANNULET_TESTBED"] else {
            fatalError("ANNULET_TESTBED is missing: run these by `make test-swift`")
        }
        do {
            return try read(file)
        } catch {
            fatalError("\(file): \(error)")
        }
    }()

    static func profile(_ name: String) -> String {
        guard let profile = current.profiles[name] else { fatalError("no profile \(name)") }
        return profile
    }

    /// Replaces each `{NAME}` by that connection setting.
    static func withSettings(_ text: String) -> String {
        current.settings.reduce(text) { $0.replacingOccurrences(of: "{\($1.key)}", with: $1.value) }
    }

    /// Changes the ring of cluster `moving`. The process exits when the rebalance has finished.
    static func move() throws -> Process {
        let process = Process()
        process.executableURL = URL(fileURLWithPath: current.move[0])
        process.arguments = Array(current.move.dropFirst())
        process.standardOutput = FileHandle.nullDevice
        try process.run()
        return process
    }

    /// Sends a signal. For SIGSTOP, waits until every thread of the server has stopped, because the
    /// kernel stops the threads asynchronously.
    static func send(_ signal: Int32, to server: String) {
        guard let process = current.servers[server] else { fatalError("no server \(server)") }
        kill(process, signal)
        while signal == SIGSTOP && !hasStopped(process) {}
    }

    private static func hasStopped(_ process: Int32) -> Bool {
        let threads = "/proc/\(process)/task"
        let all = (try? FileManager.default.contentsOfDirectory(atPath: threads)) ?? []
        return all.allSatisfy { thread in
            let file = "\(threads)/\(thread)/stat"
            let state = try? String(contentsOfFile: file, encoding: .utf8)
            // The state follows the command name, which may contain spaces and parentheses.
            return state?.components(separatedBy: ") ").last?.first == "T"
        }
    }
}

func read<Content: Decodable>(_ file: String) throws -> Content {
    try JSONDecoder().decode(Content.self, from: Data(contentsOf: URL(fileURLWithPath: file)))
}

func bytes(_ text: String) -> Data {
    Data(text.utf8)
}
