"""The program of connections_linux_test.go. It reads lines of CALL COUNT from a port, and confirms each."""
import os
import signal
import socket
import sys
import warnings
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import muster

warnings.simplefilter("always", ResourceWarning)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
client = muster.Client()


def lock() -> None:
    with client.lock("lock"):
        pass


def work() -> None:
    worker = muster.Client()
    worker.put("jobs", "x")
    worker.work("jobs", lambda _: worker.stop())


def burst() -> None:
    with ThreadPoolExecutor(40) as threads:
        assert len(set(threads.map(client.put, ["mail"] * 80, ["x"] * 80))) == 80


def fork() -> None:
    if (pid := os.fork()) == 0:
        client.put("mail", "x")
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0


calls: dict[str, Callable[[], object]] = {
    "put": lambda: client.put("mail", "x"),
    "publish": lambda: client.publish("news", "x"),
    "lookup": lambda: client.lookup("web"),
    "write": lambda: client.request("POST", "/v3/kv/put", {"key": "aw==", "value": "dg=="}),
    "grant": lambda: client.request("POST", "/v3/lease/grant", {"TTL": 600}),
    "lock": lock,
    "work": work,
    "burst": burst,
    "fork": fork,
}
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as control, control.makefile() as lines:
    for line in lines:
        name, count = line.split()
        for _ in range(int(count)):
            calls[name]()
        control.sendall(b"\n")
