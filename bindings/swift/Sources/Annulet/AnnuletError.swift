internal import AnnuletCore
import Foundation

/// The error of a failed call.
///
/// Match on ``kind``. The ``message`` may change between releases.
///
/// ```swift
/// do {
///     try await flags.put("dark", "on", ifVersion: version)
/// } catch let error as AnnuletError where error.kind == .conflict {
///     // Another client changed the key: read it again.
/// }
/// ```
///
/// A cancelled task's call throws `CancellationError` instead.
public struct AnnuletError: Error, Hashable, Sendable {
    /// The kind of an error, which determines how to handle it.
    public enum Kind: String, CaseIterable, Sendable {
        /// The request is invalid, for example an oversized key or value, an unknown bucket, or a
        /// level that needs more replicas than the key has. Fix the request.
        case invalidInput = "InvalidInput"
        /// A condition failed, or a lock is taken or lost. Read again, then decide whether to
        /// retry.
        case conflict = "Conflict"
        /// Too few replicas are reachable or accept the request. Retry later or, except in a strong
        /// bucket, at a lower level.
        case unavailable = "Unavailable"
        /// The deadline passed. If the error is retryable, retry or allow more time. A write may
        /// have been applied.
        case timeout = "Timeout"
        /// A queue, quota or disk is full. Retry with backoff, or free space.
        case overloaded = "Overloaded"
        /// The client's certificate was refused, or lacks permission for the call.
        case unauthorized = "Unauthorized"
        /// The client was shut down. Connect a new one.
        case closed = "Closed"
        /// A bug in Annulet. Please report it.
        case `internal` = "Internal"
    }

    /// Whether a failed write took effect.
    public enum Outcome: String, Sendable {
        /// It was not applied anywhere and never will be.
        case notApplied = "not_applied"
        /// It may have been applied, or be applied later.
        case unknown
    }

    /// The kind of error.
    public let kind: Kind
    /// A human-readable description.
    public let message: String
    /// Whether the write took effect, or `nil` if the call was not a write.
    public let outcome: Outcome?
    /// Whether the same call may succeed later. It is false for a write with an unknown outcome in
    /// a strong bucket: call ``Bucket/resolve(_:operationID:)`` first.
    public let isRetryable: Bool
    /// The id of a write with an unknown outcome in a strong bucket, for
    /// ``Bucket/resolve(_:operationID:)``.
    public let operationID: String?
    /// The cause, such as `quota`, `node_full` or `out_of_scope`. Releases may add others.
    public var reason: String?
    /// If keys of a multi-key write have failed, the result or error of each key.
    public var results: [Result<Written, AnnuletError>]?

    /// Creates an error, for use in tests.
    public init(
        _ kind: Kind, _ message: String, outcome: Outcome? = nil, isRetryable: Bool = false,
        operationID: String? = nil
    ) {
        self.kind = kind
        self.message = message
        self.outcome = outcome
        self.isRetryable = isRetryable
        self.operationID = operationID
    }
}

extension AnnuletError: CustomStringConvertible, LocalizedError {
    /// The kind, message and outcome, for logs.
    public var description: String {
        let of = outcome.map { " (outcome \($0.rawValue))" } ?? ""
        return "\(kind.rawValue): \(message)\(of)"
    }

    /// The same as ``description``. `localizedDescription` returns it.
    public var errorDescription: String? { description }
}

extension AnnuletError {
    init(_ problem: Problem) {
        self.init(
            Kind(rawValue: problem.kind) ?? .internal, problem.message,
            outcome: problem.outcome.flatMap(Outcome.init), isRetryable: problem.isRetryable,
            operationID: problem.opId)
        reason = problem.reason
    }

    /// Converts an error that the native library threw.
    static func converted(from error: any Error) -> AnnuletError {
        switch error {
        case let error as AnnuletError: error
        case Failure.Failed(let problem): AnnuletError(problem)
        default: AnnuletError(.internal, "an operation panicked, report this bug: \(error)")
        }
    }
}
