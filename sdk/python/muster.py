"""A Muster client for Python 3.10 or later, without dependencies. Install it, or copy this file.

docs/guides/python-node.md shows how to use it. A Client may be shared by threads and used after a fork.
Only the process that made a registration, or took a lock or item, renews and releases it.

In a child on the same host, check on an inherited or pickled lock or item passes while the parent holds it. A child
that a queue's or topic's handler forks exits when it leaves the handler. After stop_on_signal, a signal from outside,
such as Ctrl-C, calls stop in forked children too, so they finish their work. The program's own terminate() ends a
child instead, unless the child's main thread is in watch or subscribe, has called work or stop_on_signal, or has read
Client.stopped.
"""

import _thread
import asyncio
import atexit
import base64
import contextlib
import copy
import dataclasses
import datetime
import functools
import http.client
import inspect
import json
import logging
import mmap
import os
import random
import re
import selectors
import signal
import socket
import ssl
import struct
import sys
import tempfile
import threading
import time
import urllib.parse
import uuid
import weakref
import zlib
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from concurrent.futures import Future
from typing import Any, NamedTuple, NoReturn

log = logging.getLogger("muster")

TIMEOUT = 10  # seconds for an ordinary request
WAIT = 50  # seconds for a waiting request; many proxies close a silent connection after 60
STALE_AFTER = 3  # seconds after which a first read settles for stale data
REPEAT = 0.25  # seconds within which two signals count as one; timeout(1) sends two

_TURN_EVERY = 0.25  # seconds between the attempts of all of a client's refused watches and waiting calls
_ROOM_AFTER = 2  # seconds without a refusal after which they no longer take turns
_RELEASE_WAIT = 8  # seconds for which a release delays its caller; supervisors kill after 10
_RELEASE_LIMIT = 600  # seconds for which it then continues in the background; leases outlast an outage
_VERIFY_EVERY = 3  # seconds between requests that verify that the agent still has a registration
_CHECK_EVERY = 2  # seconds between a program's checks of its own port, and their timeout
_DNS_TTL = 5  # seconds for which resolvers keep an answer, unless the service has a longer TTL
_NO_PRESENCE = 60  # seconds between requests for presence at a server that refuses them
_REPORT_TTL = 10  # seconds after which a rollout notices that a reader has crashed
_EXIT_WAIT = 3  # seconds for which a final report may delay an exit
_MAX_SILENCE = 30  # seconds after which a subscription reconnects; the server sends a line every 10
_MAX_AGE = 30  # seconds for which a connection is reused, so that changes of DNS and certificates take effect
_MAX_IDLE = 16  # idle connections of all of a process's clients
_PROBE_WAIT = 1  # seconds in which the server must respond on an idle connection
_INHERIT_EVERY = 0.1  # seconds between a forked child's looks at its parent's value
_MAX_SHARED = 16 << 20  # bytes of a value that a forked child can get from its parent
_AGENT_WAIT = 1  # seconds for which a hung agent keeps a client from the default port
_DEFAULT_URL = "http://127.0.0.1:2379"
_CONFIG_ROOT = "_muster/config/"
_NEEDS_BODY = re.compile(r"/v3/kv/|/v1/(topics/[^/?]+|queues/[^/?]+/items)(\?|$)")  # no effect without the body
_PID_LIMIT = 1 << 22  # Linux's PID_MAX_LIMIT
_SIGNALS = (signal.SIGINT, signal.SIGTERM)

# This process's registrations, through any client. A forked child keeps those of its parent.
_registrations: set["_Registration"] = set()

# The event loop, task and name of each lock that a coroutine holds or awaits, through any client.
_task_locks: dict[object, tuple[asyncio.AbstractEventLoop, object, str]] = {}

# The sockets of the requests in progress, and the idle ones.
_sockets: set[socket.socket] = set()

# The functions behind the module signal, which converts handlers from and to its constants.
_signal: Any = sys.modules["_signal"]

# The endpoints that have been reported as silent, until they respond.
_silent: set[str] = set()

# The settings that this process follows, and that a forked child inherits.
_followed: list["_ConfigReader"] = []


class Error(Exception):
    """A failed request. The status is 0 if there was no response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.transient = status in (0, 408, 429, 502, 503, 504)
        self._unsent = False  # whether the request failed before it had a connection


class UnknownOutcome(Error):
    """A message may have been published. Publishing it again may deliver it twice."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(status, message)
        self.transient = False


class Lost(Exception):
    """A lock or claim may now belong to another program."""


class PermanentError(Exception):
    """A handler of work raises this if another attempt cannot help. The item becomes a dead letter at once."""


class Stopped(Exception):
    """The client was stopped while it waited, or the wait belongs to the parent process."""


@dataclasses.dataclass(frozen=True)
class Setting:
    """The state of a key. The value is None if the key does not exist, which is never stale."""

    value: bytes | None
    stale: bool


@dataclasses.dataclass(frozen=True)
class Message:
    """A message of a topic. Its sequence number starts at 1."""

    seq: int
    value: bytes


class Hold:
    """A lock or claim. Pass its token to resources that must reject earlier holders."""

    def __init__(self, grant: dict[str, Any]) -> None:
        self.token: str = grant["token"]
        self.revision: int = grant["revision"]  # the token as a number
        self.lease: str = grant["lease"]
        self.ttl: int = grant["ttl"]
        self._deadline = _Deadline()

    @property
    def deadline(self) -> float:
        """The end of the hold, by time.monotonic. A child process sees its parent's renewals and release."""
        return float(self._deadline.cell[0])

    @deadline.setter
    def deadline(self, value: float) -> None:
        self._deadline.set(value)

    def held(self) -> bool:
        return time.monotonic() < self.deadline

    def check(self) -> None:
        """Raises Lost unless it is safe to act. Call it before each step of the work."""
        if not self.held():
            raise Lost(f"the lease {self.lease.zfill(16)} has ended, or could not be renewed in time")


class Item(Hold):
    """A claimed item of a queue. It can be delivered more than once."""

    def __init__(self, grant: dict[str, Any]) -> None:
        super().__init__(grant)
        self.id: str = grant["id"]
        self.attempt: int = grant["attempt"]
        self.value: bytes = _decode_value(grant)


