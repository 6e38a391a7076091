"""Asks the apps of app.py in gRPC and over WebSockets. Arguments: the edge's port, and the file of the authority."""

import asyncio
import os
import queue
import ssl
import sys

import grpc
import websockets

PORT, AUTHORITY = int(sys.argv[1]), sys.argv[2]
WAIT = 30


def call(app):
    with open(AUTHORITY, "rb") as file:
        trust = grpc.ssl_channel_credentials(file.read())
    options = [("grpc.ssl_target_name_override", f"{app}.shop.test"), ("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(f"127.0.0.1:{PORT}", trust, options) as channel:
        print(channel.unary_unary("/shop.Shop/One")(b"unary", timeout=WAIT).decode())
        # Each message is sent after the answer to the one before: a proxy that buffers would wait forever.
        requests = queue.Queue()
        answers = channel.stream_stream("/shop.Shop/Each")(iter(requests.get, None), timeout=WAIT)
        for message in b"one", b"two":
            requests.put(message)
            print(next(answers).decode())
        requests.put(None)
        print(list(answers), answers.code().name)
        answers = channel.unary_stream("/shop.Shop/Fail")(b"", timeout=WAIT)
        try:
            for answer in answers:
                print(answer.decode())
        except grpc.RpcError as error:
            print(error.code().name, error.details(), dict(error.trailing_metadata())["order"])
        # A status without a message is in the head of the response.
        print(channel.unary_unary("/shop.Shop/Unknown").future(b"", timeout=WAIT).code().name)


async def talk(app):
    trust = ssl.create_default_context(cafile=AUTHORITY)
    host = f"{app}.shop.test"
    to = {"host": "127.0.0.1", "port": PORT, "server_hostname": host}
    async with websockets.connect(f"wss://{host}:{PORT}/socket", ssl=trust, **to) as socket:
        await socket.send("text")
        print(await socket.recv())
        large = os.urandom(500_000)
        await socket.send(large)
        assert await socket.recv() == large
        await (await socket.ping())
    print("closed", socket.close_code)


for app in "alpha", "beta":
    call(app)
    asyncio.run(asyncio.wait_for(talk(app), WAIT))
