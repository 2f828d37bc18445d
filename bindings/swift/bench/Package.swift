// swift-tools-version:6.0
import PackageDescription

// Apart from the package itself, whose users need none of this.
let package = Package(
    name: "bench",
    platforms: [.macOS(.v13)],
    dependencies: [.package(path: "..")],
    targets: ["bench", "calls"].map { name in
        .executableTarget(name: name, dependencies: [.product(name: "Annulet", package: "swift")])
    },
    swiftLanguageModes: [.v6]
)
