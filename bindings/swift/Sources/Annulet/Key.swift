import Foundation

/// A key of 1 to 4,096 bytes. A string is encoded as UTF-8.
public protocol Key: Sendable {
    /// The bytes that identify the key.
    var keyBytes: Data { get }
}

extension String: Key {
    /// The string's UTF-8 encoding.
    public var keyBytes: Data { Data(utf8) }
}

extension Substring: Key {
    /// The substring's UTF-8 encoding.
    public var keyBytes: Data { Data(utf8) }
}

extension Data: Key {
    /// The data itself.
    public var keyBytes: Data { self }
}

extension [UInt8]: Key {
    /// The array's bytes.
    public var keyBytes: Data { Data(self) }
}
