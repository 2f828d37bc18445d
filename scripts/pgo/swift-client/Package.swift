// swift-tools-version:6.0
import PackageDescription

let package = Package(
    name: "train",
    platforms: [.macOS(.v13)],
    dependencies: [.package(path: "../../../bindings/swift")],
    targets: [
        .executableTarget(
            name: "train", dependencies: [.product(name: "Annulet", package: "swift")],
            path: "Sources")
    ],
    swiftLanguageModes: [.v6]
)
