"""A client of one member's JSON gateway, which keeps its connection and logs in when asked to."""

import base64
import contextlib
import http.client
import json
from collections.abc import Generator, Iterator

from kubeapi import Json

CLIENT_PORT = 21379
PEER_PORT = 21380
LOGIN_ERRORS = ("user name is empty", "invalid auth token", "revision of auth store is old")


class RequestError(Exception):
    """The member has refused a request, or has not answered."""


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def put(key: str, value: str = "", lease: int = 0) -> Json:
    return {"key": encode(key), "value": encode(value), "lease": str(lease)}


def compare_and_swap(request: Json, mod_revision: int) -> Json:
    compare = {"key": request["key"], "target": "MOD", "mod_revision": str(mod_revision)}
    return {"compare": [compare], "success": [{"request_put": request}]}


def login(user: str) -> Json:
    return {"name": user, "password": f"password of {user}"}


class Gateway:
    def __init__(self, address: str, timeout: float = 20) -> None:
        self.connection = http.client.HTTPConnection(address, CLIENT_PORT, timeout=timeout)
        self.headers: dict[str, str] = {}

    def close(self) -> None:
        # A restored etcd hangs on an old token, until its log has reached the index in it.
        self.headers = {}
        self.connection.close()

    def call(self, path: str, body: Json) -> Json:
        try:
            return self.call_once(path, body)
        except RequestError as error:
            if not any(text in str(error) for text in LOGIN_ERRORS):
                raise
        token = self.call_once("/v3/auth/authenticate", login("root"))["token"]
        self.headers = {"Authorization": token}
        return self.call_once(path, body)

    def call_once(self, path: str, body: Json | None) -> Json:
        with self.response(path, body) as response:
            return dict(json.load(response))

    def stream(self, path: str, body: Json) -> Generator[Json]:
        """Has a connection of its own, which ends with the iterator."""
        with contextlib.closing(Gateway(self.connection.host)) as own:
            # Logs in, and lets the member catch up.
            own.call("/v3/kv/range", {"key": encode("any")})
            with own.response(path, body) as response:
                for line in response:
                    message = json.loads(line)
                    if "result" not in message:
                        raise RequestError(f"{path}: {message}")
                    yield message["result"]

    @contextlib.contextmanager
    def response(self, path: str, body: Json | None) -> Iterator[http.client.HTTPResponse]:
        try:
            if body is None:
                self.connection.request("GET", path)
            else:
                self.connection.request("POST", path, json.dumps(body).encode(), self.headers)
            response = self.connection.getresponse()
            if response.status != 200:
                raise ConnectionError(response.read().decode().strip())
            yield response
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            self.close()
            raise RequestError(f"{path} at {self.connection.host}: {error}") from error
