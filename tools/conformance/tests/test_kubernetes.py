"""kube-apiserver and the controller manager on Loggos."""

import json

from kubernetes import CONFIG_MAPS, Kubernetes
from servers import Etcd, Loggos, wait_for


def test_controllers_work_through_failovers_and_compactions():
    with Loggos(3, secure=True) as store, Kubernetes(store, "--etcd-compaction-interval=5s") as kube:
        controllers = kube.start_controllers()
        large = kube.create("large", 1_040_000)
        kube.send("PUT", f"{CONFIG_MAPS}/large", {**large, "data": {"a": "y" * 1_040_000}})
        listed = kube.get(f"{CONFIG_MAPS}?fieldSelector=metadata.name=large")["items"]
        assert listed[0]["data"]["a"] == "y" * 1_040_000
        kube.kubectl("create namespace shop")
        kube.kubectl("create deployment web --namespace=shop --image=none")
        for count in (10, 30, 5):
            kube.kubectl(f"scale deployment web --namespace=shop --replicas={count}")
            store.kill(leader := store.leader())
            wait_for(lambda count=count: len(kube.get("/api/v1/pods")["items"]) == count)
            store.start(leader)
        kube.kubectl("delete namespace shop")
        assert kube.get("/api/v1/pods")["items"] == [] and controllers.poll() is None
        wait_for(lambda: json.loads(store.run("kv", "space").stdout)["compacted"] > 0)


def test_resource_versions_stay_valid_after_an_import():
    with Etcd() as etcd, Loggos() as loggos:
        with Kubernetes(etcd) as kube:
            made = kube.create("kept")
        loggos.run("kv", "import", "--from-etcd", etcd.urls[0])
        with Kubernetes(loggos) as kube:
            assert kube.get(f"{CONFIG_MAPS}/kept") == made
            changed = json.loads(kube.send("PUT", f"{CONFIG_MAPS}/kept", {**made, "data": {}}))
            assert int(changed["metadata"]["resourceVersion"]) > int(made["metadata"]["resourceVersion"])
