import Annulet
import Foundation

/// The result of a conformance step.
enum Shown {
    case nothing
    case flag(Bool)
    case entry(Entry)
    case written(Written)
    case policy(BucketPolicy)
    case policies([BucketPolicy])
    case moveStatus(BucketMoveStatus)
    case statistics([String: UInt64])
    case parts([String: Part])
    case failed(AnnuletError)
    case each([Shown])

    /// Returns a field of the result, by the name that the cases use.
    func part(_ name: String) throws -> Part {
        let parts: [String: Part] =
            switch self {
            case .entry(let entry): entry.parts
            case .written(let written): written.parts
            case .policy(let policy): policy.parts
            case .moveStatus(let status): status.parts
            case .statistics(let counts): counts.mapValues { .number(Double($0)) }
            case .parts(let parts): parts
            case .failed(let error): error.parts
            case .nothing, .flag, .policies, .each: [:]
            }
        guard let part = parts[name] else { throw Unexpected("there is no \(name) in \(self)") }
        return part
    }
}

/// A field of a step's result.
enum Part: Equatable {
    case null
    case flag(Bool)
    case number(Double)
    case text(String)
    case bytes(Data)
    case values([Data])

    init(_ text: String?) { self = text.map(Part.text) ?? .null }
    init(_ bytes: Data?) { self = bytes.map(Part.bytes) ?? .null }
    init(names: [String]) { self = .values(names.map { Data($0.utf8) }) }
}

struct Unexpected: Error, CustomStringConvertible {
    let description: String

    init(_ description: String) {
        self.description = description
    }
}

extension Entry {
    fileprivate var parts: [String: Part] {
        [
            "value": .bytes(value), "siblings": .values(siblings), "is_merged": .flag(isMerged),
            "context": .bytes(context), "version": .text(version),
            "expires": .flag(expiresAt != nil),
            "expires_at_ms": expiresAt.map { .number($0.timeIntervalSince1970 * 1e3) } ?? .null,
        ]
    }
}

extension Written {
    fileprivate var parts: [String: Part] {
        [
            "version": .text(version), "superseded": .flag(isSuperseded), "context": Part(context),
            "siblings": .number(Double(siblings)),
        ]
    }
}

extension BucketPolicy {
    fileprivate var parts: [String: Part] {
        let ttlMs = ttl.map { $0 / .milliseconds(1) }
        let limit = maxBytes.map { Part.number(Double($0)) }
        let groupLimit = groupMaxBytes.map { Part.number(Double($0)) }
        return [
            "name": .text(name), "mode": .text(mode.rawValue),
            "replicas": .number(Double(replicas)), "durability": .text(durability.rawValue),
            "read_level": .text(readLevel.rawValue), "write_level": .text(writeLevel.rawValue),
            "ttl_ms": ttlMs.map(Part.number) ?? .null, "merge": Part(merge?.rawValue),
            "grace_ms": .number(grace / .milliseconds(1)),
            "max_bytes": limit ?? .null, "evict": .flag(evict),
            "group_by": Part(groupBy), "group_max_bytes": groupLimit ?? .null,
            "regions": .values(regions.map { Data($0.utf8) }),
        ]
    }
}

extension BucketMoveStatus {
    fileprivate var parts: [String: Part] {
        [
            "bucket": Part(bucket), "phase": .text(phase), "is_cancelled": .flag(isCancelled),
            "replicas": .number(Double(replicas)), "regions": Part(names: regions),
            "partitions": .number(Double(partitions)),
            "partitions_left": .number(Double(partitionsLeft)),
            "waits_for": Part(names: waitsFor), "unreachable": Part(names: unreachable),
            "unconfirmed": Part(names: unconfirmed),
            "unconfirmed_count": .number(Double(unconfirmedCount)),
        ]
    }
}

extension AnnuletError {
    fileprivate var parts: [String: Part] {
        [
            "kind": .text(kind.rawValue), "says": .text(message),
            "outcome": Part(outcome?.rawValue), "retryable": .flag(isRetryable),
            "op_id": Part(operationID), "reason": Part(reason),
        ]
    }
}