class Client:
    """A client of a member or of this host's agent. The arguments default to environment variables:

    url       MUSTER            a member, or the agent's http-listen, which may be unix:PATH
    keys_url  MUSTER_KEYS       the agent's etcd-listen; by default url, with port 2379 in place of 8521
    login     MUSTERCTL_USER    NAME:PASSWORD; programs with local roles need none
    ca        MUSTERCTL_CACERT  a PEM file; the argument replaces the default CAs, and the variable adds to them

    Without a URL or login, the client uses the socket of this host's agent if its Unix user has a grant there, and
    otherwise 127.0.0.1:2379. Once either has served the client, it never changes to the other.
    """

    def __init__(self, url: str = "", keys_url: str = "", login: str = "", ca: str | os.PathLike[str] = "") -> None:
        self.url = url or os.environ.get("MUSTER") or _DEFAULT_URL
        self.keys_url = keys_url or os.environ.get("MUSTER_KEYS") or self.url.replace(":8521", ":2379")
        if not all(u.startswith(("http://", "https://", "unix:")) for u in (self.url, self.keys_url)):
            raise ValueError("Muster's URLs must begin with http:// or https://, or be unix:PATH")

        login = login or os.environ.get("MUSTERCTL_USER", "")
        if login and ":" not in login:
            login += ":" + os.environ.get("MUSTERCTL_PASSWORD", "")
        self._headers = {"Authorization": "Basic " + _encode(login)} if login else {}
        self._finds_agent = not (url or keys_url or login or os.environ.get("MUSTER") or os.environ.get("MUSTER_KEYS"))
        self._served = False
        self._found: dict[str, Any] = {}  # the last answer to each lookup
        self._ca = ca and os.path.abspath(ca)
        self._tls = _load_ca(ca) if any(u.startswith("https:") for u in (self.url, self.keys_url)) else None
        self._handling: dict[object, int] = {}  # the process that handles each item or message
        self._stopped_in = 0  # the process that called stop
        self._polled_in = 0  # the process whose main thread has read stopped
        self._loops: list[int] = []  # the process of each watch, work or subscribe that runs in a main thread
        self._late_release = threading.Thread()
        self._refused_at = self._next_turn = float("-inf")

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_tls": bool(self._tls), "_late_release": None, "_loops": []}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _late_release=threading.Thread())
        self._tls = _load_ca(self._ca) if state["_tls"] else None

    @property
    def stopped(self) -> bool:
        """Whether stop was called. A forked child that reads this can stop by itself, so terminate calls stop."""
        self._polled_in = _main_thread_pid() or self._polled_in
        return bool(self._stopped_in)

    @stopped.setter
    def stopped(self, value: bool) -> None:
        self._stopped_in = os.getpid() if value else 0

    def stop(self) -> None:
        """Lets running handlers finish. Then work, subscribe and watch return, and other waits raise Stopped."""
        self.stopped = True

    def stop_on_signal(self) -> None:
        """Calls stop on SIGINT or SIGTERM. A second signal ends the program.

        A forked child does the same, but terminate ends it, unless its main thread uses watch, work, subscribe or
        stopped.
        """
        handler = _StopHandler(self)
        for number in _SIGNALS:
            signal.signal(number, handler)

    def request(self, method: str, path: str, body: Any = None, timeout: float = TIMEOUT) -> Any:
        """Sends one request to any route of /v1/openapi.json. A body other than bytes is sent as JSON."""
        with self._open(method, path, body, timeout) as response:
            return json.loads(response.read() or "null")

    def lookup(self, service: str, port: str = "") -> list[str]:
        """Returns HOST:PORT of each instance that gets traffic. During an outage, they may be outdated."""

        path = f"/v1/services/{_quote(service)}"
        lookup = f"{path}?port={_quote(port)}" if port else path

        def ask() -> None:
            self._found[lookup] = self.request("GET", lookup)

        if lookup not in self._found:
            self._retry(ask, 2 * TIMEOUT)
        else:
            _try_briefly(ask)  # a late answer serves the next lookup

        addresses = []
        for instance in self._found[lookup]["instances"]:
            for e in [e for e in instance.get("endpoints") or [] if port in ("", e.get("name"))][:1]:
                addresses.append(f"[{e['addr']}]:{e['port']}" if ":" in e["addr"] else f"{e['addr']}:{e['port']}")
        return addresses

    @contextlib.contextmanager
    def register(
        self,
        service: str,
        instance: str,
        addr: str,
        port: int,
        *,
        check: bool = False,
        drain_delay: float | datetime.timedelta | None = None,
        **fields: Any,
    ) -> Iterator[None]:
        """Keeps an instance registered until the block ends. It does not wait for an outage to end.

        With check, the instance is out of lookups while nothing listens on the port.

        The end of the block drains the instance, waits for drain_delay seconds and deregisters it, so stop the server
        after the block. The default delay is the DNS TTL plus 1 s. An error in the block deregisters at once.
        A SIGTERM that has no handler drains too, and then ends the program. A second signal ends it at once. Once the
        program has set its own handler, restoring SIG_DFL does not bring that drain back.

        KeyboardInterrupt, SystemExit and Stopped are not errors here. Several registrations drain together after stop,
        Ctrl-C or the main thread's sys.exit. Otherwise each waits in turn.
        """
        delay = None if drain_delay is None else _to_seconds(drain_delay)
        registration = _Registration(self, service, instance, addr, port, check, delay, fields)
        registration.start()
        with _finally(registration.close):
            try:
                yield
            except (SystemExit, KeyboardInterrupt):
                registration.exiting = bool(_main_thread_pid())  # elsewhere, they end only the thread
                raise
            except Exception as error:
                registration.failed = not isinstance(error, Stopped)
                raise

    def watch(self, key: str, allow_stale: bool = True) -> Iterator[Setting]:
        """Yields the key's state, and then the latest one after each change, through any outage."""
        last: Setting | None = None
        began = time.monotonic()

        def read() -> tuple[Setting, int, int]:
            return self._read_first(key, began) if allow_stale and last is None else self._read(key, False, TIMEOUT)

        with contextlib.suppress(Stopped), self._looping():
            while not self._must_stop():
                setting, revision, _ = self._retry(read)
                if setting != last:
                    last = setting
                    yield setting
                if not setting.stale:
                    self._await_change([{"key": _encode(key)}], revision)

    def config(self, key: str, apply: Callable[[bytes], object], *, program: str = "") -> None:
        """Calls apply with the key's value, and returns. Until stop, a thread then applies new and offered values.

        To reject a value, apply raises an exception before it changes anything. For the first value, this call
        raises it too. In a forked child, apply gets the values that this process uses.
        """
        if not key or "#" in key or key.startswith(_CONFIG_ROOT):
            raise ValueError(f"the key of a setting must not be empty, contain # or begin with {_CONFIG_ROOT}")
        setting, _, modified = self._retry(functools.partial(self._read_first, key, time.monotonic()))
        if setting.value is None:
            raise Error(404, f"{key} does not exist: create it with 'muster ctl put'")

        _require_finished(apply(setting.value), "apply")
        reader = _ConfigReader(self, key, apply, program, _Value(setting.value, modified))
        reader.share()
        atexit.register(reader.exit)
        _new_thread(reader.follow).start()
        reader.running.wait(TIMEOUT)  # gevent prints errors in a child that is forked while a thread starts

    @contextlib.contextmanager
    def lock(self, name: str, ttl: int = 30) -> Iterator[Hold]:
        """Waits for a lock, and holds it until the block ends. Raises Lost if it was lost meanwhile.

        In a coroutine, use lock_async. This call raises RuntimeError if its wait would freeze another task's lock.
        """
        with _track_task_lock(name) as deadline, contextlib.ExitStack() as stack:
            try:
                hold = stack.enter_context(self._lock(name, ttl, lambda: time.monotonic() >= deadline))
            except Stopped:
                if self._must_stop() or time.monotonic() < deadline:
                    raise
                raise RuntimeError(
                    f"waiting for {name} would freeze this event loop's locks: use 'async with client.lock_async(...)'"
                ) from None
            yield hold

    @contextlib.asynccontextmanager
    async def lock_async(self, name: str, ttl: int = 30) -> AsyncIterator[Hold]:
        """Is like lock, but does not block the event loop. A cancelled task leaves the wait queue."""
        grant: Future[Any] = Future()
        end: Future[Any] = Future()  # its result is an error or None
        granted, ended = asyncio.wrap_future(grant), asyncio.wrap_future(end)
        done, owner = threading.Event(), os.getpid()

        def run() -> None:
            try:
                with self._lock(name, ttl, lambda: done.is_set() or os.getpid() != owner) as hold:
                    grant.set_result(hold)
                    done.wait()
                end.set_result(None)
            except Exception as error:
                end.set_result(error)

        # In the loop's executor, waiters could take all the threads that the holder needs.
        _new_thread(run).start()
        try:
            with _track_task_lock(name), _finally(done.set):
                await asyncio.wait([granted, ended], return_when=asyncio.FIRST_COMPLETED)
                if granted.done():
                    yield granted.result()
        finally:
            if os.getpid() == owner:
                try:
                    await asyncio.shield(ended)
                finally:
                    await asyncio.shield(ended)  # asyncio.run cancels all tasks just before the program exits
        if ended.done() and (error := ended.result()):
            raise error

    def put(
        self,
        queue: str,
        value: bytes | str,
        *,
        delay: float | datetime.timedelta | None = 0,
        priority: int | None = 0,
        dedup_id: str | bytes | int | uuid.UUID | None = "",
    ) -> str:
        """Adds one item to a queue, even if it must repeat the request, and returns its ID.

        The item can be claimed after delay seconds. Higher priorities, from -128 to 127, are delivered first. If an
        item with the same dedup_id was added in the last five minutes, put adds nothing and returns that item's ID.
        """
        if dedup_id is None or dedup_id in ("", b""):
            dedup_id = uuid.uuid4()
        if isinstance(dedup_id, bool) or not isinstance(dedup_id, (str, bytes, int, uuid.UUID)):
            raise TypeError(f"dedup_id must be a string, bytes, an integer or a UUID, not {dedup_id!r}")
        dedup = dedup_id if isinstance(dedup_id, bytes) else str(dedup_id)
        options = {"delay": f"{_to_seconds(delay):f}s", "priority": priority or 0, "dedup_id": dedup}
        query = urllib.parse.urlencode(options)
        path = f"/v1/queues/{_quote(queue)}/items?{query}"
        body = _to_bytes(value)
        return str(self._retry(lambda: self.request("POST", path, body), WAIT)["id"])

    def work(self, queue: str, handle: Callable[[Item], object], ttl: int = 30) -> None:
        """Calls handle for each item until stop is called.

        After an exception, the item is retried later. After a PermanentError, it becomes a dead letter.
        """
        _require_no_event_loop("work")
        path, owner = f"/v1/queues/{_quote(queue)}", os.getpid()
        with contextlib.suppress(Stopped), self._looping(), _new_event_loop() as loop:
            while not self.stopped and os.getpid() == owner:
                grant = self._retry(lambda: self._wait_for(f"{path}/claim?ttl={ttl}", WAIT, lambda: self.stopped))
                if not grant:
                    continue
                item = Item(grant)
                if self._confirm(f"{path}/items/{item.id}", item):
                    self._handling[item] = os.getpid()
                    try:
                        self._process(f"{path}/items/{item.id}", item, lambda i: self._call(handle, i, loop))
                    finally:
                        del self._handling[item]

    def publish(
        self, topic: str, value: bytes | str, *, max_count: int = 0, max_bytes: int = 0, max_age: float = 0
    ) -> int:
        """Publishes a message at most once, and returns its sequence number. Raises UnknownOutcome if in doubt.

        The topic then keeps max_count messages and max_bytes, and this message for max_age seconds. 0 is no limit.
        """
        path = f"/v1/topics/{_quote(topic)}?max_count={max_count}&max_bytes={max_bytes}&max_age={max_age:f}s"
        body = _to_bytes(value)

        def send() -> int:
            try:
                return int(self.request("POST", path, body, 2 * TIMEOUT)["seq"])  # the server gives up first
            except Error as error:
                if _was_refused(error):
                    raise
                raise UnknownOutcome(error.status, f"the message may have been published: {error}") from error

        return int(self._retry(send, WAIT))

    def subscribe(
        self,
        topic: str,
        handle: Callable[[Message], object],
        *,
        cursor: str = "",
        oldest: bool = False,
        on_gap: Callable[[int], object] | None = None,
    ) -> None:
        """Calls handle for each new message, in order and through any outage, until stop is called.

        With oldest, it begins with the retained messages. With a cursor, it begins after the last message for which
        handle returned, or else with the oldest. An exception from handle or on_gap ends the call, and is recorded in
        the cursor for `muster ctl doctor`. The call follows the cursor if that is moved.

        on_gap gets the number of messages that were missed, or -1 if that is unknown. The default logs a warning.
        """
        _require_no_event_loop("subscribe")
        path, owner, key = f"/v1/topics/{_quote(topic)}", os.getpid(), object()
        start = {"cursor": cursor} if cursor else {"from": "oldest" if oldest else "now"}
        cursor_path = f"{path}/cursors/{_quote(cursor)}"

        def deliver(position: str, data: dict[str, Any], loop: asyncio.AbstractEventLoop) -> bool:
            """Handles an event, and returns whether the cursor was moved meanwhile."""
            missed = data.get("missed")
            self._handling[key] = owner
            try:
                if not missed:
                    self._call(handle, Message(data["seq"], _decode_value(data)), loop)
                elif on_gap:
                    self._call(on_gap, missed, loop)
                else:
                    log.warning("missed %s messages of %s", missed if missed > 0 else "an unknown number of", topic)
            except (Exception, SystemExit) as error:
                failed = not isinstance(error, Stopped) and not (isinstance(error, SystemExit) and not error.code)
                if cursor and failed and os.getpid() == owner:
                    query = urllib.parse.urlencode({"id": position, "gap": bool(missed), "reason": _summarize(error)})
                    with contextlib.suppress(Error):  # the handler's error matters more
                        self.request("POST", f"{cursor_path}/failure?{query}")
                raise
            finally:
                del self._handling[key]
            if os.getpid() != owner:
                sys.exit()  # a child that the handler forked must not become a second subscriber
            return bool(cursor) and self._save_cursor(f"{cursor_path}?id={_quote(position)}")

        with self._looping(), _new_event_loop() as loop:
            moved = True
            while moved:  # the events that were already sent are obsolete after a move
                events = self._follow_topic(path, start, lambda: self.stopped or os.getpid() != owner)
                with contextlib.closing(events):
                    moved = any(deliver(position, data, loop) for position, data in events)

    def skip(self, topic: str, cursor: str, seq: int) -> int:
        """Moves a cursor past message seq, unless it has passed it, and returns the number of its next message."""
        return self._move_cursor(topic, cursor, f"skip?seq={_quote(str(seq))}")

    def seek(self, topic: str, cursor: str, to: int | str) -> int:
        """Moves a cursor to the message with the given number, or to "end". Returns the number of its next message."""
        return self._move_cursor(topic, cursor, f"seek?to={_quote(str(to))}")

    def _move_cursor(self, topic: str, cursor: str, move: str) -> int:
        path = f"/v1/topics/{_quote(topic)}/cursors/{_quote(cursor)}/{move}"
        return int(self._retry(lambda: self.request("POST", path), WAIT)["next"])

    def _follow_topic(
        self, path: str, start: dict[str, Any], stop: Callable[[], bool]
    ) -> Generator[tuple[str, dict[str, Any]], None, None]:
        """Yields the ID and data of each message and gap. It reconnects after the last event that it has read."""
        url, warned = f"{path}?{urllib.parse.urlencode(start)}", False
        headers: dict[str, str] = {}
        while not stop():
            try:
                with self._open("GET", url, None, _MAX_SILENCE, stop, stream=True, headers=headers) as response:
                    for name, position, data in _read_events(response):
                        if stop():
                            return
                        if name == "ended":  # a new request logs in again
                            raise Error(503 if data.get("status", 401) == 401 else data["status"], data["error"])
                        headers, warned = {"Last-Event-ID": position} if position else headers, False
                        if name in ("message", "gap"):
                            yield position, data
                raise Error(0, "the subscription was closed")
            except Error as error:
                if stop():
                    return
                if not error.transient:
                    raise
                if not warned:
                    log.warning("%s; trying again", error)
                warned, refused = True, error.status == 429 or _is_limit(error)
            self._back_off(refused, stop)

    def _save_cursor(self, path: str) -> bool:
        """Returns whether the cursor was moved, so that the position was not saved."""
        try:
            return bool(self._retry(lambda: self.request("PUT", path), stop=lambda: self.stopped))
        except Stopped:
            log.warning("stopped before the cursor was saved, so the last message may be delivered again")
            return False

    def _process(self, path: str, item: Item, handle: Callable[[Item], object]) -> None:
        owner = os.getpid()
        with self._renewing(path, item):
            try:
                handle(item)
                verdict = f"{path}/ack?lease={item.lease}"
            except (Exception, asyncio.CancelledError) as error:
                if os.getpid() != owner:
                    raise
                log.warning("item %s, attempt %d: %r", item.id, item.attempt, error)
                reason = _summarize(error)
                verdict = f"{path}/nack?lease={item.lease}&reason={_quote(reason)}"
                if isinstance(error, PermanentError):
                    verdict += "&max_attempts=1"  # unlike permanent=true, every release accepts this
            if os.getpid() != owner:
                sys.exit()  # a child that the handler forked must not become a second worker

            try:
                self._retry(lambda: self.request("POST", verdict), WAIT)
            except Error as error:
                log.warning("item %s may be delivered again: %s", item.id, error)

    def _call(self, handle: Callable[[Any], object], argument: object, loop: asyncio.AbstractEventLoop) -> None:
        result = handle(argument)
        if inspect.iscoroutine(result):
            loop.run_until_complete(result)
        else:
            _require_finished(result, "the handler")

    def _looping(self) -> contextlib.AbstractContextManager[None]:
        self._loops.append(pid := _main_thread_pid())
        return _finally(lambda: self._loops.remove(pid))

    def _must_stop(self) -> bool:
        """Waits continue while a handler runs, because it may need them to finish its item."""
        return self._stopped_in not in (0, *self._handling.values())

    @contextlib.contextmanager
    def _lock(self, name: str, ttl: int, cancelled: Callable[[], bool]) -> Iterator[Hold]:
        path = f"/v1/locks/{_quote(name)}"
        confirmed = missing = False

        def stop() -> bool:
            return self._must_stop() or cancelled()

        def release() -> None:
            nonlocal missing
            hold.deadline = 0
            missing = self._release(name, functools.partial(self.request, "DELETE", f"{path}?lease={hold.lease}", None))

        while not confirmed:
            hold, owner = self._acquire(path, ttl, stop), os.getpid()
            with _finally(release):
                if confirmed := self._confirm(path, hold, stop):
                    with self._renewing(path, hold):
                        yield hold
                        if os.getpid() == owner:
                            hold.check()
        if missing:
            raise Lost(f"the lock {name} was taken away")

    def _acquire(self, path: str, ttl: int, stop: Callable[[], bool]) -> Hold:
        wait = 0  # the first answer names a key of another name that is in the way
        while not (wait and stop()):
            try:
                if grant := self._retry(lambda: self._wait_for(f"{path}?ttl={ttl}", wait, stop), stop=stop):
                    return Hold(grant)
            except Error as error:
                if error.status != 409 or "unrelated key" in str(error):
                    raise
                if "behind key" in str(error):
                    log.warning("%s", error)
            wait = WAIT
        raise Stopped

    def _wait_for(self, path: str, wait: int, stop: Callable[[], bool]) -> Any:
        try:
            with self._open("POST", f"{path}&wait={wait}", None, wait + TIMEOUT, stop if wait else None) as response:
                return json.loads(response.read() or "null")
        except Error as error:
            if wait and stop():
                raise Stopped from error
            raise

    def _renew(self, path: str, hold: Hold) -> float:
        """Returns the new deadline. It counts from the request, because the response may be late."""
        sent = time.monotonic()
        return sent + float(self.request("POST", f"{path}/renew?lease={hold.lease}", None, hold.ttl / 3)["safe_for"])

    def _confirm(self, path: str, hold: Hold, stop: Callable[[], bool] | None = None) -> bool:
        """Sets the first deadline. The grant cannot, because its request has waited for an unknown time."""
        try:
            hold.deadline = self._retry(lambda: self._renew(path, hold), stop=stop)
        except Error as error:
            if error.status != 404:
                raise
        return hold.held()

    @contextlib.contextmanager
    def _renewing(self, path: str, hold: Hold) -> Iterator[None]:
        guard = threading.Lock()  # a renewal can outlast the block

        def set_deadline(deadline: float) -> None:
            with guard:
                hold.deadline = deadline if hold.held() else 0  # a loss is final

        def renew() -> float:
            try:
                set_deadline(self._renew(path, hold) if hold.held() else 0)
            except Error as error:
                if not error.transient and hold.held():
                    log.warning("renewal of lease %s: %s", hold.lease.zfill(16), error)
                if error.transient or not error.status:  # a bad certificate does not end the lease
                    return _pause()
                hold.deadline = 0
            return hold.ttl / 4

        with _finally(lambda: set_deadline(0)), _repeating(hold.ttl / 4, renew):
            yield

    def _release(self, name: str, remove: Callable[[float], object], wait: float = _RELEASE_WAIT) -> bool:
        """Repeats remove, which takes a timeout, through an outage. Reports whether there was nothing to remove."""
        statuses: list[int] = []
        owner = os.getpid()

        def settle(limit: float) -> bool:
            deadline = time.monotonic() + limit
            while (left := deadline - time.monotonic()) > 0:
                if os.getpid() != owner:
                    return True
                try:
                    remove(min(left, TIMEOUT / 2))
                    return True
                except Error as error:
                    if error.status not in (404, *statuses):
                        log.warning("release of %s: %s", name, error)
                    statuses.append(error.status)
                    if not error.transient:
                        return True
                time.sleep(min(_pause() / 2, _time_left(deadline)))
            return False

        # Nested blocks must not each wait for the same outage.
        if not settle(0.5 if self._late_release.is_alive() else wait) and not sys.is_finalizing():
            late = self._late_release = _new_thread(settle, _RELEASE_LIMIT)
            with contextlib.suppress(RuntimeError):  # the program is exiting
                late.start()
        return statuses == [404]  # a later 404 may be the effect of an earlier attempt

    def _read_first(self, key: str, began: float) -> tuple[Setting, int, int]:
        """Is like _read, but settles for a stale value once STALE_AFTER has passed since began."""
        if time.monotonic() - began < STALE_AFTER:
            return self._read(key, False, STALE_AFTER)
        with contextlib.suppress(Error):
            found = self._read(key, True, TIMEOUT)
            if found[0].value is not None:
                return found
        return self._read(key, False, TIMEOUT)

    def _read(self, key: str, stale: bool, timeout: float) -> tuple[Setting, int, int]:
        """Returns the key's state, the cluster's revision, and the key's mod revision or 0."""
        found = self.request("POST", "/v3/kv/range", {"key": _encode(key), "serializable": stale}, timeout)
        kv = found.get("kvs", [{}])[0]
        value = base64.b64decode(kv.get("value", "")) if kv else None
        return Setting(value, stale), int(found["header"]["revision"]), int(kv.get("mod_revision", 0))

    def _await_change(
        self,
        watches: list[dict[str, Any]],
        revision: int,
        timeout: float = WAIT,
        stop: Callable[[], bool] = lambda: False,
    ) -> None:
        """Returns when a watched key may have changed. Reading it again also covers compactions and restores."""
        body = "".join(json.dumps({"create_request": {**w, "start_revision": revision + 1}}) for w in watches).encode()

        def listen() -> None:
            reason = ""
            try:
                with self._open("POST", "/v3/watch", body, timeout, stream=True) as response:
                    for line in response:
                        result = json.loads(line).get("result", {})
                        if "events" in result:
                            return
                        if result.get("canceled"):
                            reason = result.get("cancel_reason", "")
                            break
            except Error as error:
                reason = str(error)
            if _is_limit(reason) and time.monotonic() - self._refused_at > _ROOM_AFTER:
                log.warning("%s; trying again", reason)
            self._back_off(_is_limit(reason), lambda: self.stopped or stop())

        listener = _new_thread(listen)
        listener.start()
        while listener.is_alive() and not (self._must_stop() or stop()):
            listener.join(0.1)

    def _retry(self, call: Callable[[], Any], limit: float = 0, stop: Callable[[], bool] | None = None) -> Any:
        """Repeats a call through an outage: for limit seconds if that is set, and otherwise until stop."""
        began, warned, owner = time.monotonic(), False, os.getpid()
        while os.getpid() == owner:
            try:
                result = call()
                if os.getpid() == owner:
                    return result
            except Error as error:
                if os.getpid() != owner:
                    break
                if not error.transient or (limit and time.monotonic() - began > limit):
                    raise
                if (stop or self._must_stop)() and not limit:
                    raise Stopped from error
                if not warned:
                    log.warning("%s; trying again", error)
                warned, refused = True, _is_limit(error)
            self._back_off(refused, (lambda: time.monotonic() - began > limit) if limit else stop or self._must_stop)
        raise Stopped  # under gevent, a forked child has a copy of the parent's call

    def _back_off(self, refused: bool, stop: Callable[[], bool]) -> None:
        """Waits before another attempt. Requests that a limit has refused also take turns, until stop."""
        if refused:
            self._refused_at = time.monotonic()
        time.sleep(_pause())
        while refused and not stop() and (now := time.monotonic()) - self._refused_at < _ROOM_AFTER:
            if now >= self._next_turn:  # a race only adds an attempt
                self._next_turn = now + _TURN_EVERY
                return
            time.sleep(_pause())

    @contextlib.contextmanager
    def _open(
        self,
        method: str,
        path: str,
        body: Any,
        timeout: float,
        stop: Callable[[], bool] | None = None,
        stream: bool = False,
        held: Callable[[socket.socket], object] | None = None,
        headers: dict[str, str] | None = None,
    ) -> Iterator[http.client.HTTPResponse]:
        """Sends a request. stop ends the wait for the response, and with stream also the wait for its body.

        held makes it a request for presence, and gets the socket. Like a stream, it has a connection of its own.
        """
        service = (headers or {}).get("Muster-Service", "")
        objection = None if self._served else self._find_agent(service)
        with contextlib.ExitStack() as stack:
            while True:
                base = self.keys_url if path.startswith("/v3/") else self.url
                opening = self._open_at(base, method, path, body, timeout, stop, stream, held, headers)
                try:
                    response = stack.enter_context(opening)
                    break
                except Error as error:
                    if objection and _turns_away(error):
                        raise objection from None
                    if not (self._finds_agent and base == _DEFAULT_URL and _needs_socket(error)):
                        raise
                    objection = objection or self._find_agent(service)
                    if objection and objection.status == 403:
                        raise objection from None
                    if base in (self.url, self.keys_url):
                        raise
            self._served = True
            yield response

    def _find_agent(self, service: str) -> Error | None:
        """Changes to the agent's socket if that admits this user. Returns the agent's refusal or timeout."""
        if not self._finds_agent or (self.url, self.keys_url) != (_DEFAULT_URL, _DEFAULT_URL):
            return None
        headers = {"Muster-Service": service} if service else {}
        for url in _agent_sockets():
            try:
                with self._open_at(url, "GET", "/version", None, _AGENT_WAIT, headers=headers) as response:
                    response.read()
            except Error as error:
                if error._unsent:  # the socket is stale
                    continue
                error._unsent = True  # as for the caller's own request
                return error
            if not self._served or self._shares_cluster(url):
                self.url = self.keys_url = url
            break
        return None

    def _shares_cluster(self, url: str) -> bool:
        """Reports whether the server at url is known to belong to the same cluster as the default one."""

        def cluster(base: str) -> object:
            with self._open_at(base, "POST", "/v3/maintenance/status", {}, _AGENT_WAIT) as response:
                return json.loads(response.read())["header"]["cluster_id"]

        try:
            return cluster(url) == cluster(_DEFAULT_URL)
        except (Error, KeyError, ValueError):
            return False

    @contextlib.contextmanager
    def _open_at(
        self,
        base: str,
        method: str,
        path: str,
        body: Any,
        timeout: float,
        stop: Callable[[], bool] | None = None,
        stream: bool = False,
        held: Callable[[socket.socket], object] | None = None,
        headers: dict[str, str] | None = None,
    ) -> Iterator[http.client.HTTPResponse]:
        """Is like _open, at the given URL."""
        url = urllib.parse.urlsplit(base)
        endpoint = base if url.scheme == "unix" else url.netloc
        connect: Callable[..., http.client.HTTPConnection] = http.client.HTTPConnection
        if url.scheme == "https":
            connect = functools.partial(http.client.HTTPSConnection, context=self._tls)
        elif url.scheme == "unix":
            connect = _UnixConnection
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()

        request = _Request(method, path, body, {**self._headers, **(headers or {})})
        key, pooled = _pool_key(base, self._tls, *self._headers.values()), not (stream or held)
        owner, began = os.getpid(), time.monotonic()

        sock, unsent, reusable = None, True, False
        try:
            host = "localhost" if url.scheme == "unix" else endpoint
            if pooled and (resumed := _pool.resume(key, host, request, min(_PROBE_WAIT, timeout / 4))):
                sock, expires, send = resumed
            else:
                timeout = round(_time_left(began + timeout), 2)  # a failed probe counts
                connection = connect(endpoint, timeout=timeout)
                sock, expires = _connect(connection, endpoint, owner), began + _MAX_AGE
                send = lambda: connection.request(*request)  # noqa: E731
            sock.settimeout(timeout)
            unsent = False
            if held:
                request = request._replace(path=path + _prepare_hold(sock))
                held(sock)
            send()

            with http.client.HTTPResponse(sock, method=method) as response:
                if stop:
                    _await_response(sock, response, timeout, stop)
                elif not held and STALE_AFTER < timeout <= 2 * TIMEOUT:
                    _report_slow_response(sock, endpoint, timeout)
                response.begin()
                _silent.discard(endpoint)
                pooled = pooled and not response.will_close and not (stop and stop())  # stop hangs up
                if response.status >= 300:
                    message = response.read().decode(errors="replace").strip()
                    reusable = pooled and response.status in (404, 409)
                    raise Error(response.status, message)
                with _interrupting(sock, stop) if stream and stop else contextlib.nullcontext():
                    yield response
                reusable = pooled and response.isclosed()
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            failure = Error(0, f"{endpoint}: {error}")
            if isinstance(error, ssl.SSLError) and "CERTIFICATE" in str(error):
                failure = Error(0, f"{endpoint}: {error}: check the certificate, and ca or MUSTERCTL_CACERT")
                failure.transient = False
            failure._unsent = unsent
            raise failure from error
        finally:
            if sock and reusable:
                _pool.put(key, sock, expires)
            elif sock:
                if os.getpid() == owner:
                    _hang_up(sock)
                _close(sock)
                if not (stream or held):  # a load balancer or DNS may lead a new connection to a better server
                    _pool.drop(key)


