//! Runs the conformance cases of all client languages against the facade that the bindings wrap.

use annulet_tests::conformance::{Scene, run};

#[test]
fn facade_passes_the_conformance_cases() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let scene = runtime.block_on(Scene::start());
    let failed: Vec<_> = run(&scene)
        .into_iter()
        .map(|failed| format!("{}\n  {}", failed.case, failed.why))
        .collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
