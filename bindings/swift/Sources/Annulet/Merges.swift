internal import AnnuletCore
import Foundation

/// Returns the total of a value from a bucket with merge ``Merge/counter``.
///
/// - Parameter value: An entry's value. `nil` counts as 0.
/// - Throws: ``AnnuletError`` of kind `invalidInput` if the value is not such a counter.
public func counterTotal(_ value: Data?) throws -> Int {
    try checkFits([value?.count ?? 0])
    return try runSync { Int(try AnnuletCore.counterTotal(value: value)) }
}

/// Adds an amount to a value from a bucket with merge ``Merge/counter``.
///
/// Put the result with the context of the entry that was read. Concurrent additions are all
/// counted.
///
/// A counter supports 256 writers over its lifetime, and slots are never reclaimed. Each process
/// uses one slot, and another whenever its read lacks its own last addition: after concurrent
/// calls, a failed write or a stale read. If processes restart often, use `increment` in a strong
/// bucket instead.
///
/// ```swift
/// let entry = try await likes.get("post:1")
/// let value = try counterAdd(entry?.value, 1)
/// try await likes.put("post:1", value, context: entry?.context)
/// ```
///
/// - Parameters:
///   - value: An entry's value. `nil` counts as 0.
///   - amount: The amount to add, which may be negative.
/// - Throws: ``AnnuletError`` of kind `invalidInput` for the 257th writer, or if the value is not
///   such a counter.
public func counterAdd(_ value: Data?, _ amount: Int) throws -> Data {
    try checkFits([value?.count ?? 0])
    return try runSync { try AnnuletCore.counterAdd(value: value, amount: Int64(amount)) }
}

/// Returns the elements of a value from a bucket with merge ``Merge/union``.
///
/// - Parameter value: An entry's value. `nil` is the empty set.
/// - Throws: ``AnnuletError`` of kind `invalidInput` if the value is not such a set.
public func setElements(_ value: Data?) throws -> Set<Data> {
    try checkFits([value?.count ?? 0])
    return try runSync { Set(try AnnuletCore.setElements(value: value)) }
}

/// Encodes a set as a value for a bucket with merge ``Merge/union``.
///
/// ```swift
/// let entry = try await tags.get("post:1")
/// let elements = try setElements(entry?.value).union([Data("new".utf8)])
/// try await tags.put("post:1", setOf(elements), context: entry?.context)
/// ```
///
/// - Parameter elements: The elements of the set.
/// - Throws: ``AnnuletError`` of kind `invalidInput` for more than 65,536 elements.
public func setOf(_ elements: Set<Data>) throws -> Data {
    try checkFits(elements.lazy.map { $0.count })
    return try runSync { try AnnuletCore.setOf(elements: Array(elements)) }
}