class _Request(NamedTuple):
    method: str
    path: str
    body: bytes | None
    headers: dict[str, str]


class _Pool:
    """The idle connections. It has no lock, which a fork or a signal handler could find held."""

    def __init__(self) -> None:
        self.idle: dict[socket.socket, tuple[object, float]] = {}  # each one's key and expiry, the oldest first
        self.paused: tuple[object, float] = None, 0  # the key of a failed probe, and when to reuse it again

    def resume(
        self, key: object, host: str, request: _Request, timeout: float
    ) -> tuple[socket.socket, float, Callable[[], object]] | None:
        """Returns a connection on which the server has just responded, its expiry, and a function that sends request.

        Nothing can take effect before that function is called, so a stale connection leaves no doubt.
        """
        if not (found := self.take(key)):
            return None
        (sock, expires), send = found, None
        try:
            send = _probe(sock, host, request, timeout)
            if key == self.paused[0]:
                self.paused = None, 0
        except (TimeoutError, http.client.UnknownProtocol):  # twice in a row suggests a proxy that passes no probe
            self.paused = key, (time.monotonic() + _MAX_AGE if key == self.paused[0] else 0)
        except (OSError, http.client.HTTPException):
            pass
        finally:
            if not send:
                _close(sock)
                self.drop(key)
        return (sock, expires, send) if send else None

    def take(self, key: object) -> tuple[socket.socket, float] | None:
        for sock, (other, expires) in reversed(self.idle.copy().items()):
            expired = time.monotonic() >= expires
            if (expired or other == key) and self.claim(sock):
                if not expired:
                    return sock, expires
                _close(sock)
        return None

    def claim(self, sock: socket.socket) -> bool:
        """Removes a connection, unless another thread was first."""
        return self.idle.pop(sock, None) is not None

    def put(self, key: object, sock: socket.socket, expires: float) -> None:
        if key == self.paused[0] and time.monotonic() < self.paused[1]:
            return _close(sock)
        self.idle[sock] = key, expires
        for oldest in list(self.idle)[:-_MAX_IDLE]:
            if self.claim(oldest):
                _close(oldest)

    def drop(self, key: object = None) -> None:
        """Closes the connections with a key, or all."""
        for sock, (other, _) in self.idle.copy().items():
            if key in (None, other) and self.claim(sock):
                _close(sock)


