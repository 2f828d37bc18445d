import Testing

/// A cross-language conformance case.
struct Case: Sendable, CustomTestStringConvertible {
    let number: Int
    let name: String
    let steps: [Json]

    var testDescription: String { name }

    static func all() throws -> [Case] {
        struct Table: Decodable {
            struct Row: Decodable {
                let name: String
                let steps: [Json]
            }
            let cases: [Row]
        }
        let table: Table = try read(Testbed.current.cases)
        return table.cases.enumerated().map {
            Case(number: $0, name: $1.name, steps: $1.steps)
        }
    }
}

private let runner = Runner()

/// Runs the conformance cases serially.
@Test("What every language does", .serialized, arguments: try Case.all())
func whatEveryLanguageDoes(of: Case) async throws {
    try await runner.run(of.number, of.steps)
}
