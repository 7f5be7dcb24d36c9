from collections.abc import Iterator

import pytest
from region_clusters import Regions

pytest.register_assert_rewrite("workloads")


@pytest.fixture
def world() -> Iterator[Regions]:
    with Regions() as regions:
        yield regions