_pool = _Pool()
atexit.register(_pool.drop)


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, url: str, timeout: float) -> None:
        super().__init__("localhost", timeout=timeout)
        self.path = url.removeprefix("unix:").removeprefix("//")

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.path)


class _Presence:
    """Holds a request open, so that the server notices at once when this process dies."""

    def __init__(self, client: Client, path: str) -> None:
        self.client, self.path, self.owner = client, path + "/presence", os.getpid()
        self.closed, self.attempted = threading.Event(), threading.Event()
        self.sock: socket.socket | None = None
        _new_thread(self.hold).start()
        # A child that is forked while the socket connects keeps it open, which would hide this process's death.
        self.attempted.wait(STALE_AFTER)

    def hold(self) -> None:
        delay = 0.0
        while not self.closed.wait(delay) and os.getpid() == self.owner:
            began = time.monotonic()
            try:
                with self.client._open("GET", self.path, None, TIMEOUT, held=self.adopt) as response:
                    while response.read(1):
                        pass
            except Error as error:
                self.attempted.set()
                if not error.transient and "register again" not in str(error):
                    delay = _NO_PRESENCE  # the lease or the agent's check still ends the traffic
                    continue
            delay = _pause() / (10 if time.monotonic() - began > 1 else 1)

    def adopt(self, sock: socket.socket) -> None:
        self.sock = sock
        self.attempted.set()
        if self.closed.is_set():
            raise ConnectionAbortedError("the registration has ended")

    def close(self) -> None:
        """Counts as a goodbye if the registration has been removed, and otherwise as a crash."""
        self.closed.set()
        if self.sock:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(self.sock, socket.SHUT_RDWR)


