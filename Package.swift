// swift-tools-version:6.0
import PackageDescription

// SwiftPM reads the manifest of a git dependency only from the root of its repository.
// bindings/swift/Package.swift is the same package with its tests.
let sources = "bindings/swift/Sources"

let package = Package(
    name: "annulet",
    platforms: [.macOS(.v13)],
    products: [.library(name: "Annulet", targets: ["Annulet"])],
    targets: [
        .systemLibrary(
            name: "annuletFFI", path: "\(sources)/annuletFFI", pkgConfig: "annulet-swift"),
        .target(name: "AnnuletCore", dependencies: ["annuletFFI"], path: "\(sources)/AnnuletCore"),
        .target(name: "Annulet", dependencies: ["AnnuletCore"], path: "\(sources)/Annulet"),
    ],
    swiftLanguageModes: [.v6]
)
