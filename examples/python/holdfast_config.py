#!/usr/bin/env python3
"""Configuration from Holdfast for Python programs: one file, standard library only.

    config = Config(["https://10.0.0.1:7070", "https://10.0.0.2:7070"], token, "main", "shop/prod",
                    cache_dir="/var/cache/shop")
    config.start()
    config.wait()                        # until values are available from any source
    config.get("db/pool", 8)             # never waits for a server
    config.source, config.age            # "live" | "cached" | "bootstrap", and seconds

It fails over between servers, resumes after its last event, and caches the last good values on disk in the
same format as other Holdfast clients (docs/reference/configuration.md). Reads keep working when no server responds.

As a program it prints the current values and then each change, a line of JSON each:

    HOLDFAST_TOKEN=... python3 holdfast_config.py --server URL,URL --cache-dir DIR shop/prod
"""

import argparse
import fcntl
import hashlib
import http.client
import json
import os
import random
import signal
import socket
import ssl
import sys
import threading
import time
import traceback
import urllib.error
import urllib.parse
import urllib.request

MAGIC = "holdfast-config 1 "
REQUEST_TIMEOUT = 10  # Timeout in seconds for requests other than long polls.
STOP_TIMEOUT = 2  # Timeout in seconds, per server, for the final heartbeat.
POLL_TIMEOUT = 35  # Timeout in seconds for a long poll; a server holds one for 25.
RETRY_MIN, RETRY_MAX = 0.1, 15.0  # Backoff in seconds for a failing server.
HEARTBEAT_INTERVAL = 20  # Seconds between heartbeats while the release is unchanged.
CACHE_TOUCH_INTERVAL = 60  # Seconds between updates of the cache's timestamp while nothing changes.
MAX_RESPONSE_BYTES = 64 << 20  # Maximum response size in bytes.


SOCKETS = "/run/holdfast/api"  # Unix sockets of local servers; only root can create one there.


def local_socket(host, port):
    """The socket path of the server on this loopback address, in this network namespace."""
    host = {"localhost": "127.0.0.1", "::1": "[::1]"}.get(host, host)
    return f"{SOCKETS}/{os.stat('/proc/thread-self/ns/net').st_ino}-{host}:{port}"


class Local(http.client.HTTPConnection):
    """Connects to a local server over its Unix socket: another program could take the TCP port while the
    server restarts, and would receive the token."""

    def connect(self):
        """Connects only if root owns the socket and controls its parent directories."""
        path = checked = local_socket(self.host, self.port)
        while True:
            found = os.lstat(checked)
            if found.st_uid != 0 or (checked != path and found.st_mode & 0o022):
                raise OSError(f"{checked} can be changed by other users than root")
            if checked == "/":
                break
            checked = os.path.dirname(checked)
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(path)


class LocalHandler(urllib.request.HTTPHandler):
    """Sends http:// requests to a local server's Unix socket."""

    def http_open(self, req):
        """Opens it without a proxy."""
        return self.do_open(Local, req)


def plain(value):
    """Unwraps a bootstrap value. Exports wrap some values: {"kind": "text", "value": "one line"}."""
    is_wrapped = isinstance(value, dict) and {"value"} <= value.keys() <= {"kind", "value", "description", "tags"}
    if not is_wrapped:
        return value
    return None if value.get("kind") == "secret" else value["value"]


class Refused(Exception):
    """A server responded with an error."""

    def __init__(self, problem):
        super().__init__(problem.get("detail") or problem.get("title") or "refused")
        self.code = problem.get("code")