class _Registration:
    """An instance that the agent checks, or else one that a lease keeps and this process may check."""

    def __init__(
        self,
        client: Client,
        service: str,
        instance: str,
        addr: str,
        port: int,
        check: bool,
        delay: float | None,
        fields: dict[str, Any],
    ) -> None:
        self.client, self.owner = client, os.getpid()
        self.service, self.address, self.check, self.delay = service, (addr, port), check, delay
        self.path = f"/v1/services/{_quote(service)}/instances/{_quote(instance)}"
        self.body: dict[str, Any] = {"endpoints": [{"name": "http", "addr": addr, "port": port}], **fields}
        self.grant: dict[str, Any] = {}
        self.renew_at = 0.0
        self.name = f"{service}/{instance}"  # in the registry
        self.presence: _Presence | None = None
        self.health: dict[str, str] = {}  # by this process's check; empty until the first one
        self.reported: dict[str, str] = {}
        self.missed = False  # whether the last check has failed

        # An agent's IDs must be unique across services. The check's ID identifies this registration.
        name, _, ns = service.lower().partition(".")
        self.at_agent = check
        self.agent_path = "/v1/agent/services/" + _quote(f"{service}-{instance}".lower())
        self.check_id = f"port-{uuid.uuid4().hex[:8]}"
        checks = [{"id": self.check_id, "tcp": "http"}, *fields.get("checks", [])]
        defaults = {"name": name, "ns": ns, "addr": addr, "ports": {"http": port}, "deregister_after": "1m"}
        self.definition: dict[str, Any] = {**defaults, **fields, "checks": checks}
        self.definition.pop("ttl", None)
        self.defined = self.warned = False

        self.running = contextlib.ExitStack()
        self.draining = threading.Lock()  # the end of the block and SIGTERM may coincide
        self.leaving = self.failed = self.exiting = False
        self.out_since = 0.0  # when this process took the instance out of lookups

    def start(self) -> None:
        self.refresher = self.running.enter_context(_repeating(self.try_refresh(first=True), self.try_refresh))
        _registrations.add(self)
        _Terminator.install()

    def try_refresh(self, first: bool = False) -> float:
        try:
            return self.refresh(STALE_AFTER if first else TIMEOUT)
        except Error as error:
            if first and not error.transient:
                raise
            if not self.leaving:
                log.warning("registration of %s: %s", self.service, error)
            return _pause()

    def refresh(self, timeout: float) -> float:
        """Returns the delay before the next call. It never takes the ID back from a later program."""
        try:
            return self.refresh_definition(timeout) if self.at_agent else self.refresh_lease(timeout)
        except Error as error:
            if error.status == 404 and self.at_agent:  # the server has no services API
                self.at_agent = False
                self.body.pop("deregister_after", None)
                return self.refresh(timeout)
            if error.status == 404 and not self.leaving:
                self.grant = {}
            raise

    def refresh_definition(self, timeout: float) -> float:
        owner = self.find_owner(timeout) if self.defined else "nobody"
        if owner == "other" and not self.warned:
            log.warning("a later registration has replaced %s: give each copy its own ID", self.agent_path)
            self.warned = True
        if owner == "nobody" and not self.leaving:
            stored = self.create(self.agent_path, self.definition, timeout)
            self.name = "{service}.{namespace}/{instance}".format_map(stored)
            self.defined = True
            self.hold(self.agent_path)
        return _VERIFY_EVERY

    def refresh_lease(self, timeout: float) -> float:
        if self.check and not self.leaving:
            self.check_port()
        if not self.grant:
            if self.leaving:
                return _VERIFY_EVERY
            self.grant = self.create(self.path, {**self.body, **self.health}, timeout)
            self.reported, self.renew_at = self.health, time.monotonic() + self.grant["renew_every"]
            self.hold(f"/v1/leases/{self.grant['lease']}")
        elif time.monotonic() >= self.renew_at:
            self.request("POST", f"/v1/leases/{self.grant['lease']}/renew")
            self.renew_at = time.monotonic() + self.grant["renew_every"]
        if self.health != self.reported:
            self.report(self.health, timeout)
            self.reported = self.health
        delay = _time_left(self.renew_at)
        return min(delay, _CHECK_EVERY / (8 if self.missed else 1)) if self.check else delay

    def create(self, path: str, body: dict[str, Any], timeout: float) -> Any:
        return self.request("PUT", path, body, timeout, _host_headers())

    def request(
        self, method: str, path: str, body: Any = None, timeout: float = TIMEOUT, headers: dict[str, str] | None = None
    ) -> Any:
        """Names the service, so that an agent's refusal has the command that allows it."""
        headers = {**(headers or {}), "Muster-Service": _quote(self.service.lower())}
        with self.client._open(method, path, body, timeout, headers=headers) as response:
            return json.loads(response.read() or "null")

    def check_port(self) -> None:
        """Updates health. A port that has passed must fail twice in a row."""
        try:
            socket.create_connection(self.address, _CHECK_EVERY).close()
            self.health, self.missed = {key: self.body[key] for key in ("status", "reason") if key in self.body}, False
            self.health.setdefault("status", "passing")
        except OSError as error:
            if self.missed or not self.health:
                if not isinstance(error, ConnectionRefusedError) and self.health.get("status") != "critical":
                    log.warning("%s gets no traffic, because its check cannot connect: %s", self.name, error)
                self.health = {"status": "critical", "reason": "the port accepts no connection"}
            self.missed = True

    def report(self, health: dict[str, str], timeout: float) -> None:
        self.request("PUT", f"{self.path}/health", {**health, "lease": self.grant.get("lease", "0")}, timeout)

    def hold(self, path: str) -> None:
        if self.presence:
            self.presence.close()
        self.presence = _Presence(self.client, path) if path else None

    def drain(self) -> None:
        """Makes one attempt. If it fails, close deregisters before it waits."""
        with self.draining, contextlib.suppress(Error):
            first, self.leaving, deadline = not self.leaving, True, time.monotonic() + STALE_AFTER
            if not first or self.failed or self.client._late_release.is_alive():
                return
            if self.grant:
                self.report({"status": "draining"}, STALE_AFTER)
            elif self.defined and self.find_owner(STALE_AFTER) == "self":
                self.request("PUT", self.agent_path, {**self.definition, "draining": True}, _time_left(deadline))
            else:
                return
            self.out_since = time.monotonic()

    def close(self) -> None:
        began, ending = time.monotonic(), self.exiting or self.client._stopped_in
        siblings = [r for r in _registrations.copy() if (r.client, r.owner) == (self.client, self.owner)]
        leaving, spent = [r for r in siblings if ending or r is self], 0.0
        try:
            for other in leaving:  # nested blocks must not each wait for the delay
                other.drain()
            drained, spent = bool(self.out_since), time.monotonic() - began
            self.await_callers()
        except KeyboardInterrupt:  # skips the wait of the outer blocks too
            for other in leaving:
                other.delay = 0
            raise
        finally:  # also after a second Ctrl-C
            self.running.close()
            _registrations.discard(self)
            with _finally(_Terminator.uninstall), _finally(lambda: self.hold("")):
                self.client._release(self.service, self.remove, max(_RELEASE_WAIT - spent, 0.5))
        if not drained:
            self.await_callers()

    def await_callers(self) -> None:
        """Waits until no resolver has the instance in its cache."""
        if self.failed or not self.out_since:
            return
        ttl = _DNS_TTL
        if self.delay is None:
            with contextlib.suppress(Error):  # the program may not be allowed to read its service
                query = f"service={_quote(self.service)}&rev=1&wait=0"
                ttl = max(self.request("GET", f"/v1/heard?{query}", None, STALE_AFTER)["ttl"], ttl)
        time.sleep(_time_left(self.out_since + (ttl + 1 if self.delay is None else self.delay)))

    def remove(self, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        if not self.grant:  # a running refresh may create the entry
            self.refresher.join(timeout)
            if self.refresher.is_alive():
                raise Error(0, "timed out")
        if grant := self.grant:
            self.request("DELETE", f"/v1/leases/{grant['lease']}", None, _time_left(deadline))
        elif self.at_agent and self.find_owner(_time_left(deadline)) == "self":
            self.request("DELETE", self.agent_path, None, _time_left(deadline))
        else:
            return
        self.out_since = self.out_since or time.monotonic()

    def find_owner(self, timeout: float) -> str:
        """Reports to the check, which gets 409 if it exists. A list would need permission to read all services."""
        try:
            self.request("PUT", f"{self.agent_path}/checks/{self.check_id}", None, timeout)
        except Error as error:
            if error.status == 404:
                return "other" if "no such check" in str(error) else "nobody"
            if error.status != 409:
                raise
        return "self"


class _Terminator(int):
    """Handles SIGTERM while this process has registrations, unless the program does. It drains them first.

    It is the number of SIG_DFL, which is therefore what the module signal reports. Programs that look at the previous
    handler, to chain to it or to yield to it, behave as they do without a registration.
    """

    current: "_Terminator | None" = None  # that of this process, or of the one that forked it

    def __init__(self) -> None:
        self.owner, self.first, self.once = os.getpid(), 0.0, threading.Lock()
        self.signals, self.wakeup = socket.socketpair()  # never closed, because the program may restore the descriptor
        self.wakeup.setblocking(False)
        _new_thread(self.watch).start()

    @classmethod
    def install(cls) -> None:
        if not _main_thread_pid() or _signal.getsignal(signal.SIGTERM) != signal.SIG_DFL:
            return
        _track_terminations()  # it keeps a new child from missing a signal
        if cls.current is None or cls.current.owner != os.getpid():
            cls.current = cls()
        _signal.signal(signal.SIGTERM, cls.current)
        _swap_wakeup_fd(-1, cls.current.wakeup.fileno())

    @classmethod
    def uninstall(cls) -> None:
        if (self := cls.current) is None or not _main_thread_pid() or cls.own():
            return
        _swap_wakeup_fd(self.wakeup.fileno(), -1)
        if self.installed():
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            if self.once.locked() and self.owner == os.getpid():  # the block has ended during the drain
                signal.raise_signal(signal.SIGTERM)

    @staticmethod
    def own() -> list[_Registration]:
        return [r for r in _registrations.copy() if r.owner == os.getpid()]

    def installed(self) -> bool:
        return _signal.getsignal(signal.SIGTERM) is self

    def __call__(self, number: int, _frame: object) -> None:
        self.first = self.first or time.monotonic()
        if not self.own() or time.monotonic() - self.first > REPEAT:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        _thread.start_new_thread(self.terminate, ())  # the main thread may be the one that serves

    def watch(self) -> None:
        """Notices the signal while the main thread is in native code, where Python runs no handler."""
        with contextlib.suppress(OSError):  # the program has closed all descriptors
            while (numbers := self.signals.recv(4096)) and os.getpid() == self.owner:
                if signal.SIGTERM in numbers and self.installed():
                    self.terminate()

    def terminate(self) -> None:
        if not self.once.acquire(blocking=False):
            return
        threads = [_new_thread(r.close) for r in self.own()]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(REPEAT)
        os._exit(128 + signal.SIGTERM)  # the main thread is in native code, or this is a container's first process


def _swap_wakeup_fd(old: int, new: int) -> None:
    """Replaces the descriptor to which Python writes the numbers of signals, unless an event loop has set its own."""
    found = signal.set_wakeup_fd(new)
    if found != old:
        signal.set_wakeup_fd(found)


@dataclasses.dataclass(frozen=True)
class _Value:
    """A stored or offered value. The revision 0 stands for none."""

    data: bytes = b""
    revision: int = 0
    offered: bool = False


class _ExitSpy:
    """Wraps sys.exit, because an exit handler cannot see the program's status.

    An instance travels with each SystemExit, and notices if the program catches and discards it.
    """

    installed = False
    failure = 0  # the ID of the instance for the latest sys.exit, if its status is not 0

    def __del__(self) -> None:
        # An uncaught exception is discarded outside any Python code, or after the main thread has ended.
        if type(self).failure == id(self) and sys._getframe().f_back and threading.main_thread().is_alive():
            type(self).failure = 0

    @classmethod
    def install(cls) -> None:
        if cls.installed:
            return
        cls.installed, original = True, sys.exit

        @functools.wraps(original)
        def record(status: Any = None, /) -> NoReturn:
            try:
                original(status)
            except SystemExit as e:
                if threading.current_thread() is threading.main_thread():  # elsewhere, it ends only the thread
                    vars(e)["_muster"] = cls()
                    cls.failure = 0 if status in (None, 0) else id(vars(e)["_muster"])
                raise

        sys.exit = record


class _ConfigReader:
    """Takes part in a key's rollouts, as docs/reference/config-protocol.md describes."""

    def __init__(self, client: Client, key: str, apply: Callable[[bytes], object], program: str, first: _Value) -> None:
        self.client, self.key, self.apply, self.owner = client, key, apply, os.getpid()
        self.identity = {"v": 1, "host": socket.gethostname(), "program": program or os.path.basename(sys.argv[0])}
        names = key, f"{_CONFIG_ROOT}next/{key}", f"{_CONFIG_ROOT}readers/{key}#{uuid.uuid4().hex}"
        self.records: list[dict[str, Any]] = [{"key": _encode(name)} for name in names]
        self.in_use = self.fallback = first
        self.rejected: dict[_Value, str] = {}
        self.lease = self.warning = ""
        self.left = False
        self.report: dict[str, Any] = {}
        self.may_exit = False  # whether a rollout that tolerates exits has asked this reader
        self.writing = threading.Lock()  # no report may follow the final one
        self.running = threading.Event()
        self.applying = 0  # the thread that is in apply
        self.shared = _SharedValue(first)
        self.is_reader = True  # false in a forked child's copy

    def follow(self) -> None:
        with contextlib.suppress(Stopped), _finally(self.stop), _repeating(_REPORT_TTL / 4, self.renew):
            self.running.set()
            while not (self.left or self.client._must_stop()):
                try:
                    revision = self.client._retry(self.answer)
                except Error as error:
                    self.follow_key_alone(error)
                    continue
                self.warning = ""
                key, offer, report = self.records  # the report is deleted if its lease expires
                self.client._await_change([key, offer, {**report, "filters": ["NOPUT"]}], revision, stop=self.renamed)

    def renamed(self) -> bool:
        return bool(self.report.get("instances", "") != _own_instances())

    def follow_key_alone(self, cause: Error) -> None:
        try:
            setting, revision, modified = self.client._retry(lambda: self.client._read(self.key, False, TIMEOUT))
        except Error as error:
            self.warn_once(f"keeps its last value: {error}")
            return time.sleep(_pause())
        advice = "for access, use `muster ctl role set ROLE --keep --config PREFIX`"
        self.warn_once(f"takes no part in rollouts ({advice}): {cause}")
        self.select(_Value(), _Value(setting.value or b"", modified))
        self.client._await_change(self.records[:1], revision, TIMEOUT)

    def share(self) -> None:
        """Lets forked children follow this reader. So do the settings that this process has inherited for the key."""
        for other in list(_followed):
            if not other.is_reader and (other.key, other.client.keys_url) == (self.key, self.client.keys_url):
                other.shared, other.left = self.shared, other.left or other.apply == self.apply
        _followed.append(self)

    def follow_parent(self, sleep: Callable[[float], object]) -> None:
        """Uses the value of the reader that this process was forked from, or else the stored one. It never reports."""
        with contextlib.suppress(Stopped):
            while os.getpid() == self.owner and not (self.left or self.client._must_stop()):
                if value := self.shared.get():
                    self.select(value, _Value())
                    sleep(_INHERIT_EVERY)
                else:
                    self.follow_stored(sleep)

    def follow_stored(self, sleep: Callable[[float], object]) -> None:
        try:
            setting, revision, modified = self.client._read(self.key, False, STALE_AFTER)
        except Error as error:
            self.select(_Value(), _Value())  # an offer does not outlast the reader that tried it
            self.warn_once(f"has ended, and its forked child keeps the last stored value: {error}")
            sleep(_pause())
            return
        self.warning = ""
        if not (self.left or self.shared.get()):
            self.select(_Value(), _Value(setting.value or b"", modified))
            self.client._await_change(self.records[:1], revision, TIMEOUT)

    def warn_once(self, warning: str) -> None:
        if warning != self.warning:
            log.warning("the reader of %s %s", self.key, warning)
        self.warning = warning

    def answer(self) -> int:
        """Reads the records, selects a value and reports it. Returns the revision of the read."""
        if os.getpid() != self.owner:
            raise Stopped
        found = self.client.request("POST", "/v3/kv/txn", {"success": [{"request_range": r} for r in self.records]})
        key, record, own = (r["response_range"].get("kvs", [{}])[0] for r in found["responses"])
        stored = _Value(base64.b64decode(key.get("value", "")), int(key.get("mod_revision", 0)))

        offered, step, may_exit = _Value(), 0, False
        with contextlib.suppress(KeyError, TypeError, ValueError):  # a record is missing, or the offer is malformed
            offer, rank = json.loads(base64.b64decode(record["value"])), int(own["create_revision"])
            value = _Value(base64.b64decode(offer["value"], validate=True), int(record["create_revision"]), True)
            expected = 1, found["header"]["cluster_id"], int(key["mod_revision"]), value.revision
            actual = offer["v"], offer["cluster"], offer["base"], offer.get("created", value.revision)
            successor, failure = rank in offer.get("successors", ()), offer.get("failure")
            if actual == expected and (rank <= offer["ask"] or successor):
                if (rank <= offer["admit"] and (not failure or value == self.in_use)) or (successor and not failure):
                    offered = value
                step, may_exit = int(record["mod_revision"]), "exits" in offer

        self.may_exit = may_exit
        if may_exit:
            _ExitSpy.install()
        self.select(offered, stored)
        errors = {name: self.rejected[v] for name, v in (("refusal", offered), ("error", stored)) if v in self.rejected}
        self.report = {**self.identity, "using": self.in_use.revision, "step": step, **errors}
        if instances := _own_instances():
            self.report["instances"] = instances
        report = _encode(json.dumps(self.report))
        if (own.get("value"), own.get("lease")) != (report, self.lease):
            self.write(report)
        return int(found["header"]["revision"])

    def select(self, offered: _Value, stored: _Value) -> None:
        if os.getpid() != self.owner:
            raise Stopped
        candidates = offered, stored, self.fallback
        self.rejected = {v: reason for v, reason in self.rejected.items() if v in candidates}
        for value in candidates:
            if value.revision and value not in self.rejected and self.try_apply(value):
                self.in_use = value
                if not value.offered:
                    self.fallback = value
                if self.is_reader:
                    self.shared.set(value)
                return

    def try_apply(self, value: _Value) -> bool:
        try:
            if value.data != self.in_use.data or self.applying:  # a fork may have interrupted apply
                self.applying = threading.get_ident()
                _require_finished(self.apply(value.data), "apply")
        except BaseException as error:  # sys.exit would end only this thread
            if os.getpid() != self.owner:
                raise
            self.rejected[value] = f"{type(error).__name__}: {error}"[:500]
            log.warning("rejected revision %d of %s: %s", value.revision, self.key, self.rejected[value])
        if os.getpid() != self.owner:
            sys.exit()  # a child that apply forked must not report for its parent
        self.applying = 0
        return value not in self.rejected

    def write(self, report: str) -> None:
        if self.left:
            raise Stopped
        self.lease = self.lease or self.client.request("POST", "/v3/lease/grant", {"TTL": _REPORT_TTL})["ID"]
        try:
            with self.writing:
                if self.left:
                    raise Stopped
                self.put(report, TIMEOUT)
        except Error as error:
            if error.status == 404:  # the lease has expired
                self.lease, error.transient = "", True
            raise

    def put(self, report: str, timeout: float) -> None:
        self.client.request("POST", "/v3/kv/put", {**self.records[2], "value": report, "lease": self.lease}, timeout)

    def renew(self) -> float:
        self.shared.renew()
        try:
            if (lease := self.lease) and not self.warning:  # a report that cannot be updated must expire
                self.client.request("POST", "/v3/lease/keepalive", {"ID": lease}, _REPORT_TTL / 3)
        except Error:
            return _pause()
        return _REPORT_TTL / 4

    def stop(self) -> None:
        self.shared.deadline.set(0)
        if not self.may_exit:  # otherwise the report stays until it expires, or the exit shows how the program ended
            self.leave()

    def exit(self) -> None:
        """Leaves a final report if the rollout tolerates this exit. An uncaught exception sets sys.last_value."""
        self.left = True
        crashed = _ExitSpy.failure or hasattr(sys, "last_value") or hasattr(sys, "last_exc")
        if self.may_exit and self.lease and not crashed and os.getpid() == self.owner:
            with contextlib.suppress(Error):
                if self.writing.acquire(timeout=_EXIT_WAIT):
                    with _finally(self.writing.release):
                        return self.put(_encode(json.dumps({**self.report, "exited": True})), _EXIT_WAIT)
        self.leave()

    def leave(self) -> None:
        self.left = True
        if (lease := self.lease) and os.getpid() == self.owner:
            with contextlib.suppress(Error):  # the lease soon expires
                self.client.request("POST", "/v3/lease/revoke", {"ID": lease}, 1)
            self.lease = ""


class _SharedValue:
    """The value that a reader uses, in memory that its forked children share."""

    # A header precedes the data. Its checksum exposes a partial write, since a lock could die with its holder.
    HEADER = struct.Struct("qq?I")  # revision, size, offered, checksum

    def __init__(self, first: _Value) -> None:
        self.owner = os.getpid()
        self.is_parent = False  # whether the owner has forked this process itself
        self.memory = mmap.mmap(-1, self.HEADER.size + _MAX_SHARED * hasattr(os, "fork"))  # unused pages are free
        self.deadline = _Deadline()  # it passes if the owner is killed, frozen or replaced by exec
        self.value, self.header = _Value(), b""  # the last that this process has written or read
        self.set(first)
        self.renew()

    def renew(self) -> None:
        self.deadline.set(time.monotonic() + _REPORT_TTL)

    def set(self, value: _Value) -> None:
        if value != self.value or not self.header:
            start, end = self.HEADER.size, self.HEADER.size + len(value.data)
            self.value, self.header = value, self.describe(value)
            if end <= len(self.memory):
                self.memory[start:end] = value.data
            self.memory[:start] = self.header

    def get(self) -> _Value | None:
        """Returns None if the reader has ended, or its value does not fit."""
        start = self.HEADER.size
        header = self.memory[:start]
        revision, size, offered, _ = self.HEADER.unpack(header)
        if (end := start + size) > len(self.memory) or not self.is_alive():
            return None
        if header != self.header:
            value = _Value(self.memory[start:end], revision, offered)
            if self.describe(value) == header:
                self.value, self.header = value, header
        return self.value

    def describe(self, value: _Value) -> bytes:
        checksum = zlib.crc32(value.data, zlib.crc32(f"{value.revision} {value.offered}".encode()))
        return self.HEADER.pack(value.revision, len(value.data), value.offered, checksum)

    def is_alive(self) -> bool:
        if self.is_parent and os.getppid() != self.owner:  # unlike kill, this does not take a zombie for alive
            return False
        try:
            os.kill(self.owner, 0)
        except ProcessLookupError:
            return False
        except PermissionError:  # this process has changed its user
            pass
        return bool(time.monotonic() < self.deadline.cell[0])


def _inherit_settings() -> None:
    """Makes a forked child follow its parent's settings."""
    parents, _followed[:] = list(_followed), []
    for parent in parents:
        # If a child that apply forked called apply too, it would fork again without end.
        if parent.left or parent.client._must_stop() or parent.applying == threading.get_ident():
            continue
        child = copy.copy(parent)  # under gevent, the parent's threads survive, and must still see another owner
        child.owner, child.is_reader, child.warning = os.getpid(), False, ""
        child.shared.is_parent = os.getppid() == child.shared.owner
        _followed.append(child)
        # Under gevent, Thread.start would run other greenlets before the fork has returned. A worker may also patch
        # the time module later, which must not affect a native thread.
        with contextlib.suppress(RuntimeError):  # no more threads can start
            _thread.start_new_thread(child.follow_parent, (time.sleep,))


class _Deadline:
    """A time that child processes share: forked ones through memory, and others through a file that pickling makes."""

    def __init__(self, path: str = "") -> None:
        self.cell: Any = memoryview(mmap.mmap(-1, 8)).cast("d")
        self.path = path
        self.owner = 0 if path else os.getpid()
        self.mirrors: list[Any] = []
        if path:
            with contextlib.suppress(OSError):  # the hold has ended, or is on another machine
                self.cell = _map_float(path)

    def set(self, value: float) -> None:
        self.cell[0] = value
        self._update_mirrors()

    def _update_mirrors(self) -> None:
        for mirror in self.mirrors:
            while mirror[0] != self.cell[0]:  # another thread may set the cell meanwhile
                mirror[0] = self.cell[0]

    def __reduce__(self) -> tuple[Any, ...]:
        if not self.path:
            if os.getpid() != self.owner:
                raise TypeError("a forked child cannot pickle its parent's lock or item: pass its token or value")
            descriptor, path = tempfile.mkstemp(prefix="muster-hold-")
            weakref.finalize(self, _remove_file, path, self.owner)
            with open(descriptor, "wb") as file:
                file.write(bytes(8))
            self.mirrors.append(_map_float(path))
            self._update_mirrors()
            self.path = path
        return _Deadline, (self.path,)


def _own_instances() -> str:
    """Returns the names of the instances whose health can veto a value that is offered to this process."""
    names = {r.name for r in _registrations.copy()}
    return " ".join(sorted(names.union(os.environ.get("MUSTER_INSTANCES", "").split())))


def _map_float(path: str) -> Any:
    with open(path, "r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 8)).cast("d")


def _remove_file(path: str, owner: int) -> None:
    if os.getpid() == owner:
        with contextlib.suppress(OSError):
            os.remove(path)


class _StopHandler:
    """The signal handler of stop_on_signal."""

    def __init__(self, client: Client) -> None:
        self.client, self.owner, self.terminated_at = client, os.getpid(), _track_terminations()
        self.previous = {n: signal.getsignal(n) or signal.SIG_DFL for n in _SIGNALS}
        self.first: dict[bool, float] = {}  # terminate lets a loop finish even after a signal to the group
        self.last = 0.0

    def __call__(self, number: int, _frame: object) -> None:
        client, pid, now = self.client, os.getpid(), time.monotonic()
        terminated, self.last = pid != self.owner and self.terminated_at() > 0, now
        if terminated and not self.stops_itself():
            signal.signal(number, self.previous[signal.Signals(number)])
            return signal.raise_signal(number)

        if now - self.first.setdefault(terminated and pid in client._loops, now) > REPEAT:
            os._exit(128 + number)
        client.stop()
        if pid != self.owner and not terminated:  # a handler's child may need its waits to finish the item
            client._stopped_in = [pid, *client._handling.values()][-1]

    def stops_itself(self) -> bool:
        return os.getpid() in (self.owner, self.client._polled_in, *self.client._loops)

    def end_if_stuck(self) -> None:
        """Ends a terminated child whose main thread is in native code, where Python runs no handler."""
        handler: object = self  # mypy does not see that getsignal can return it
        while signal.getsignal(signal.SIGTERM) is handler and self.previous[signal.SIGTERM] == signal.SIG_DFL:
            overdue = self.last < self.terminated_at() < time.monotonic() - REPEAT
            if overdue and not self.stops_itself() and signal.SIGTERM not in signal.sigpending():
                os._exit(128 + signal.SIGTERM)
            time.sleep(REPEAT)


@functools.cache
def _track_terminations() -> Callable[[], float]:
    """Returns a function that tells a forked child when this program sent it SIGTERM, as terminate does, or 0.

    A Python signal handler cannot see the sender, so the sender leaves a note in shared memory.
    """
    if not hasattr(os, "register_at_fork"):
        return lambda: 0
    sent: Any = memoryview(mmap.mmap(-1, 8 * _PID_LIMIT)).cast("d")  # times by PID; unused pages take no memory
    saved = threading.local()
    born = 0.0  # an earlier note is for another process with this PID

    def note(event: str, args: tuple[Any, ...]) -> None:
        if event in ("os.kill", "os.killpg") and 0 < args[0] != os.getpgrp() and args[1] == signal.SIGTERM:
            sent[args[0] % _PID_LIMIT] = time.monotonic()

    def block() -> None:  # Python discards the signals that a child gets during the fork
        saved.time, saved.mask = time.monotonic(), signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

    def begin() -> None:
        nonlocal born
        born = saved.time
        handler = signal.getsignal(signal.SIGTERM)
        if isinstance(handler, _StopHandler):
            with contextlib.suppress(RuntimeError):  # no more threads can start
                _new_thread(handler.end_if_stuck).start()
        unblock()

    sys.addaudithook(note)
    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=begin)
    return lambda: at if (at := float(sent[os.getpid() % _PID_LIMIT])) >= born else 0


def _new_thread(target: Callable[..., object], *args: object) -> threading.Thread:
    """Returns a daemon thread. Under gevent it survives a fork, so target must check its process ID."""

    def run() -> None:
        target(*args)
        threading.current_thread()  # a fork unregisters the thread, which would then end with a KeyError

    return threading.Thread(target=run, name=f"muster-{target.__name__}", daemon=True)


def _main_thread_pid() -> int:
    """Returns the process ID, or 0 in other threads than the main one."""
    return os.getpid() if threading.current_thread() is threading.main_thread() else 0


@contextlib.contextmanager
def _finally(clean_up: Callable[[], object]) -> Iterator[None]:
    """Calls clean_up when the block ends, except in a child that was forked inside it."""
    owner = os.getpid()
    try:
        yield
    finally:
        if os.getpid() == owner:
            clean_up()


@contextlib.contextmanager
def _new_event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Yields a loop that a forked child never closes, which would remove sockets from the parent's epoll set."""
    loop = asyncio.new_event_loop()
    with _finally(loop.close):
        setattr(loop, "close", lambda: None)  # the loop's finalizer calls it
        yield loop


@contextlib.contextmanager
def _track_task_lock(name: str) -> Iterator[float]:
    """Records a coroutine's lock, and yields the time until which a wait for it may block this thread."""
    key, limit = object(), float("inf")
    with contextlib.suppress(RuntimeError):  # there is no event loop
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        for other_loop, other_task, other_name in list(_task_locks.values()):
            if other_loop is loop and other_name == name:
                limit = 0
            elif other_loop is loop and other_task is not task:
                limit = min(limit, STALE_AFTER)
        _task_locks[key] = loop, task, name
    try:
        yield time.monotonic() + limit
    finally:
        _task_locks.pop(key, None)


def _connect(connection: http.client.HTTPConnection, endpoint: str, owner: int) -> socket.socket:
    """Connects for a request that only the process owner may continue."""
    timeout = connection.timeout or TIMEOUT
    with contextlib.ExitStack() as on_failure:
        on_failure.callback(connection.close)
        try:
            connection.timeout = min(timeout, STALE_AFTER)
            connection.connect()
        except TimeoutError:
            if timeout <= STALE_AFTER:
                raise
            _report_silence(endpoint)
            connection.close()
            connection.timeout = timeout - STALE_AFTER
            connection.connect()
        if os.getpid() != owner:
            raise ConnectionAbortedError("the request belongs to the parent process")
        on_failure.pop_all()
    sock: socket.socket = connection.sock
    _sockets.add(sock)
    return sock


def _agent_sockets() -> list[str]:
    """Returns the URLs of the sockets of the user's own agent and the system's, if they exist."""
    paths, own = ["/run/muster-agent/local/agent.sock"], "muster-agent/local/agent.sock"
    if state := os.environ.get("MUSTERTEST_STATE_DIR"):
        paths = [f"{state}/{own}"]
    elif (home := os.environ.get("HOME")) and hasattr(os, "geteuid") and os.geteuid():
        paths.insert(0, f"{os.environ.get('XDG_STATE_HOME') or home + '/.local/state'}/{own}")
    return [f"unix:{path}" for path in paths if os.path.exists(path)]


def _turns_away(error: Error) -> bool:
    """Reports whether a request without credentials has found no server, or one that needs credentials or TLS."""
    rejected = error.status == 400 and re.search("user name is empty|to an HTTPS server", str(error))
    return error._unsent or error.status == 401 or bool(rejected)


def _needs_socket(error: Error) -> bool:
    """Reports whether the error may come from an agent's etcd port, which has only local roles and no HTTP API."""
    denied = error.status == 403 and re.search('permission denied"|host-group grant', str(error))
    return bool(denied) or (error.status == 404 and str(error) == "404 page not found")


def _pool_key(*settings: object) -> object:
    """Returns what requests must have in common to share a connection. An agent knows its callers by their user."""
    thread = 0 if socket.socket.__module__ == "socket" else threading.get_native_id()  # gevent's sockets belong to one
    return *settings, os.getpid(), os.geteuid() if hasattr(os, "geteuid") else 0, thread


def _probe(sock: socket.socket, host: str, request: _Request, timeout: float) -> Callable[[], object] | None:
    """Waits for the server to respond on an idle connection, and returns a function that then sends request.

    If possible, the probe is the request's own header, because a server that stops may close between two requests.
    """
    sock.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        socket.socket.recv(sock, 1, socket.MSG_PEEK)
        return None  # the server has closed it, and a write could raise SIGPIPE
    sock.settimeout(timeout)
    connection = http.client.HTTPConnection(host)
    connection.sock = sock

    method, path, body, headers = request
    if method == "POST" and _NEEDS_BODY.match(path):
        if not body:
            return None
        connection.request(method, path, None, {**headers, "Content-Length": str(len(body)), "Expect": "100-continue"})
        ready = re.fullmatch(rb"HTTP/1\.1 100 .*\n(.+\r\n)*\r\n", sock.recv(4096))
        return functools.partial(sock.sendall, body) if ready else None

    connection.request("OPTIONS", "*")
    with connection.getresponse() as response:
        response.read()
    if response.status >= 300:
        raise http.client.UnknownProtocol("OPTIONS *")
    return None if response.will_close else functools.partial(connection.request, *request)


def _close(sock: socket.socket) -> None:
    _sockets.discard(sock)
    sock.close()


def _report_slow_response(sock: socket.socket, endpoint: str, timeout: float) -> None:
    with selectors.DefaultSelector() as selector:
        selector.register(sock, selectors.EVENT_READ)
        if not selector.select(STALE_AFTER):
            _report_silence(endpoint)
            sock.settimeout(timeout - STALE_AFTER)


def _report_silence(endpoint: str) -> None:
    if endpoint not in _silent:
        _silent.add(endpoint)
        log.warning("%s has not responded for %d s; still waiting", endpoint, STALE_AFTER)


def _prepare_hold(sock: socket.socket) -> str:
    """Returns the query of a request for presence. It has no timeout, because closing it would look like a crash."""
    sock.settimeout(None)
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        return ""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # finds a connection that a firewall has forgotten
    for name in "TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL":  # the second is the first's name on macOS
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), _VERIFY_EVERY)
    return f"?port={sock.getsockname()[1]}"  # a server that sees another port is behind a proxy


