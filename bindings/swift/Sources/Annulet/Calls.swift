internal import AnnuletCore

/// Lets an operation run. When the task that waits for it is cancelled the operation is given up,
/// and this throws a `CancellationError`.
func run<Value: Sendable>(
    _ operation: @Sendable (Token) async throws -> Value
) async throws -> Value {
    let token = Token()
    do {
        return try await withTaskCancellationHandler {
            try await operation(token)
        } onCancel: {
            token.cancel()
        }
    } catch {
        let told = AnnuletError.told(by: error)
        // What was given up says that it was closed.
        if Task.isCancelled && told.kind == .closed {
            throw CancellationError()
        }
        throw told
    }
}

/// What a call gives that is not waited for.
func given<Value>(_ call: () throws -> Value) throws -> Value {
    do {
        return try call()
    } catch {
        throw AnnuletError.told(by: error)
    }
}

/// Refuses what has too many bytes for one call: the native library counts in 32 bits what crosses
/// over to it, and more would end the program. A write says that it was not applied.
func checkFits(_ counts: some Sequence<Int>, outcome: AnnuletError.Outcome? = nil) throws {
    let most = 1 << 30
    let bytes = counts.reduce(0, +)
    if bytes > most {
        throw AnnuletError(
            .invalidInput, "the call has \(bytes) bytes: the limit is \(most) bytes",
            outcome: outcome)
    }
}
