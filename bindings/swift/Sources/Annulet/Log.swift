internal import AnnuletCore
import Foundation

/// An event of the client, such as a lost node. It contains no key or value.
public struct AnnuletLogEvent: Hashable, Sendable {
    /// Whether it is a warning. Otherwise it is for information.
    public let isWarning: Bool
    /// A description, which may change between releases.
    public let message: String
}

/// Sets the function that receives the events of all clients. Warnings otherwise go to standard
/// error. It runs in the task of a call that is ending.
public func setLogHandler(_ handler: @escaping @Sendable (AnnuletLogEvent) -> Void) {
    logHandler.with { $0 = handler }
}

private let logHandler = Locked<@Sendable (AnnuletLogEvent) -> Void>({ event in
    if event.isWarning {
        try? FileHandle.standardError.write(contentsOf: Data("annulet: \(event.message)\n".utf8))
    }
})

func flushLogs() {
    for record in takeLogs() {
        let handler = logHandler.with { $0 }
        handler(AnnuletLogEvent(isWarning: record.isWarning, message: record.message))
    }
}