def _host_headers() -> dict[str, str]:
    """Says that an instance runs on this host, from whose name a member derives the default node."""
    host, pod = socket.gethostname(), ""
    if os.environ.get("KUBERNETES_SERVICE_HOST") or os.environ.get("POD_NAMESPACE"):
        pod = os.environ.get("POD_NAME", "")
        with contextlib.suppress(OSError), open("/etc/hosts", "rb") as hosts:
            if not pod and ".svc." not in host and hosts.readline() == b"# Kubernetes-managed hosts file.\n":
                pod = host
    return {"Muster-Host": _quote(host), "Muster-Pod": _quote(pod)}


def _disconnect_child() -> None:
    """Fails a forked child's copies of requests. Under gevent, they would take the parent's responses."""
    while _sockets:
        sock = _sockets.pop()
        with contextlib.suppress(OSError), socket.socket() as unconnected:
            os.dup2(unconnected.fileno(), sock.fileno(), inheritable=False)
    _pool.drop()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disconnect_child)
    os.register_at_fork(after_in_child=_inherit_settings)
    os.register_at_fork(after_in_child=_Terminator.uninstall)


def _await_response(
    sock: socket.socket, response: http.client.HTTPResponse, timeout: float, stop: Callable[[], bool]
) -> None:
    """Waits for a response to begin. After stop, it cancels the request, but a grant may be on its way."""
    deadline = time.monotonic() + timeout
    sock.setblocking(False)
    with selectors.DefaultSelector() as selector:
        selector.register(sock, selectors.EVENT_READ)
        while not stop():
            with contextlib.suppress(ssl.SSLWantReadError):  # TLS session tickets also make a socket readable
                if selector.select(0.1):
                    response.fp.peek(1)
                    sock.settimeout(timeout)
                    return
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
    _hang_up(sock)
    sock.settimeout(1)


