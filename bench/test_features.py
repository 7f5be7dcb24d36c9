"""Tests how `bench/features` spells calls, checks replies and judges growth. `--quick` runs the cases themselves."""

import runpy
from pathlib import Path

import pytest

command = runpy.run_path(str(Path(__file__).with_name("features")))["command"]
from feature_costs.cases import CHANGED, EMPTY, VALUE, Case, Step, number  # noqa: E402
from feature_costs.jobs import AWAIT_REPLICA, Calls, CaseError  # noqa: E402
from feature_costs.stores import Cost  # noqa: E402


def calls(step):
    return Calls(step, "bucket", "turn", "")


def test_missing_stale_and_extra_values_fail_the_check():
    read = calls(Step("get", 2, (VALUE, 1)))
    value, changed = read.fields["value"], read.fields["changed"]
    read.check([value, value])
    for replies in ([value, "None"], [value, value[:-1]], [value, changed], [value] * 3):
        with pytest.raises(CaseError):
            read.check(replies)
    with pytest.raises(CaseError):
        calls(Step("get", 1, (CHANGED, 1))).check([value])


def test_a_number_must_be_in_every_reply():
    count = calls(Step("group_count", 2, number(100)))
    count.check(['{"count":100}', "100\n"])
    for replies in (["100", "1000"], ["100\n100", "99"]):
        with pytest.raises(CaseError):
            count.check(replies)


def test_only_writes_wait_for_a_replica_and_those_in_flight_share_the_wait():
    puts = calls(Step("put", 3, in_flight=2)).pipelines(has_replicas=True)
    assert [[words[0] for words in pipeline[:-2]] for pipeline in puts] == [["SET", "SET"], ["SET"]]
    read, write = calls(Step("update")).pipelines(has_replicas=True)
    assert len(read) == 1 and write[1:] == AWAIT_REPLICA == puts[0][2:]


@pytest.mark.parametrize(("grows", "seconds", "is_flagged"), [(True, 150, False), (True, 250, True), (False, 3, True)])
def test_growth_is_judged_by_that_of_the_job(grows, seconds, is_flagged):
    sized = {scale: Case("case", EMPTY, Step("get_many", items=scale), grows=grows) for scale in (1, 100)}
    row = command.report.row("rust", sized, [[Cost(wall, 1, 1, 0)] for wall in (1, 1, seconds, 2)])
    assert (row["is_superlinear"], row["large"]["gap"]) == (is_flagged, seconds / 2)


def test_cpu_time_that_grows_is_flagged_although_the_wall_time_does_not():
    sized = dict.fromkeys((1, 100), Case("case", EMPTY, Step("put"), grows=False))
    assert command.report.row("rust", sized, [[Cost(9, 1, 1, 0)], [Cost(9, 1, 7, 0)]])["growth"] == 4
