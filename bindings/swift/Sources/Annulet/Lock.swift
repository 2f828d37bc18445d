internal import AnnuletCore

/// A held lock. The client renews it until it is released or deallocated.
///
/// A holder that is paused or cut off for longer than the TTL loses the lock, and may not notice in
/// time. Pass ``token`` to the protected resource, so that it can reject a former holder.
public final class Lock: Sendable {
    /// The fencing token. Every later holder of this lock gets a higher one.
    public let token: UInt64
    private let native: AnnuletCore.Lock

    init(_ native: AnnuletCore.Lock) {
        self.native = native
        token = native.fencingToken()
    }

    /// Whether the lock is neither released nor known to be lost. It contacts no server.
    public var isHeld: Bool { native.isHeld() }

    /// Stops renewing the lock and frees it, even in a cancelled task. During an outage it throws,
    /// and the client keeps trying in the background. It can be called again, and succeeds only
    /// once the lock has been released.
    ///
    /// - Throws: ``AnnuletError`` of kind `conflict` if the lock was lost.
    public func release() async throws {
        let native = native
        try await Task { try await run { try await native.unlock(token: $0) } }.value
    }
}
