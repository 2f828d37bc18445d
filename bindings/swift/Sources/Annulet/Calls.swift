internal import AnnuletCore

/// Runs a native operation. If the task is cancelled, this cancels the operation and throws
/// `CancellationError`.
func run<Value: Sendable>(
    _ operation: @Sendable (Token) async throws -> Value
) async throws -> Value {
    let token = Token()
    defer { flushLogs() }
    do {
        return try await withTaskCancellationHandler {
            try await operation(token)
        } onCancel: {
            token.cancel()
        }
    } catch {
        let failure = AnnuletError.converted(from: error)
        // The native library reports a cancelled operation as `closed`.
        if Task.isCancelled && failure.kind == .closed {
            throw CancellationError()
        }
        throw failure
    }
}

/// Makes a synchronous native call, and converts its error.
func runSync<Value>(_ call: () throws -> Value) throws -> Value {
    do {
        return try call()
    } catch {
        throw AnnuletError.converted(from: error)
    }
}

/// Rejects arguments that are too large for the FFI, whose 32-bit lengths would overflow and crash
/// the process. Writes pass `.notApplied` as `outcome`.
func checkFits(_ counts: some Sequence<Int>, outcome: AnnuletError.Outcome? = nil) throws {
    let most = 1 << 30
    let bytes = counts.reduce(0, +)
    if bytes > most {
        throw AnnuletError(
            .invalidInput, "the call has \(bytes) bytes: the limit is \(most) bytes",
            outcome: outcome)
    }
}
