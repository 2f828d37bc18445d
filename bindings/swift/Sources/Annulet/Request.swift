internal import AnnuletCore
import Foundation

/// The arguments of a call, by their names in the facade. Those that are `nil` are unset.
typealias Request = [String: (any RequestArgument)?]

protocol RequestArgument: Sendable {
    var argument: Argument { get }
}

extension Data: RequestArgument {
    var argument: Argument { .bytes(self) }
}

extension String: RequestArgument {
    var argument: Argument { .text(self) }
}

extension Bool: RequestArgument {
    var argument: Argument { .flag(self) }
}

extension Int: RequestArgument {
    var argument: Argument { .integer(Int64(self)) }
}

extension Int64: RequestArgument {
    var argument: Argument { .integer(self) }
}

extension Double: RequestArgument {
    var argument: Argument { .number(self) }
}

extension Duration: RequestArgument {
    var argument: Argument { .number(milliseconds) }
}

extension Date: RequestArgument {
    var argument: Argument { .number(milliseconds) }
}

extension [String]: RequestArgument {
    var argument: Argument { .texts(self) }
}

extension [String: String]: RequestArgument {
    var argument: Argument { .pairs(self) }
}

extension Level: RequestArgument {
    var argument: Argument { .text(rawValue) }
}

/// Converts a request, unless it is too large for the FFI.
func arguments(
    of request: Request, outcome: AnnuletError.Outcome? = nil
) throws -> [String: Argument] {
    try checkFits(request.values.map { ($0 as? Data)?.count ?? 0 }, outcome: outcome)
    return request.compactMapValues { $0?.argument }
}

extension Reply {
    /// The result as the type that its call returns.
    func result<Value>() throws -> Value {
        let result: Any =
            switch self {
            case .nothing: ()
            case .flag(let flag): flag
            case .integer(let value): Int(clamping: value)
            case .count(let value, let expiresAtMs):
                Count(value: value, expiresAt: expiresAtMs.map(Date.init(milliseconds:)))
            case .written(let written): written.map { Written($0) } as Any
            case .resolved(let resolved): Resolution(resolved)
            case .merging(let merging): merging
            case .update(let update): update
            case .lock(let lock): Lock(lock)
            case .policy(let policy): BucketPolicy(policy)
            case .policies(let policies): policies.map { BucketPolicy($0) }
            case .moveStatus(let status): BucketMoveStatus(status)
            }
        guard let value = result as? Value else {
            throw AnnuletError(.internal, "a call's result is not of the type \(Value.self)")
        }
        return value
    }
}
