internal import AnnuletCore
import Foundation

/// A state of a watched key.
public enum WatchEvent: Sendable {
    /// The key has this value.
    case value(Entry)
    /// The key does not exist, or its value was deleted, has expired or was evicted.
    case absent
    /// The key cannot be read for this reason. The watch continues, and reports the current state
    /// after the outage.
    case unavailable(AnnuletError)
}

/// The current state of a key and then later ones. A watch may skip states, but never returns to an
/// older one. It closes when it is deallocated.
///
/// ```swift
/// for try await case .value(let entry) in flags.watch("checkout") {
///     print(try entry.text())
/// }
/// ```
public final class Watch: AsyncSequence, Sendable {
    private let native: Result<AnnuletCore.Watch, any Error>
    /// The number of the latest event that an iterator returned.
    private let seen = Locked<UInt64>(0)

    init(_ bucket: AnnuletCore.Bucket, key: Data, level: Level?) {
        native = Result {
            try checkFits([key.count])
            return try runSync { try bucket.watch(key: key, level: level?.rawValue) }
        }
    }

    /// Stops the watch, and ends every loop over it.
    public func close() {
        if case .success(let native) = native {
            native.stop()
        }
    }

    /// All iterators of a watch share one position, so each event goes to one of them.
    public func makeAsyncIterator() -> Iterator {
        Iterator(watch: self)
    }

    /// Iterates over a watch, and keeps it alive.
    public struct Iterator: AsyncIteratorProtocol {
        fileprivate let watch: Watch

        /// Waits for the next state. Returns `nil` once the watch is closed.
        ///
        /// - Throws: ``AnnuletError`` if the watch cannot continue, for example after the client
        ///   was shut down. A `CancellationError` leaves the watch open, and loses no event.
        public mutating func next() async throws -> WatchEvent? {
            do {
                return try await watch.next()
            } catch let error as AnnuletError {
                watch.close()
                throw error
            }
        }
    }

    private func next() async throws -> WatchEvent? {
        let native = try native.get()
        while true {
            let after = seen.with { $0 }
            let event = try await run { try await native.next(token: $0, seen: after) }
            guard let event else { return nil }
            guard take(event.number) else { continue }
            switch event.read {
            case .done(let entry): return entry.map { .value(Entry($0)) } ?? .absent
            case .failed(let problem): return .unavailable(AnnuletError(problem))
            }
        }
    }

    /// Returns `false` if another iterator has already returned this event.
    private func take(_ number: UInt64) -> Bool {
        seen.with { seen in
            guard number > seen else { return false }
            seen = number
            return true
        }
    }
}