class Config:
    """The values of one namespace. Thread-safe."""

    def __init__(self, servers, token, org, namespace, *, cache_dir=None, bootstrap=None, prefix=None,
                 client=None, on_change=None, on_trouble=None, context=None):
        """`bootstrap`: a JSON file with initial values. `on_change(event, changed, gone)` is called with each
        change, `on_trouble(text)` with each new server error. `context`: an ssl.SSLContext, for servers
        whose CA is not in the system roots; a fingerprint in a URL is ignored."""
        self._servers = [server.partition("#")[0].rstrip("/") for server in servers]
        self._token, self._org, self._namespace = token, org, namespace
        self._prefix, self._client = prefix, client
        self._on_change, self._on_trouble = on_change, on_trouble
        https = urllib.request.HTTPSHandler(context=context or ssl.create_default_context())
        proxies = {kind: proxy for kind, proxy in urllib.request.getproxies().items() if kind != "http"}
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler(proxies), LocalHandler, https)
        # This snapshot is replaced atomically and never mutated, so readers need no lock.
        self._known = {"log": "", "epoch": 0, "event": 0, "release": 0, "values": {}}
        self._confirmed, self._source, self.trouble = None, None, None
        self._troubles = set()  # Errors reported since the last good response.
        self._last_heartbeat = None, 0.0
        # The program sets this to report a problem with the newest release. A staged rollout is paused if
        # too many clients report one. Only sent if `client` is set.
        self.unwell = None
        self._ready, self._end, self._thread = threading.Event(), threading.Event(), None
        self._cache, self._lock, self._stored_at = None, None, 0.0
        if cache_dir:
            os.makedirs(cache_dir, exist_ok=True)
            part = "@" + hashlib.sha256(prefix.encode()).hexdigest()[:16] if prefix else ""
            name = f"{org}.{namespace.replace('/', '.')}{part}.config"
            self._cache = os.path.join(cache_dir, name)
        if not self._load() and bootstrap:
            with open(bootstrap, encoding="utf-8") as file:
                values = {key: {"key": key, "value": plain(value)} for key, value in json.load(file).items()}
            self._known = {**self._known, "values": values}
            self._source = "bootstrap"
            self._ready.set()

    # Reading.

    def get(self, key, default=None):
        """The value of a key. Never blocks."""
        row = self._known["values"].get(key)
        return default if row is None else row["value"]

    def all(self):
        """Every value by its key."""
        return {key: row["value"] for key, row in self._known["values"].items()}

    @property
    def event(self):
        """The event that the values reflect."""
        return self._known["event"]

    @property
    def source(self):
        """`live`, `cached`, `bootstrap`, or None while there are no values."""
        return self._source

    @property
    def age(self):
        """Seconds since a server last confirmed the values; None if none ever did."""
        if self._source == "live":
            return 0.0
        return max(0.0, time.time() - self._confirmed) if self._confirmed else None

    def wait(self, timeout=None):
        """Waits until values are available from any source. Returns False on timeout."""
        return self._ready.wait(timeout)

    # Keeping up to date.

    def start(self):
        """Watches the servers on a background thread."""
        self._thread = threading.Thread(target=self.run, name="holdfast-config", daemon=True)
        self._thread.start()
        return self

    def stop(self):
        """Stops watching; the values stay readable. Sends a final heartbeat, because a staged rollout counts
        a client that just goes silent as unhealthy."""
        self._end.set()
        self._mark_cached()
        if self._last_heartbeat[0] is None:
            return
        for server in self._servers:
            try:
                self._request(server, "clients", STOP_TIMEOUT, self._report(self._known, stays=False))
                return
            except (OSError, ValueError, http.client.HTTPException, Refused):
                continue

    def run(self):
        """Watches the servers until `stop`."""
        try:
            self._follow()
        finally:
            self._mark_cached()

    def _mark_cached(self):
        """Marks live values as cached, because no server is sending updates."""
        self._source = "cached" if self._source == "live" else self._source

    def _follow(self):
        at = random.randrange(len(self._servers))
        failures = [0] * len(self._servers)
        not_before = [0.0] * len(self._servers)
        while not self._end.is_set():
            # The next server that is not backing off, or else the one whose backoff ends first.
            turn = [(at + step) % len(self._servers) for step in range(len(self._servers))]
            now = time.monotonic()
            index = min(turn, key=lambda one: max(not_before[one], now))
            if self._end.wait(max(0.0, not_before[index] - now)):
                return
            try:
                self._apply(self._page(self._servers[index], wait=False))
                failures[index] = 0
                at = index
                while not self._end.is_set():
                    self._heartbeat(self._servers[index])
                    began = time.monotonic()
                    if not self._apply(self._page(self._servers[index], wait=True)):
                        # Avoid a busy loop if the server does not hold the long poll.
                        self._end.wait(max(0.0, 1 - (time.monotonic() - began)))
            except Exception as error:  # On any error, fail over to the next server.
                self._mark_cached()
                self.trouble = f"{self._servers[index]}: {error}"
                if self.trouble not in self._troubles:
                    self._troubles.add(self.trouble)
                    self._call(self._on_trouble, self.trouble)
                failures[index] += 1
                wait = min(RETRY_MIN * 2 ** min(failures[index], 16), RETRY_MAX)
                not_before[index] = time.monotonic() + wait * random.uniform(0.5, 1)
                at = (index + 1) % len(self._servers)

    @staticmethod
    def _call(callback, *args):
        """Runs a callback. Its exceptions are printed and otherwise ignored."""
        try:
            if callback:
                callback(*args)
        except Exception:
            traceback.print_exc()

    def _page(self, server, wait):
        query = {"prefix": self._prefix, "client": self._client, "wait": "true" if wait else None}
        if self._known["event"]:
            # A server with a different or truncated log responds with a full snapshot.
            query.update(after=self._known["event"], epoch=self._known["epoch"], log=self._known["log"])
        query = urllib.parse.urlencode({name: value for name, value in query.items() if value is not None})
        page = self._request(server, f"watch?{query}", POLL_TIMEOUT if wait else REQUEST_TIMEOUT)
        if not isinstance(page, dict) or "news" not in page:
            raise ValueError("the response is not from a Holdfast server")
        return page

    def _heartbeat(self, server):
        """Sends a heartbeat with this client's release: on every change, and periodically."""
        known, now = self._known, time.monotonic()
        release, sent = self._last_heartbeat
        if not self._client or (known["release"] == release and now - sent < HEARTBEAT_INTERVAL):
            return
        self._last_heartbeat = known["release"], now
        try:
            self._request(server, "clients", REQUEST_TIMEOUT, self._report(known, stays=True))
        except Refused as error:
            print(f"{server} refused the heartbeat: {error}", file=sys.stderr)

    def _report(self, known, stays):
        report = {"client": self._client, "event": known["event"], "release": known["release"], "stays": stays}
        return {**report, "trouble": self.unwell} if self.unwell else report

    def _request(self, server, what, timeout, report=None):
        namespace = urllib.parse.quote(self._namespace, safe="")
        url = f"{server}/v1/orgs/{self._org}/config/{namespace}/{what}"
        headers = {"Accept": "application/json", "Authorization": f"Bearer {self._token}",
                   "Content-Type": "application/json"}
        body = None if report is None else json.dumps(report).encode()
        request = urllib.request.Request(url, data=body, headers=headers)
        try:
            with self._opener.open(request, timeout=timeout) as answer:
                return json.loads(answer.read(MAX_RESPONSE_BYTES))
        except urllib.error.HTTPError as error:
            with error:
                body = error.read(MAX_RESPONSE_BYTES)
            try:
                problem = json.loads(body)
            except ValueError:
                problem = {"detail": f"status {error.code}"}
            raise Refused(problem) from None

    def _apply(self, page):
        """Applies a page of updates. Returns True if it had any."""
        known = self._known
        if "age_ms" in page and known["event"] and page.get("log") != known["log"]:
            raise ValueError("the server is cut off from the others and has a different log than this client")
        rows, gone, whole = {}, set(), False
        for news in page["news"]:
            if news.get("deleted"):
                raise ValueError("the namespace was deleted; keeping its last values")
            rows.update((row["key"], row) for row in news["values"])
            gone |= set(news.get("gone", []))
            whole = whole or news.get("whole", False)
            if news.get("more"):
                continue  # The update continues in the next item.
            parts, (rows, gone, whole) = (rows, gone, whole), ({}, set(), False)
            known = self._merged(known, news, *parts)
        self._known = known
        age, now = page.get("age_ms"), time.time()
        if age is None:
            self._source, self._confirmed, self.trouble = "live", now, None
            self._troubles.clear()
        else:
            self._source, self._confirmed = "cached", max(self._confirmed or 0, now - age / 1000)
        if page["news"] or self._confirmed - self._stored_at > CACHE_TOUCH_INTERVAL:
            self._store()
        self._ready.set()
        if age is not None:
            raise ValueError("the server is cut off from the other servers and may be out of date")
        return bool(page["news"])

    def _merged(self, known, news, rows, gone, whole):
        """Applies one complete update and returns the new snapshot."""
        log, epoch = news.get("log", known["log"]), news.get("epoch", 0)
        is_other = log != known["log"]
        is_older = not is_other and (epoch, news["event"]) < (known["epoch"], known["event"])
        if (whole and is_older) or (is_other and not whole and known["event"]):
            raise ValueError("the server is behind this client's cached version")
        if not is_older:
            if whole:
                gone |= known["values"].keys() - rows.keys()
            before = known["values"]
            values = {key: row for key, row in {**before, **rows}.items() if key not in gone}
            known = {"log": log, "epoch": epoch, "event": news["event"], "release": news["release"],
                     "values": values}
            changed = {key: row["value"] for key, row in rows.items() if before.get(key) != row}
            gone = sorted(gone & before.keys())
            self._known = known
            if changed or gone:
                self._call(self._on_change, known["event"], changed, gone)
        return known

    # The disk cache.

    def _load(self):
        if not self._cache:
            return False
        try:
            with open(self._cache, "rb") as file:
                head, _, body = file.read().partition(b"\n")
            if head.decode() != MAGIC + hashlib.sha256(body).hexdigest():
                raise ValueError("checksum mismatch")
            stored = json.loads(body)
            of = (stored["org"], stored["namespace"], stored.get("prefix"))
            if of != (self._org, self._namespace, self._prefix):
                raise ValueError("it belongs to another namespace")
        except FileNotFoundError:
            return False
        except OSError as error:
            print(f"{self._cache} cannot be read: {error}", file=sys.stderr)
            return False
        except (ValueError, KeyError) as error:
            print(f"{self._cache} is ignored: {error}", file=sys.stderr)
            if self._is_writer():
                os.replace(self._cache, self._cache + ".bad")
            return False
        values = {row["key"]: row for row in stored["values"]}
        self._known = {"log": stored["log"], "epoch": stored.get("epoch", 0), "event": stored["event"],
                       "release": stored["release"], "values": values}
        self._confirmed, self._source = stored["confirmed"] / 1000, "cached"
        self._ready.set()
        return True

    def _is_writer(self):
        """Whether this process holds the lock: only one of the processes sharing a cache writes it."""
        if self._lock is None:
            lock = open(os.path.splitext(self._cache)[0] + ".lock", "a", encoding="utf-8")
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                self._lock = lock
            except OSError:
                lock.close()
        return self._lock is not None

    def _store(self):
        if not self._cache:
            return
        try:
            if not self._is_writer():
                return
            known = self._known
            stored = {"org": self._org, "namespace": self._namespace, "prefix": self._prefix,
                      "log": known["log"], "epoch": known["epoch"], "event": known["event"],
                      "release": known["release"], "confirmed": int(self._confirmed * 1000),
                      "values": list(known["values"].values())}
            body = json.dumps(stored, separators=(",", ":")).encode()
            new = self._cache + ".new"
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
            with os.fdopen(os.open(new, flags, 0o600), "wb") as file:
                file.write((MAGIC + hashlib.sha256(body).hexdigest() + "\n").encode() + body)
                file.flush()
                os.fsync(file.fileno())
            os.replace(new, self._cache)
            directory = os.open(os.path.dirname(self._cache) or ".", os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
            self._stored_at = self._confirmed
        except OSError as error:
            print(f"cannot update the configuration cache: {error}", file=sys.stderr)


def main():
    """Prints the current values and then each change."""
    parser = argparse.ArgumentParser(description="Prints configuration as it changes.")
    parser.add_argument("--server", default=os.environ.get("HOLDFAST_SERVER", "http://127.0.0.1:7070"))
    parser.add_argument("--org", default=os.environ.get("HOLDFAST_ORG", "main"))
    parser.add_argument("--cache-dir")
    parser.add_argument("--bootstrap")
    parser.add_argument("--client-id", help="the name of this client in staged rollouts")
    parser.add_argument("--cafile", help="the servers' CA certificate, if it is not in the system roots")
    parser.add_argument("namespace")
    args = parser.parse_args()

    def emit(**line):
        print(json.dumps(line), flush=True)

    if "#" in args.server and not args.cafile:
        parser.error("fingerprints in URLs are not supported: pass the CA certificate with --cafile; "
                     "it is peer/ca.pem in each server's data directory")
    context = ssl.create_default_context(cafile=args.cafile)
    config = Config(args.server.split(","), os.environ.get("HOLDFAST_TOKEN", ""), args.org, args.namespace,
                    cache_dir=args.cache_dir, bootstrap=args.bootstrap, client=args.client_id,
                    context=context,
                    on_trouble=lambda text: print(f"no updates from {text}", file=sys.stderr, flush=True),
                    on_change=lambda event, changed, gone: emit(event=event, set=changed, gone=gone))
    if config.source:
        emit(event=config.event, source=config.source, age=config.age, set=config.all(), gone=[])
    # A signal also stops it cleanly and notifies the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        config.run()
    finally:
        config.stop()


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        pass
