"""The cases of TestAForkedChildUnderGeventLeavesItsParentAlone. MUSTER names the server."""
# mypy: allow-untyped-defs, allow-untyped-calls, no-check-untyped-defs
import contextlib
import importlib
import os
import socket
import sys
import threading
import time
import unittest

importlib.import_module("gevent.monkey").patch_all()
gevent = importlib.import_module("gevent")
muster = importlib.import_module("muster")


class Forks(unittest.TestCase):
    def fork(self, work):
        """Runs work in a child, and returns a function that checks that the result is true."""
        if (pid := os.fork()) == 0:
            try:
                os._exit(0 if work() else 1)
            finally:
                os._exit(2)
        return lambda: self.assertEqual(os.waitpid(pid, 0)[1], 0)

    def test_a_child_renews_only_what_it_took(self):
        client, applied = muster.Client(), []

        def put(value):
            client.request("POST", "/v3/kv/put", {"key": muster._encode("setting"), "value": muster._encode(value)})

        def child():
            sent = []
            sys.addaudithook(lambda event, args: sent.append(args[1]) if event == "http.client.send" else None)
            with client.lock("own", ttl=12):
                while sum(b"/own/renew" in request for request in sent) < 2 or len(applied) < 2:
                    time.sleep(0.5)
            allowed = b"/locks/own", b"/v3/kv/range", b"/v3/watch"  # it reads the key once its parent has stopped
            lines = [request for request in sent if b" HTTP/1.1" in request and b"OPTIONS *" not in request]
            return all(any(path in line for path in allowed) for line in lines) and applied == [b"1", b"2"]

        def handle(item):
            self.addCleanup(self.fork(child))
            put("2")
            while len(applied) < 2:
                time.sleep(0.02)
            client.stop()

        put("1")
        client.config("setting", applied.append)
        client.put("jobs", "x")
        with client.register("web", "1", "127.0.0.1", 80, drain_delay=0, ttl=6), client.lock("parent", ttl=10):
            client.work("jobs", handle, ttl=10)

    def test_a_child_does_not_continue_the_waits_of_its_parent(self):
        client, done = muster.Client(), []

        def wait_for_lock():
            with contextlib.suppress(muster.Stopped), muster.Client().lock("awaited"):
                done.append("lock")

        def handle(item):
            done.append("item")
            client.stop()

        def count_keys(prefix):
            keys = {"key": muster._encode(prefix + "/"), "range_end": muster._encode(prefix + "0")}
            return len(client.request("POST", "/v3/kv/range", keys).get("kvs", []))

        with client.lock("awaited"):
            waiters = [gevent.spawn(wait_for_lock), gevent.spawn(client.work, "chores", handle)]
            while count_keys("awaited") < 2 or not count_keys("chores/waiting"):
                time.sleep(0.02)
            self.fork(lambda: len(gevent.joinall(waiters, 30, raise_error=True)) == 2 and not done)()
        client.put("chores", "x")
        gevent.joinall(waiters)
        self.assertCountEqual(done, ["lock", "item"])

    def test_a_child_does_not_continue_a_subscription(self):
        client, seen = muster.Client(), []

        def handle(message):
            seen.append(message.value)
            if message.value == b"b":
                client.stop()

        client.publish("news", "a")
        subscriber = gevent.spawn(client.subscribe, "news", handle, oldest=True)
        while not seen:
            time.sleep(0.02)
        self.fork(lambda: client.publish("news", "b") and gevent.joinall([subscriber], 30, True) and seen == [b"a"])()
        subscriber.get(timeout=30)
        self.assertEqual(seen, [b"a", b"b"])

    def test_a_child_does_not_take_a_response_from_its_parent(self):
        responses = []

        def ask():
            try:
                responses.append(muster.Client("http://%s:%d" % server.getsockname()).request("GET", "/", None, 60))
            except muster.Error:
                responses.append(None)

        def child():
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n7")
            while not responses:
                time.sleep(0.02)
            return responses == [None]

        with socket.create_server(("127.0.0.1", 0)) as server:
            (asker := threading.Thread(target=ask)).start()
            with server.accept()[0] as connection:
                connection.recv(4096)
                self.fork(child)()
                asker.join()
        self.assertEqual(responses, [7])

    def test_a_child_does_not_send_a_request_whose_probe_its_parent_awaits(self):
        client, forks = muster.Client(), []
        first = client.publish("probed", "a")

        def fork_once(event, args):
            if event == "http.client.send" and b"100-continue" in args[1] and not forks:
                forks.append(gevent.spawn(self.fork, lambda: publisher.join(30) or publisher.value is None))

        def publish():
            with contextlib.suppress(muster.Stopped):
                return client.publish("probed", "b")

        sys.addaudithook(fork_once)
        (publisher := gevent.spawn(publish)).join()
        forks[0].get()()
        self.assertEqual(client.publish("probed", "c"), first + 2)


unittest.main()
