import Foundation

extension Bucket {
    /// Stores text as UTF-8. The options are those of the `put` that takes `Data`.
    @discardableResult
    public func put(
        _ key: some Key, _ text: String, ttl: Duration? = nil, expiresAt: Date? = nil,
        context: Data? = nil, level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Written {
        try await put(
            key, Data(text.utf8), ttl: ttl, expiresAt: expiresAt, context: context, level: level,
            timeout: timeout)
    }

    /// Stores text as UTF-8 in a strong bucket only if the key has this version (compare-and-set).
    ///
    /// - Throws: ``AnnuletError`` of kind `conflict` if the key has another version or is absent.
    @discardableResult
    public func put(
        _ key: some Key, _ text: String, ifVersion version: String, ttl: Duration? = nil,
        expiresAt: Date? = nil, timeout: Duration? = nil
    ) async throws -> Written {
        try await put(
            key, Data(text.utf8), ifVersion: version, ttl: ttl, expiresAt: expiresAt,
            timeout: timeout)
    }

    /// The same, and with `keepTTL` the key keeps its expiry time even if the bucket has a TTL.
    @discardableResult
    public func put(
        _ key: some Key, _ text: String, ifVersion version: String, keepTTL: Bool,
        timeout: Duration? = nil
    ) async throws -> Written {
        try await put(key, Data(text.utf8), ifVersion: version, keepTTL: keepTTL, timeout: timeout)
    }

    /// Stores a value as JSON from this encoder, with the options of `put`.
    @discardableResult
    public func putJSON(
        _ key: some Key, _ value: some Encodable, encoder: JSONEncoder, ttl: Duration? = nil,
        expiresAt: Date? = nil, context: Data? = nil, level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Written {
        try await put(
            key, encoder.encode(value), ttl: ttl, expiresAt: expiresAt, context: context,
            level: level, timeout: timeout)
    }

    /// Stores a value as JSON, with the options of `put`.
    ///
    /// A `Date` becomes seconds since 2001. Pass an `encoder` if other languages read it.
    ///
    /// - Throws: Also `EncodingError`, if the value cannot be encoded.
    @discardableResult
    public func putJSON(
        _ key: some Key, _ value: some Encodable, ttl: Duration? = nil, expiresAt: Date? = nil,
        context: Data? = nil, level: Level? = nil, timeout: Duration? = nil
    ) async throws -> Written {
        let encoder = JSONEncoder()
        encoder.outputFormatting = .withoutEscapingSlashes
        return try await put(
            key, encoder.encode(value), ttl: ttl, expiresAt: expiresAt, context: context,
            level: level, timeout: timeout)
    }
}

extension Entry {
    /// Decodes the value as UTF-8, or throws ``AnnuletError`` of kind `invalidInput`. Like `json`,
    /// it throws the kind `conflict` if there are unmerged siblings.
    public func text() throws -> String { try decodeText(merged(value, siblings, isMerged)) }

    /// Decodes the value from JSON. Throws `DecodingError` if it is not JSON of this type.
    public func json<Value: Decodable>(as type: Value.Type = Value.self) throws -> Value {
        try defaultDecoder().decode(type, from: merged(value, siblings, isMerged))
    }

    /// Decodes the value with this decoder. The default one reads a date as RFC 3339 text, or as
    /// seconds since 2001.
    public func json<Value: Decodable>(
        as type: Value.Type = Value.self, decoder: JSONDecoder
    ) throws -> Value {
        try decoder.decode(type, from: merged(value, siblings, isMerged))
    }
}

extension ScanEntry {
    /// Decodes the value as UTF-8, or throws ``AnnuletError`` of kind `invalidInput`. Like `json`,
    /// it throws the kind `conflict` if there are unmerged siblings.
    public func text() throws -> String { try decodeText(merged(value, siblings, isMerged)) }

    /// Decodes the value from JSON. Throws `DecodingError` if it is not JSON of this type.
    public func json<Value: Decodable>(as type: Value.Type = Value.self) throws -> Value {
        try defaultDecoder().decode(type, from: merged(value, siblings, isMerged))
    }

    /// Decodes the value with this decoder. The default one reads a date as RFC 3339 text, or as
    /// seconds since 2001.
    public func json<Value: Decodable>(
        as type: Value.Type = Value.self, decoder: JSONDecoder
    ) throws -> Value {
        try decoder.decode(type, from: merged(value, siblings, isMerged))
    }
}

/// Other languages write a date as RFC 3339 text.
private func defaultDecoder() -> JSONDecoder {
    let decoder = JSONDecoder()
    decoder.dateDecodingStrategy = .custom { part in
        guard let text = try? String(from: part) else { return try Date(from: part) }
        // The formatter keeps at most milliseconds, and either needs or refuses them.
        let fraction = text.range(of: #"\.\d+"#, options: .regularExpression)
        let whole = fraction.map { text.replacingCharacters(in: $0, with: "") } ?? text
        guard let date = ISO8601DateFormatter().date(from: whole.uppercased()) else {
            let why = "the date is not RFC 3339 text with a time zone, such as 2030-01-31T12:00:00Z"
            throw DecodingError.dataCorrupted(
                .init(codingPath: part.codingPath, debugDescription: why))
        }
        return date + (fraction.flatMap { Double(text[$0]) } ?? 0)
    }
    return decoder
}

private func merged(_ value: Data, _ siblings: [Data], _ isMerged: Bool) throws -> Data {
    if isMerged { return value }
    throw AnnuletError(
        .conflict,
        "the key has \(siblings.count) unmerged values: read the entry's `siblings`, or merge them "
            + "with `getMerged`")
}

/// Unlike Foundation's decoding, this keeps a byte order mark.
private func decodeText(_ value: Data) throws -> String {
    let text = String(decoding: value, as: UTF8.self)
    guard text.utf8.elementsEqual(value) else {
        throw AnnuletError(.invalidInput, "the value is not UTF-8 text", outcome: nil)
    }
    return text
}
