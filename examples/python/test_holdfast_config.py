"""The client against servers that keep one number each: python3 -m unittest"""

import contextlib
import http.server
import io
import json
import os
import queue
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import unittest
import urllib.parse

from holdfast_config import SOCKETS, Config, local_socket

HERE = os.path.dirname(os.path.abspath(__file__))


class Fake(http.server.ThreadingHTTPServer):
    """Tells `n`, which is its last event. It listens as a server of this machine does: at a port and its socket."""

    daemon_threads = True
    address_family = socket.AF_UNIX
    server_bind = socketserver.TCPServer.server_bind

    def __init__(self, event, *, age_ms=None, problem=None):
        self.held = socket.create_server(("127.0.0.1", 0))
        self.server_port = self.held.getsockname()[1]
        os.makedirs(SOCKETS, mode=0o755, exist_ok=True)
        path = local_socket("127.0.0.1", self.server_port)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)  # Of a server that was killed.
        super().__init__(path, Answer)
        self.event, self.age_ms, self.problem = event, age_ms, problem
        self.moved, self.words = threading.Condition(), queue.Queue()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def server_close(self):
        """Is gone, with its port and its socket."""
        super().server_close()
        self.held.close()
        os.unlink(self.server_address)

    def write(self):
        """One more event."""
        with self.moved:
            self.event += 1
            self.moved.notify_all()

    def page(self, after, wait):
        """What has changed since; waits for it if that is wanted."""
        with self.moved:
            if wait:
                self.moved.wait_for(lambda: self.event != after, 5)
            row = {"key": "n", "value": self.event}
            news = {"event": self.event, "epoch": 1, "log": "one", "release": self.event, "values": [row]}
            told = [] if self.event == after else [news]
            page = {"news": told, "after": self.event, "epoch": 1, "log": "one"}
            return page if self.age_ms is None else {**page, "age_ms": self.age_ms}


class Answer(http.server.BaseHTTPRequestHandler):
    """Answers one question."""

    def do_GET(self):
        """A page of news, or a problem."""
        query = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(self.path).query))
        status, body = 401, self.server.problem
        if not body:
            status, body = 200, self.server.page(int(query.get("after", 0)), "wait" in query)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_POST(self):
        """What a client says of itself."""
        self.server.words.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_):
        """Says nothing."""


class Following(unittest.TestCase):
    """What a program reads while servers come and go."""

    def follow(self, *servers):
        """A client, and the events that it was told of as they come."""
        told, moved = [], threading.Condition()

        def on_change(event, _changed, _gone):
            with moved:
                told.append(event)
                moved.notify_all()
            if event == 1:
                raise KeyError("a fault of the program")

        urls = [server.url for server in servers]
        config = Config(urls, "token", "main", "shop", on_change=on_change)
        self.addCleanup(config.stop)

        def reaches(event):
            with moved:
                self.assertTrue(moved.wait_for(lambda: event in told, 20), f"{event}: {told} {config.trouble}")

        config.start()
        return config, reaches

    def test_a_callback_that_fails_is_told_and_ends_nothing(self):
        """Neither the thread, nor what it says of itself."""
        server, said = Fake(1), io.StringIO()
        with contextlib.redirect_stderr(said):
            config, reaches = self.follow(server)
            reaches(1)
            server.write()
            reaches(2)
        self.assertIn("a fault of the program", said.getvalue())
        self.assertEqual(config.get("n"), 2)

    def test_what_is_known_grows_old_after_the_end(self):
        """It is live only while it has a listener."""
        config, _ = self.follow(Fake(2))
        self.assertTrue(config.wait(20))
        config.stop()
        self.assertEqual(config.source, "cached")
        self.assertGreater(config.age, 0)

    def test_a_server_that_is_cut_off_is_better_than_none_and_is_left_for_any_other(self):
        """Its values come with their age."""
        alone, good = Fake(2, age_ms=60_000), Fake(3)
        config, _ = self.follow(alone)
        self.assertTrue(config.wait(20))
        self.assertEqual((config.get("n"), config.source), (2, "cached"))
        self.assertGreaterEqual(config.age, 60)
        for servers in [alone, good], [good, alone]:
            config, reaches = self.follow(*servers)
            reaches(3)
            self.assertEqual(config.get("n"), 3)

    def test_an_export_is_a_bootstrap_file(self):
        """What it says of values is none of them."""
        said = {"motd": {"kind": "text", "value": "hello"}, "key": {"kind": "secret", "value": "x"},
                "own": {"value": 1, "x": 2}}
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(said, file)
            file.flush()
            config = Config(["http://127.0.0.1:1"], "token", "main", "shop", bootstrap=file.name)
        self.assertEqual(config.all(), {"motd": "hello", "key": None, "own": {"value": 1, "x": 2}})

    def test_as_a_program_it_says_why_there_is_nothing(self):
        """A wrong token, and an unchecked fingerprint."""
        def run(server):
            program = os.path.join(HERE, "holdfast_config.py")
            command = [sys.executable, "-B", program, "--server", server, "shop"]
            return subprocess.Popen(command, stderr=subprocess.PIPE, text=True)

        server = Fake(1, problem={"detail": "there is no such token", "code": "unauthenticated"})
        with run(server.url) as program:
            line = program.stderr.readline()
            program.kill()
            self.assertEqual(line, f"no news from {server.url}: there is no such token\n")
        with run("https://10.0.0.1:7070#sha256=" + "ab" * 32) as program:
            self.assertIn("a fingerprint in a URL is not looked at", program.stderr.read())
        self.assertEqual(program.returncode, 2)

    def test_a_program_that_is_stopped_says_so_to_whichever_server_there_is(self):
        """The first one is gone by then."""
        gone, server = Fake(1), Fake(1)
        gone.shutdown()
        gone.server_close()
        path, servers = os.path.join(HERE, "holdfast_config.py"), f"{gone.url},{server.url}"
        command = [sys.executable, "-B", path, "--client-id", "web-1", "--server", servers]
        streams = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with subprocess.Popen([*command, "shop"], **streams) as program:
            try:
                first = server.words.get(timeout=20)
            finally:
                program.terminate()
            self.assertTrue(first["stays"])
            self.assertFalse(server.words.get(timeout=20)["stays"])
        self.assertEqual(program.returncode, 0)


if __name__ == "__main__":
    unittest.main()
