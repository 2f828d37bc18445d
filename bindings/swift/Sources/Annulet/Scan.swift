internal import AnnuletCore
import Foundation

/// An iteration over a bucket. Its iterators share one position, so a new loop resumes where the
/// previous one stopped.
///
/// A scan is not a snapshot. At `quorum` or above, it returns exactly once each key that was
/// written at that level before it began and has not changed since. Keys that are written or
/// deleted meanwhile may or may not appear. At level `one` it can miss keys.
///
/// ```swift
/// for try await key in users.scan() {
///     print(key.count)
/// }
/// ```
public final class Scan<Element: Sendable>: AsyncSequence, Sendable {
    private struct Pages {
        /// Fetched entries, each with the cursor at which its page starts.
        var ready: [(entry: Element, cursor: String?)] = []
        var at = 0
        /// The number of pages received.
        var seen: UInt64 = 0
        var after: String?
        var isOver = false
    }

    private let native: Result<AnnuletCore.Scan, any Error>
    private let show: @Sendable (AnnuletCore.ScanEntry) -> Element
    private let pages: Locked<Pages>

    init(
        _ bucket: AnnuletCore.Bucket, _ request: [String: Argument], cursor: String?,
        show: @escaping @Sendable (AnnuletCore.ScanEntry) -> Element
    ) {
        // Invalid options are reported by the first `next`.
        native = Result { try runSync { try bucket.scan(request: request) } }
        pages = Locked(Pages(after: cursor))
        self.show = show
    }

    /// The position from which a later scan can resume, in any client. That scan repeats the
    /// current page from its start. The cursor is `nil` both at the start and at the end: see
    /// ``isOver``. A scan that has reached its limit keeps a cursor if more keys may follow.
    public var cursor: String? {
        pages.with { $0.at < $0.ready.count ? $0.ready[$0.at].cursor : $0.after }
    }

    /// Whether the scan has returned all of its elements.
    public var isOver: Bool {
        pages.with { $0.isOver && $0.at == $0.ready.count }
    }

    /// Returns an iterator that shares the scan's position.
    public func makeAsyncIterator() -> Iterator {
        Iterator(scan: self)
    }

    /// Iterates over a scan.
    public struct Iterator: AsyncIteratorProtocol {
        private let scan: Scan
        private let prefetchGuard: PrefetchGuard

        fileprivate init(scan: Scan) {
            self.scan = scan
            prefetchGuard = PrefetchGuard(scan)
        }

        /// Returns the next element, or `nil` at the end of the scan.
        public mutating func next() async throws -> Element? {
            try await scan.next()
        }
    }

    /// Releases the prefetched pages when the last copy of an iterator is deallocated.
    private final class PrefetchGuard: Sendable {
        private let scan: Scan

        init(_ scan: Scan) {
            self.scan = scan
        }

        deinit {
            if case .success(let native) = scan.native {
                native.leave()
            }
        }
    }

    private enum Step {
        case element(Element)
        case over
        case fetch(seen: UInt64)
    }

    private func next() async throws -> Element? {
        let native = try native.get()
        while true {
            switch step() {
            case .element(let element): return element
            case .over: return nil
            case .fetch(let seen):
                take(try await run { try await native.nextPage(token: $0, seen: seen) })
            }
        }
    }

    private func step() -> Step {
        pages.with { pages in
            if pages.at < pages.ready.count {
                pages.at += 1
                return .element(pages.ready[pages.at - 1].entry)
            }
            return pages.isOver ? .over : .fetch(seen: pages.seen)
        }
    }

    /// Buffers a page, unless a concurrent caller has already done so.
    private func take(_ page: Page) {
        pages.with { pages in
            guard page.number == pages.seen + 1 else { return }
            pages.seen = page.number
            pages.ready.removeFirst(pages.at)
            pages.at = 0
            for entry in page.entries {
                pages.ready.append((show(entry), pages.after))
            }
            pages.after = page.cursor
            pages.isOver = page.isLast
        }
    }
}
