import Foundation

/// A value protected by a mutex.
final class Locked<Value>: @unchecked Sendable {
    // The lock justifies `@unchecked Sendable`.
    private let lock = NSLock()
    private var value: Value

    init(_ value: Value) {
        self.value = value
    }

    func with<Output>(_ body: (inout Value) throws -> Output) rethrows -> Output {
        lock.lock()
        defer { lock.unlock() }
        return try body(&value)
    }
}
