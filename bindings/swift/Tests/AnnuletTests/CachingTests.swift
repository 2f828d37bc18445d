// Cancelling and closing watches and cached gets. The conformance cases cover their results.

import Annulet
import Foundation
import Testing

func nextEvent(of watch: Watch) async throws -> WatchEvent? {
    var iterator = watch.makeAsyncIterator()
    return try await iterator.next()
}

private func connected() async throws -> Client {
    try await connect(profile: Testbed.profile("main"), timeout: .seconds(30))
}

@Test func cancellingATaskLeavesItsWatchOpen() async throws {
    let bucket = try await connected().bucket("plain")
    let watch = bucket.watch("watch/cancelled")
    _ = try await nextEvent(of: watch)
    let waiting = Task { try await nextEvent(of: watch) }
    _ = try await bucket.get("watch/cancelled")
    waiting.cancel()
    await #expect(throws: CancellationError.self) { try await waiting.value }
    try await bucket.put("watch/cancelled", "v")
    guard case .value(let entry)? = try await nextEvent(of: watch) else {
        throw Unexpected("no value")
    }
    #expect(entry.value == bytes("v"))
}

@Test func tasksShareTheEventsUntilTheWatchCloses() async throws {
    let watch = try await connected().bucket("plain").watch("watch/shared")
    let tasks = (0..<4).map { _ in
        Task { () async throws -> WatchEvent? in
            defer { watch.close() }
            return try await nextEvent(of: watch)
        }
    }
    var events = 0
    for task in tasks {
        if try await task.value != nil { events += 1 }
    }
    #expect(events == 1)
}

@Test func anAbandonedWatchIsDeallocated() async throws {
    weak var abandoned: Watch?
    do {
        let watch = try await connected().bucket("plain").watch("watch/abandoned")
        abandoned = watch
        for try await _ in watch { break }
    }
    #expect(abandoned == nil)
}

@Test func aCancelledTaskGetsNoHit() async throws {
    let bucket = try await connected().bucket("plain")
        .cached(maxStale: .seconds(600), maxBytes: 4096)
    _ = try await bucket.get("near/cancelled")
    let cancelled = Task { () async throws -> Entry? in
        withUnsafeCurrentTask { $0?.cancel() }
        return try await bucket.get("near/cancelled")
    }
    await #expect(throws: CancellationError.self) { try await cancelled.value }
}
