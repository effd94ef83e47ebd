"""The cases of TestThePythonClientSurvivesForksAndEventLoops. MUSTER names the server."""
# mypy: allow-untyped-defs, allow-untyped-calls, no-check-untyped-defs
import asyncio
import atexit
import base64
import copy
import gc
import hashlib
import multiprocessing
import os
import pickle
import signal
import sys
import threading
import time
import unittest
import uuid

import muster

forking = multiprocessing.get_context("fork")


def eventually(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


class Case(unittest.TestCase):
    def setUp(self):
        self.client, self.name = muster.Client(), "n" + uuid.uuid4().hex
        for number in signal.SIGINT, signal.SIGTERM:
            self.addCleanup(signal.signal, number, signal.getsignal(number))

    def contenders(self):
        keys = {"key": muster._encode(self.name + "/"), "range_end": muster._encode(self.name + "0")}
        return int(self.client.request("POST", "/v3/kv/range", keys).get("count", 0))

    def start(self, target):
        child = forking.Process(target=target)
        child.start()
        self.addCleanup(child.kill)
        return child

    def assert_exit(self, child, code):
        child.join(30)
        self.assertEqual(child.exitcode, code)


class Forks(Case):
    endings = (lambda: None, sys.exit, lambda: 1 / 0)

    def test_a_child_releases_no_lock_or_registration(self):
        def run():
            with self.client.register(self.name, "one", "127.0.0.1", 1, drain_delay=0), self.client.lock(self.name):
                eventually(lambda: self.client.lookup(self.name))
                for end in self.endings:
                    if os.fork() == 0:
                        return end()
                    os.wait()
                assert self.contenders() == 1 and self.client.lookup(self.name)

        self.assert_exit(self.start(run), 0)
        self.assertEqual(self.contenders(), 0)

    def test_a_child_does_not_become_a_subscriber(self):
        seen = multiprocessing.SimpleQueue()

        def handle(message):
            seen.put(message.seq)
            if message.seq == 2:
                return self.client.stop()
            for end in self.endings:
                if os.fork() == 0:
                    return end()
                os.wait()
            self.client.publish(self.name, "second")

        self.client.publish(self.name, "first")
        self.assert_exit(self.start(lambda: self.client.subscribe(self.name, handle, cursor="c", oldest=True)), 0)
        self.assertEqual([seen.get(), seen.get(), seen.empty()], [1, 2, True])

    def test_a_child_leaves_the_item_and_the_event_loop_alone(self):
        def handle(item):
            for end in self.endings:
                if os.fork() == 0:
                    return end()
                os.wait()
            working.append(self.client.request("GET", f"/v1/queues/{self.name}")["working"])
            self.client.stop()
            return asyncio.to_thread(time.sleep, 0.1)  # must wake the loop

        def run():
            self.client.work(self.name, handle)
            assert working == [1]

        working = []
        self.client.put(self.name, "item")
        self.assert_exit(self.start(run), 0)

    def test_a_child_sees_its_parents_release(self):
        with self.client.lock(self.name, ttl=90) as hold:
            pickle.loads(pickle.dumps(hold)).check()
            self.assert_exit(self.start(hold.check), 0)
            child = self.start(lambda: eventually(lambda: not hold.held()))
        self.assert_exit(child, 0)

    def test_a_spawned_child_follows_its_parents_lock(self):
        for method in "spawn", "forkserver":
            with self.subTest(method), multiprocessing.get_context(method).Pool(1) as pool:
                with self.client.lock(self.name, ttl=6) as hold:
                    first, pickled = hold.deadline, pickle.dumps(hold)
                    eventually(lambda: hold.deadline > first)
                    self.assertGreater(pool.apply(pickle.loads, [pickled]).deadline, first)
                    self.assertTrue(pool.apply(muster.Hold.held, [hold]))
                    follower = pickle.loads(pickled)
                self.assertFalse(follower.held())
                self.assertFalse(pool.apply(pickle.loads, [pickled]).held())

    def test_a_pickled_item_ends_with_its_claim_and_leaves_no_file(self):
        def handle(item):
            copies.append(pickle.loads(pickle.dumps(item)))
            copies.append(copies[0].held())
            self.client.stop()

        copies = []
        self.client.put(self.name, "item")
        self.client.work(self.name, handle)
        item, held = copies
        self.assertEqual((item.value, held, item.held()), (b"item", True, False))

        def removed():
            gc.collect()
            return not os.path.exists(item._deadline.path)

        eventually(removed)  # the thread that renewed the claim may hold the original a moment longer
        self.assertFalse(pickle.loads(pickle.dumps(item)).held())

    def test_a_forked_child_cannot_pickle_its_parents_lock(self):
        with self.client.lock(self.name) as hold:
            self.assert_exit(self.start(lambda: self.assertRaises(TypeError, pickle.dumps, hold)), 0)

    def test_a_child_may_defer_its_termination(self):
        def save():
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(4 * muster.REPEAT)

        self.client.stop_on_signal()
        self.assert_exit(self.start(save), 0)

    def test_terminate_ends_a_child_in_native_code(self):
        def compute():
            started.set()
            hashlib.pbkdf2_hmac("sha256", b"", b"", 1 << 30)

        self.client.stop_on_signal()
        started, child = forking.Event(), forking.Process(target=compute)
        child.start()
        self.addCleanup(child.kill)
        started.wait()
        child.join(0.2)  # lets it enter the call
        child.terminate()
        eventually(lambda: not child.is_alive())

    def test_a_child_can_be_terminated_at_once(self):
        self.client.stop_on_signal()
        for _ in range(10):
            child = self.start(lambda: time.sleep(60))
            child.terminate()
            self.assert_exit(child, -signal.SIGTERM)

    def test_a_child_that_works_finishes_its_item_after_a_signal(self):
        def handle(item):
            signal.raise_signal(signal.SIGTERM)
            with self.client.lock(self.name + "-lock"):
                pass

        self.client.stop_on_signal()
        self.client.put(self.name, "item")
        self.assert_exit(self.start(lambda: self.client.work(self.name, handle)), 0)
        self.assertFalse(any(self.client.request("GET", f"/v1/queues/{self.name}").values()))

    def test_children_survive_a_group_signal_but_not_terminate(self):
        def finish():
            os.killpg(0, signal.SIGTERM)
            next(self.client.watch(self.name))

        def run():
            def handle(item):
                result = pool.map_async(time.sleep, [0.5, 0.5])
                idle = self.start(lambda: time.sleep(60))
                self.assert_exit(self.start(finish), 0)
                idle.terminate()
                self.assert_exit(idle, -signal.SIGTERM)
                done.extend(result.get(10))

            os.setsid()
            self.client.stop_on_signal()
            with forking.Pool(2) as pool:
                pool.apply_async(time.sleep, [60])
                self.client.work(self.name, handle)
            assert done

        done = []
        self.client.put(self.name, "item")
        self.assert_exit(self.start(run), 0)

    def test_terminate_is_orderly_only_during_a_watch(self):
        self.client.stop_on_signal()
        ready = forking.Semaphore(0)
        for code, target in (
            (0, lambda: [ready.release() for _ in self.client.watch(self.name)]),
            (-signal.SIGTERM, lambda: (next(self.client.watch(self.name)), ready.release(), eventually(bool))),
        ):
            child = self.start(target)
            ready.acquire(timeout=20)
            child.terminate()
            self.assert_exit(child, code)

    def test_a_client_can_be_copied(self):
        for client in pickle.loads(pickle.dumps(self.client)), copy.deepcopy(self.client):
            with client.lock(self.name):
                pass

    def test_an_inherited_socket_keeps_no_waiter(self):
        def wait():
            with self.assertRaises(muster.Stopped), self.client.lock(self.name):
                pass

        with self.client.lock(self.name):
            threading.Thread(target=wait, daemon=True).start()
            eventually(lambda: self.contenders() == 2)
            self.start(lambda: time.sleep(60))
            self.client.stop()
            eventually(lambda: self.contenders() == 1)


class Settings(Case):
    def setUp(self):
        super().setUp()
        self.addCleanup(self.client.stop)
        self.put("first")

    def put(self, value):
        self.client.request("POST", "/v3/kv/put", {"key": muster._encode(self.name), "value": muster._encode(value)})

    def reports(self):
        prefix = "_muster/config/readers/" + self.name
        keys = {"key": muster._encode(prefix + "#"), "range_end": muster._encode(prefix + "$")}
        return self.client.request("POST", "/v3/kv/range", keys).get("kvs", [])

    def test_a_child_has_its_own_report(self):
        def run():
            self.client.config(self.name, len)
            eventually(lambda: len(self.reports()) == 2)
            atexit._run_exitfuncs()  # as in a worker of gunicorn

        self.client.config(self.name, len)
        eventually(self.reports)
        before = self.reports()
        self.assert_exit(self.start(run), 0)
        self.assertEqual(self.reports(), before)

    def test_descendants_follow_without_a_report(self):
        def follow():
            ready.release()
            eventually(lambda: applied == [b"first", b"second"])

        def run():
            grandchild = self.start(follow)
            follow()
            self.assert_exit(grandchild, 0)

        applied, ready = [], forking.Semaphore(0)
        self.client.config(self.name, applied.append)
        child = self.start(run)
        self.assertTrue(ready.acquire(timeout=20) and ready.acquire(timeout=20))
        self.put("second")
        self.assert_exit(child, 0)
        self.assertEqual(len(self.reports()), 1)

    def test_a_childs_own_call_replaces_the_inherited_one(self):
        def run():
            self.client.config(self.name, same.append)
            self.put("second")
            eventually(lambda: b"second" in same and b"second" in other)
            self.put("third")
            eventually(lambda: b"third" in same and b"third" in other)
            assert same == [b"first", b"first", b"second", b"third"], same

        same, other = [], []
        self.client.config(self.name, same.append)
        self.client.config(self.name, other.append)
        self.assert_exit(self.start(run), 0)

    def test_a_child_follows_the_key_after_its_parent_stops(self):
        applied = []
        self.client.config(self.name, applied.append)
        eventually(self.reports)
        child = self.start(lambda: eventually(lambda: applied[-1] == b"second"))
        self.client.stop()
        eventually(lambda: not self.reports())
        self.put("second")
        self.assert_exit(child, 0)

    def test_a_child_of_apply_does_not_call_apply(self):
        def apply(value):
            applied.append(value)
            if value == b"fork" and os.getpid() == owner:
                children.append(self.start(idle))

        def idle():
            time.sleep(5 * muster._INHERIT_EVERY)
            assert applied == [b"first", b"fork"], applied

        applied, children, owner = [], [], os.getpid()
        self.client.config(self.name, apply)
        self.put("fork")
        eventually(lambda: children)
        self.assert_exit(children[0], 0)

    def test_a_child_of_apply_does_not_answer(self):
        def apply(value):
            if value == b"fork" and (child := os.fork()):
                os.waitpid(child, 0)
                sys.exit("refused")

        self.client.config(self.name, apply)
        eventually(self.reports)
        self.put("fork")
        eventually(lambda: b"refused" in base64.b64decode(self.reports()[0]["value"]))
        self.assertEqual(self.reports()[0]["version"], "2")

    def test_an_unfinished_apply_is_no_success(self):
        with self.assertRaisesRegex(TypeError, "must finish"):
            self.client.config(self.name, lambda value: (yield))


class EventLoops(Case, unittest.IsolatedAsyncioTestCase):
    async def block(self, name):
        with muster.Client().lock(name):
            pass

    async def wait(self):
        async with self.client.lock_async(self.name, ttl=90) as hold:
            await asyncio.to_thread(hold.check)
            holder = self.client.request("GET", f"/v1/locks/{self.name}")
            self.assertEqual(holder["token"], hold.token)

    async def test_a_blocking_wait_does_not_freeze_a_holder(self):
        self.client.request("POST", f"/v1/locks/{self.name}-taken?ttl=90")
        with self.client.lock(self.name):
            await asyncio.create_task(self.block(self.name + "-free"))
            for name in self.name, self.name + "-taken":
                with self.assertRaisesRegex(RuntimeError, "lock_async"):
                    await asyncio.create_task(self.block(name))

    async def test_a_blocking_wait_for_another_program_works(self):
        self.client.request("POST", f"/v1/locks/{self.name}?ttl=4")
        with self.client.lock(self.name + "-outer"):
            await self.block(self.name)

    async def test_tasks_take_turns(self):
        await asyncio.gather(*(self.wait() for _ in range(40)))

    async def test_a_cancelled_waiter_leaves(self):
        async with self.client.lock_async(self.name):
            began = time.monotonic()
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(self.wait(), 0.5)
            self.assertLess(time.monotonic() - began, 20)
            eventually(lambda: self.contenders() == 1)

    async def test_a_grant_after_cancellation_is_released(self):
        for delay in range(10):
            async with self.client.lock_async(self.name):
                task = asyncio.create_task(self.wait())
                await asyncio.sleep(delay / 100)
            task.cancel()
            await asyncio.wait([task])
            eventually(lambda: self.contenders() == 0)

    async def test_a_loss_is_reported(self):
        with self.assertRaises(muster.Lost):
            async with self.client.lock_async(self.name) as hold:
                self.client.request("DELETE", f"/v1/locks/{self.name}?lease={hold.lease}")


if __name__ == "__main__":
    unittest.main()