def _interrupting(sock: socket.socket, stop: Callable[[], bool]) -> contextlib.AbstractContextManager[object]:
    """Ends the reads from a socket after stop, even if the server is frozen."""

    def check() -> float:
        if stop():
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)
        return 0.1

    return _repeating(0.1, check)


def _read_events(response: http.client.HTTPResponse) -> Iterator[tuple[str, str, Any]]:
    """Yields the name, ID and data of each complete server-sent event."""
    fields: dict[bytes, bytes] = {}
    for line in response:
        name, _, value = line.rstrip().partition(b": ")
        fields[name] = value
        if line == b"\n":
            if b"data" in fields:
                yield fields[b"event"].decode(), fields.get(b"id", b"").decode(), json.loads(fields[b"data"])
            fields = {}


def _summarize(error: BaseException) -> str:
    """Describes an error within the server's limit for a reason."""
    return repr(error)[:500].encode(errors="replace")[:1024].decode(errors="ignore")


def _is_limit(reason: object) -> bool:
    """Reports whether a member or agent has no room for a watch or a waiting call."""
    return "watcher limit" in str(reason) or "too many watches" in str(reason)


def _was_refused(error: Error) -> bool:
    """Reports whether a failed write certainly had no effect."""
    if not error.status:
        return error._unsent or not error.transient  # the latter is a certificate error
    # A proxy may send 503 after it has passed the request on.
    return error.status < 500 or (error.status in (503, 507) and str(error).startswith('{"error"'))


