"""The program of the tests in topics_linux_test.go: publish VALUE..., or subscribe CURSOR."""
import sys

import muster

client = muster.Client()
client.stop_on_signal()


async def handle(message: muster.Message) -> None:
    if message.value == b"fail":
        raise ConnectionError("the handler failed")
    if message.value == b"seek":
        client.seek("news", sys.argv[2], client.skip("news", sys.argv[2], message.seq) + 2)
    if message.value == b"stop":
        client.stop()
        client.publish("replies", "a stop does not end the handler's calls")
        next(client.watch("any"))
    print(f"got {message.seq} {message.value[:8].hex()} {len(message.value)}", flush=True)


if sys.argv[1] == "subscribe":
    client.subscribe("news", handle, cursor=sys.argv[2], on_gap=lambda missed: print(f"gap {missed}", flush=True))
else:
    for value in sys.argv[2:]:
        try:
            print(f"published {client.publish('news', value, max_count=2, max_bytes=1 << 20, max_age=3600.5)}")
        except muster.UnknownOutcome as error:
            print(f"unknown {value} {int(error.transient)}")
