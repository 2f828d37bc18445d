# Makes tests of what the README of the Swift package shows: of its program, and of all other parts,
# one after the other, where a client is connected. The package tests use its `Package.swift`.

/^```/ {
    begins = ($0 == "```swift")
    kind = ""
    next
}

begins {
    kind = /^\/\/ swift-tools-version/ ? "manifest" : (/^import / ? "program" : "part")
    begins = 0
}

kind == "program" && !/^import / { program = program $0 "\n" }
kind == "part" { parts = parts $0 "\n" }

END {
    if (program == "" || parts == "") {
        print "swift-readme.awk: no program in the README, or nothing else" >"/dev/stderr"
        exit 1
    }
    print "// Made of README.md by scripts/swift.sh.\n"
    print "import Annulet\nimport Foundation\nimport Testing\n"
    print "@Test func theProgramOfTheReadmeRuns() async throws {"
    print program "}\n"
    print "@Test func whatElseTheReadmeShowsRuns() async throws {"
    print "let client = try await Annulet.connect()"
    print parts "await client.shutdown()\n}"
}
