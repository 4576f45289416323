"""A mirror of all registries, which serves the built images under their published names.

So manifests keep their images and pull policies. Every tag of a repository is the same image.
"""

import contextlib
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from addons.runner.build import MANIFEST, Build
from addons.runner.machines import LAPTOP, MIRROR_PORT


@contextlib.contextmanager
def serving(build: Build) -> Iterator[None]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            asked = re.match(r"/v2/(.+)/(?:manifests|blobs)/(sha256:\w+)?", self.path)
            if asked is None or asked[1] not in build.images:
                self.send_error(404)
                return
            digest = asked[2] or build.images[asked[1]].digest
            if not build.blob(digest).exists():
                self.send_error(404)
                return

            self.send_response(200)
            self.send_header("Content-Type", MANIFEST)
            self.send_header("Content-Length", str(build.blob(digest).stat().st_size))
            self.send_header("Docker-Content-Digest", digest)
            self.end_headers()
            if self.command == "GET":
                with build.blob(digest).open("rb") as file, contextlib.suppress(ConnectionError):
                    self.connection.sendfile(file)

        do_HEAD = do_GET

        def log_message(self, *_: object) -> None:
            """Keeps requests out of the suite's output."""

    with ThreadingHTTPServer((LAPTOP, MIRROR_PORT), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
