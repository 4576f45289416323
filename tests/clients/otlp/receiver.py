"""An OTLP receiver on OpenTelemetry's own messages: prints each log record as a line of JSON.

    receiver.py PORT

It refuses its first request with 503, and every large one with 413.
"""

import gzip
import importlib
import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

BYTES_MAX = 50_000
service = importlib.import_module("opentelemetry.proto.collector.logs.v1.logs_service_pb2")


def print_records(body: bytes) -> None:
    for logs in service.ExportLogsServiceRequest.FromString(body).resource_logs:
        for record in (record for scope in logs.scope_logs for record in scope.log_records):
            attributes = [*logs.resource.attributes, *record.attributes]
            fields = {one.key: one.value.string_value for one in attributes}
            fields.update(
                body=record.body.string_value,
                time=record.time_unix_nano,
                severity=record.severity_number,
            )
            print(json.dumps(fields), flush=True)


class Receiver(BaseHTTPRequestHandler):
    has_refused = False

    def do_POST(self) -> None:
        body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
        if (self.path, self.headers["Content-Type"]) != ("/v1/logs", "application/x-protobuf"):
            self.send_response(404)
        elif not Receiver.has_refused:
            Receiver.has_refused = True
            self.send_response(503)
            self.send_header("Retry-After", "1")
        elif len(body) > BYTES_MAX:
            self.send_response(413)
        else:
            print_records(body)
            self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


if __name__ == "__main__":
    HTTPServer(("127.0.0.1", int(sys.argv[1])), Receiver).serve_forever()
