"""The lists in names/ match the product, and lose no released name by accident."""

from __future__ import annotations

import pytest

import names

ADD = "PYTHONPATH=tests/support scripts/python.sh run python tests/compat/names.py"


@pytest.fixture(scope="module")
def found(current, tmp_path_factory):
    return names.collect(current, tmp_path_factory.mktemp("names"))


@pytest.fixture(scope="module")
def found_in_release(released, tmp_path_factory):
    return names.collect(released, tmp_path_factory.mktemp("released-names"))


@pytest.mark.parametrize("kind", names.KINDS)
def test_no_listed_name_is_gone(found, kind):
    gone = sorted(names.listed(kind) - found[kind])
    assert not gone, f"restore these names, or move them to names/removed.txt: {gone}"


@pytest.mark.parametrize("kind", names.KINDS)
def test_every_name_is_listed(found, kind):
    assert found[kind]
    new = sorted(found[kind] - names.listed(kind))
    assert not new, f"with ANNULET_BIN set, run `{ADD}` to add: {new}"


def test_the_tour_runs_every_command(found):
    commands = {name for name in found["cli"] if not any(mark in name for mark in [" -", "(", "$"])}
    leaves = {name for name in commands if not any(c.startswith(f"{name} ") for c in commands)}
    toured = {"annulet " + name.partition(":")[0] for name in found["json"]}
    assert leaves
    # These print no JSON.
    toured |= {"annulet generate completions", "annulet generate man"}
    # The parser turns it into `cluster status`.
    toured.add("annulet status")
    assert not leaves - toured, "add these commands to tour.py"


def test_the_loaded_node_package_has_the_listed_classes_and_functions(current):
    # Types and instance fields do not exist before a call is made.
    values = {name for name in names.listed("node") if not name.startswith("type ")}
    expected = {name for name in values if "." not in name or name.endswith("()")}
    assert expected
    assert not expected - names.node("loaded", current)


@pytest.mark.long
@pytest.mark.parametrize("kind", names.KINDS)
def test_every_name_of_the_previous_release_is_kept_or_listed_as_removed(found_in_release, kind):
    assert found_in_release[kind]
    deleted = sorted(found_in_release[kind] - names.listed(kind) - names.listed("removed"))
    assert not deleted, f"add these lines to names/{kind}.txt or names/removed.txt: {deleted}"
