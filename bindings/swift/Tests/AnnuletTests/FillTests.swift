// `getOrCompute` under concurrency, the log, and JSON coders.

import Annulet
import Foundation
import Testing

private func connected() async throws -> Client {
    try await connect(profile: Testbed.profile("main"), timeout: .seconds(30))
}

@Test func oneWaiterReplacesACancelledComputation() async throws {
    let client = try await connected()
    let bucket = client.bucket("plain")
    let (began, signal) = AsyncStream.makeStream(of: Void.self)
    let first = Task {
        try await bucket.getOrCompute("fill/cancelled") {
            signal.finish()
            try await Task.sleep(for: .seconds(600))
            return bytes("never")
        }
    }
    for await _ in began {}
    let waiters = (0..<20).map { _ in
        Task { try await bucket.getOrCompute("fill/cancelled", wait: .forever) { bytes("page") } }
    }
    first.cancel()
    for waiter in waiters { #expect(try await waiter.value.text() == "page") }
    #expect(try client.statistics()["fills"] == 2)
}

@Test func aWarningReachesTheHandler() async throws {
    let (events, sink) = AsyncStream.makeStream(of: AnnuletLogEvent.self)
    setLogHandler { sink.yield($0) }
    let bucket = try await connected().bucket("plain")
    _ = try await bucket.getOrCompute("fill/logged", locks: "plain") { Data() }
    sink.finish()
    var warnings = ""
    for await event in events where event.isWarning { warnings += event.message }
    #expect(warnings.contains("computing without a lock"))
}

@Test func codersShareDatesWithOtherLanguages() async throws {
    let bucket = try await connected().bucket("plain")
    let (encoder, decoder) = (JSONEncoder(), JSONDecoder())
    encoder.dateEncodingStrategy = .iso8601
    decoder.dateDecodingStrategy = .custom {
        let text = try String(from: $0)
        return try Date.ISO8601FormatStyle(includingFractionalSeconds: text.contains("."))
            .parse(text)
    }
    let date = Date(timeIntervalSince1970: 1_798_859_045)
    try await bucket.putJSON("date", [date], encoder: encoder)
    #expect(try await bucket.get("date")?.text() == #"["2027-01-02T03:04:05Z"]"#)
    for end in ["Z", ".000Z", "+00:00", ".000000+00:00"] {
        try await bucket.putJSON("date", ["2027-01-02T03:04:05" + end])
        #expect(try await bucket.get("date")?.json(as: [Date].self, decoder: decoder) == [date])
        #expect(try await bucket.get("date")?.json(as: [Date].self) == [date])
    }
    try await bucket.putJSON("date", ["2027-01-02T04:04:05.250000+01:00"])
    #expect(try await bucket.get("date")?.json(as: [Date].self) == [date + 0.25])
    try await bucket.putJSON("date", [date])
    #expect(try await bucket.get("date")?.json(as: [Date].self) == [date])
    try await bucket.putJSON("date", ["2027-01-02T03:04:05"])
    let zoneless = try #require(try await bucket.get("date"))
    #expect(throws: DecodingError.self) { try zoneless.json(as: [Date].self) }
}
