"""An app that says its name: in HTTP/1.1 (8080), over TLS (8443), WebSocket (8081) and gRPC (50051)."""

import asyncio
import os
import ssl
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import grpc
import websockets

NAME = os.environ["NAME"]


class Web(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_GET(self):
        host = self.headers["Host"].split(":")[0]
        body = f"{NAME} at {host}".encode()
        # As Django with ALLOWED_HOSTS.
        self.send_response(200 if host.endswith(".shop.test") else 400)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def each(requests, _):
    for request in requests:
        yield NAME.encode() + b" " + request


def fail(_, context):
    yield b"first"
    context.set_trailing_metadata([("order", "7")])
    context.abort(grpc.StatusCode.NOT_FOUND, "no such order")


async def echo(socket):
    async for message in socket:
        await socket.send(f"{NAME} {message}" if isinstance(message, str) else message)


async def main():
    calls = {
        "One": grpc.unary_unary_rpc_method_handler(lambda request, _: NAME.encode() + b" " + request),
        "Each": grpc.stream_stream_rpc_method_handler(each),
        "Fail": grpc.unary_stream_rpc_method_handler(fail),
    }
    rpc = grpc.server(ThreadPoolExecutor(4), [grpc.method_handlers_generic_handler("shop.Shop", calls)])
    rpc.add_insecure_port("[::]:50051")
    rpc.start()
    async with websockets.serve(echo, port=8081):
        ThreadingHTTPServer.request_queue_size = 128
        secure, plain = ThreadingHTTPServer(("", 8443), Web), ThreadingHTTPServer(("", 8080), Web)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain("/cert.pem", "/key.pem")
        secure.socket = tls.wrap_socket(secure.socket, server_side=True, do_handshake_on_connect=False)
        for server in secure, plain:
            Thread(target=server.serve_forever, daemon=True).start()
        await asyncio.Future()


asyncio.run(main())
