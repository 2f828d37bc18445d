from harness import ROOT, execute


def test_actionlint_accepts_the_release_workflow(tool):
    execute([tool("actionlint"), str(ROOT / ".github/workflows/release.yml")])
