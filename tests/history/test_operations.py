"""Every operation has a workload, or a reason why it needs none."""

from fnmatch import filter as filter_names

from tests.history.operations import UNMEASURED, list_operations
from tests.history.workloads import WORKLOADS


def test_each_operation_has_either_a_workload_or_a_reason():
    operations = list_operations()
    measured = {workload.operation for workload in WORKLOADS}
    measured |= {f"job {workload.job}" for workload in WORKLOADS if workload.job}
    patterns = [pattern for patterns in UNMEASURED.values() for pattern in patterns]
    explained = {name for pattern in patterns for name in filter_names(operations, pattern)}

    assert sorted(operations - measured - explained) == []
    assert sorted(measured & explained) == []
    assert sorted(measured - operations) == []
    assert [pattern for pattern in patterns if not filter_names(operations, pattern)] == []


def test_workloads_have_distinct_names():
    assert len({workload.name for workload in WORKLOADS}) == len(WORKLOADS)
