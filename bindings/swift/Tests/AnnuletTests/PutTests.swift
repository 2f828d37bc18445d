// The forms of `put` that only Swift has.

import Annulet
import Foundation
import Testing

@Test func aPutWithAVersionTakesDataOrTextAndRefusesAnOldVersion() async throws {
    let client = try await connect(profile: Testbed.profile("main"), timeout: .seconds(30))
    let bucket = client.bucket("strong")
    let first = try await bucket.put("put/version", "1")
    let second = try await bucket.put("put/version", Data("2".utf8), ifVersion: first.version)
    try await bucket.put("put/version", "3", ifVersion: second.version)
    do {
        try await bucket.put("put/version", "4", ifVersion: first.version)
        Issue.record("an old version was accepted")
    } catch let error as AnnuletError {
        #expect(error.kind == .conflict)
    }
    let text = try await bucket.get("put/version")?.text()
    #expect(text == "3")
}

@Test func aValueIsStoredAsJSON() async throws {
    let client = try await connect(profile: Testbed.profile("main"), timeout: .seconds(30))
    let bucket = client.bucket("plain")
    try await bucket.putJSON("put/json", ["a/b"])
    await #expect(throws: EncodingError.self) { try await bucket.putJSON("put/json", [Double.nan]) }
    let text = try await bucket.get("put/json")?.text()
    #expect(text == #"["a/b"]"#)
}
