//! Runs the conformance cases of all client languages against the facade that the bindings wrap.

use annulet_tests::conformance::{Fixture, run};

#[test]
fn facade_passes_the_conformance_cases() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let fixture = runtime.block_on(Fixture::start());
    let failed: Vec<_> = run(&fixture)
        .into_iter()
        .map(|failed| format!("{}\n  {}", failed.case, failed.why))
        .collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