def _hang_up(sock: socket.socket) -> None:
    """Ends a request. Unlike close, it works while a forked child has the socket, and leaves it readable."""
    with contextlib.suppress(OSError):
        socket.socket.shutdown(sock, socket.SHUT_WR)  # the method of SSLSocket would stop decrypting


def _load_ca(ca: str | os.PathLike[str]) -> ssl.SSLContext | None:
    path = ca or os.environ.get("MUSTERCTL_CACERT")
    if not path:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if not ca:
        context.load_default_certs()
    try:
        context.load_verify_locations(path)
    except OSError as error:
        raise ValueError(f"cannot load the CA file {path}: {error}") from error
    return context


@contextlib.contextmanager
def _repeating(delay: float, step: Callable[[], float]) -> Iterator[threading.Thread]:
    """Calls step in a thread until the block ends. Each call returns the delay before the next."""
    done, owner = threading.Event(), os.getpid()

    def repeat(delay: float) -> None:
        while not done.wait(delay) and os.getpid() == owner:
            delay = step()

    thread = _new_thread(repeat, delay)
    thread.start()
    with _finally(done.set):
        yield thread


def _try_briefly(call: Callable[[], None]) -> None:
    """Waits up to STALE_AFTER for a call, which then continues in a thread. Ignores an outage."""
    errors: list[Error] = []

    def run() -> None:
        try:
            call()
        except Error as error:
            errors.append(error)

    thread = _new_thread(run)
    thread.start()
    thread.join(STALE_AFTER)
    if errors and not errors[0].transient:
        raise errors[0]


def _require_no_event_loop(name: str) -> None:
    with contextlib.suppress(RuntimeError):  # there is no event loop
        asyncio.get_running_loop()
        raise TypeError(f"{name} blocks: in an event loop, call it with asyncio.to_thread")


def _require_finished(result: object, name: str) -> None:
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(f"{name} must finish its work before it returns")


def _time_left(deadline: float) -> float:
    return max(deadline - time.monotonic(), 0.01)


def _pause() -> float:
    return random.uniform(0.5, 1.5)


def _quote(name: str) -> str:
    return urllib.parse.quote(name, safe="")


def _to_seconds(delay: float | datetime.timedelta | None) -> float:
    if isinstance(delay, datetime.timedelta):
        return delay.total_seconds()
    try:
        return float(delay or 0)
    except (TypeError, ValueError):
        raise TypeError(f"delay must be a number of seconds or a timedelta, not {delay!r}") from None


def _to_bytes(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else bytes(memoryview(value))


def _decode_value(data: dict[str, Any]) -> bytes:
    return base64.b64decode(data.get("value_base64", "")) or str(data.get("value", "")).encode()


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
