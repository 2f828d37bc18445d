// swift-tools-version:6.0
import Foundation
import PackageDescription

// The native library is the Rust client. It comes from an XCFramework if the package has one, which
// iOS requires, and otherwise from pkg-config.
let framework = "annuletFFI.xcframework"
#if os(Linux)
    let hasFramework = false
#else
    let hasFramework = FileManager.default.fileExists(
        atPath: Context.packageDirectory + "/" + framework)
#endif
let native: Target =
    hasFramework
    ? .binaryTarget(name: "annuletFFI", path: framework)
    : .systemLibrary(name: "annuletFFI", pkgConfig: "annulet-swift")

let package = Package(
    name: "annulet",
    platforms: [.macOS(.v13), .iOS(.v16)],
    products: [.library(name: "Annulet", targets: ["Annulet"])],
    targets: [
        native,
        // Generated from the native library by UniFFI.
        .target(name: "AnnuletCore", dependencies: ["annuletFFI"]),
        .target(name: "Annulet", dependencies: ["AnnuletCore"]),
        .testTarget(name: "AnnuletTests", dependencies: ["Annulet"]),
    ],
    swiftLanguageModes: [.v6]
)
