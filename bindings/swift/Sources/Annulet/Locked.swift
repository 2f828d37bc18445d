import Foundation

/// A value protected by a mutex.
final class Locked<Value>: @unchecked Sendable {
    // The lock justifies `@unchecked Sendable`.
    private let lock = NSLock()
    private var value: Value

    init(_ value: Value) {
        self.value = value
    }

    func with<Given>(_ body: (inout Value) throws -> Given) rethrows -> Given {
        lock.lock()
        defer { lock.unlock() }
        return try body(&value)
    }
}
