"""The clusters that the tests share. Each test has its own topics and groups."""

import pytest
from brokers import Cluster


@pytest.fixture(scope="session")
def plain():
    with Cluster(groups=3) as cluster:
        yield cluster
        cluster.assert_running()


@pytest.fixture(scope="session")
def secure():
    with Cluster(secure=True) as cluster:
        yield cluster
        cluster.assert_running()


@pytest.fixture(params=["plain", "secure"])
def cluster(request):
    return request.getfixturevalue(request.param)
