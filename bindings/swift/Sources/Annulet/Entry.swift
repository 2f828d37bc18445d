internal import AnnuletCore
import Foundation

/// The value of a key, with its version and expiry time.
public struct Entry: Hashable, Sendable {
    /// The value. If there are unmerged siblings, this is only the one written last, so check
    /// ``isMerged``.
    public let value: Data
    /// All concurrent values, in the same order for every reader. Without a conflict there is one.
    public let siblings: [Data]
    /// Whether ``value`` is complete: the key has one value, or its siblings were merged.
    public let isMerged: Bool
    /// In a `siblings` bucket, pass this to the next write of the key to replace the values that
    /// were read. Empty in other buckets.
    public let context: Data
    /// An opaque version. Two reads with the same version return the same value.
    public let version: String
    /// The expiry time, or `nil` if the value never expires.
    public let expiresAt: Date?

    /// Creates an entry, for use in tests.
    public init(
        value: Data, siblings: [Data]? = nil, isMerged: Bool = true, context: Data = Data(),
        version: String = "", expiresAt: Date? = nil
    ) {
        self.value = value
        self.siblings = siblings ?? [value]
        self.isMerged = isMerged
        self.context = context
        self.version = version
        self.expiresAt = expiresAt
    }
}

/// The result of a successful write.
public struct Written: Hashable, Sendable {
    /// The opaque version that was written. Empty for a delete in a `siblings` bucket.
    public let version: String
    /// Whether a newer version already existed, which readers see instead. This happens when two
    /// clients write a key concurrently, or their clocks differ.
    public let isSuperseded: Bool
    /// In a `siblings` bucket, the context for the next write of the key. `nil` if the key has
    /// other siblings: read it first.
    public let context: Data?
    /// In a `siblings` bucket, the number of siblings after the write.
    public let siblings: Int

    /// Creates a result, for use in tests.
    public init(
        version: String, isSuperseded: Bool = false, context: Data? = nil, siblings: Int = 0
    ) {
        self.version = version
        self.isSuperseded = isSuperseded
        self.context = context
        self.siblings = siblings
    }
}

/// A key and its value, from a scan.
public struct ScanEntry: Hashable, Sendable {
    /// The key.
    public let key: Data
    /// The value. If there are unmerged siblings, this is only the one written last.
    public let value: Data
    /// All concurrent values. Without a conflict there is one.
    public let siblings: [Data]
    /// Whether ``value`` is complete: the key has one value, or its siblings were merged.
    public let isMerged: Bool
    /// The opaque version of the value.
    public let version: String
    /// The expiry time, or `nil` if the value never expires.
    public let expiresAt: Date?

    /// Creates an entry, for use in tests. `siblings` defaults to the value alone.
    public init(
        key: Data, value: Data, siblings: [Data] = [], isMerged: Bool = true, version: String = "",
        expiresAt: Date? = nil
    ) {
        self.key = key
        self.value = value
        self.siblings = siblings.isEmpty ? [value] : siblings
        self.isMerged = isMerged
        self.version = version
        self.expiresAt = expiresAt
    }
}

/// A counter after an increment.
public struct Count: Hashable, Sendable {
    /// The new value.
    public let value: Int64
    /// The expiry time, or `nil` if the counter never expires.
    public let expiresAt: Date?

    /// Creates a count, for use in tests.
    public init(value: Int64, expiresAt: Date? = nil) {
        self.value = value
        self.expiresAt = expiresAt
    }
}

/// Whether a write with an unknown outcome was applied.
public enum Resolution: Hashable, Sendable {
    /// It was applied, as this version.
    case applied(version: String)
    /// It was not applied and never will be.
    case notApplied
    /// The outcome is no longer known, after more than 32 other writes of the key or after the
    /// bucket's grace period.
    case forgotten
}

extension Entry {
    init(_ native: AnnuletCore.Entry) {
        self.init(
            value: native.value, siblings: native.siblings, isMerged: native.isMerged,
            context: native.context, version: native.version,
            expiresAt: native.expiresAtMs.map(Date.init(milliseconds:)))
    }
}

extension Written {
    init(_ native: AnnuletCore.Written) {
        self.init(
            version: native.version, isSuperseded: native.superseded, context: native.context,
            siblings: Int(native.siblings))
    }
}

extension ScanEntry {
    init(_ native: AnnuletCore.ScanEntry) {
        self.init(
            key: native.key, value: native.value ?? Data(), siblings: native.siblings,
            isMerged: native.isMerged, version: native.version,
            expiresAt: native.expiresAtMs.map(Date.init(milliseconds:)))
    }
}

extension Resolution {
    init(_ native: Resolved) {
        switch native {
        case .applied(let version): self = .applied(version: version)
        case .notApplied: self = .notApplied
        case .forgotten: self = .forgotten
        }
    }
}
