"""The sites under test, once as Ingresses and once as ingress-nginx would configure nginx."""

import base64
import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from cluster import NODE_ADDRESS
from kubeapi import DEFAULT, Json, manifest

# Nothing listens at "refusing". A call to "goaway" or "watch" must not disturb those to "grpc".
HTTP1_PORTS = {"web": 9001, "app": 9002, "admin": 9003, "auth": 9004, "odd": 9005, "trio": 9006}
HTTP2_PORTS = {"grpc": 9011, "goaway": 9012, "watch": 9013}
PORTS = {**HTTP1_PORTS, **HTTP2_PORTS, "refusing": 9021}
# "trio" has two more endpoints: one refuses, and one accepts and is silent.
DEAD_PORT = 9022
HUNG_PORT = 9023

AUTH_HOST = "backends.default.svc"
AUTH = {
    "auth-url": f"http://{AUTH_HOST}:{PORTS['auth']}/check",
    "auth-response-headers": "X-User,Authorization",
}
OFFICE = {"allowlist-source-range": "192.0.2.0/24"}
PASSWORD = {"auth-type": "basic", "auth-secret": "passwords", "auth-realm": "staff"}
PASSWORD_FILE = "ann:{SHA}" + base64.b64encode(hashlib.sha1(b"secret").digest()).decode()
TLS_HOST = "secure.test"


@dataclass(frozen=True)
class Rule:
    host: str
    path: str = "/"
    backend: str = "web"
    annotations: dict[str, str] = field(default_factory=dict)
    path_type: str = "Prefix"


def regex_rule(host: str, path: str, annotations: dict[str, str]) -> Rule:
    return Rule(host, path, "app", {"use-regex": "true", **annotations}, "ImplementationSpecific")


RULES = (
    Rule("", "/h2spec"),
    Rule("site.test"),
    Rule("site.test", "/app", "app"),
    Rule("site.test", "/app/users", "admin", path_type="Exact"),
    Rule("site.test", "/public", "app", path_type="ImplementationSpecific"),
    Rule("site.test", "/admin", "admin", OFFICE),
    Rule("site.test", "/c++/private", "admin", OFFICE, "ImplementationSpecific"),
    Rule("*.wild.test", backend="app"),
    Rule("exact.wild.test", backend="admin"),
    Rule("auth.test", annotations=AUTH),
    Rule("password.test", annotations=PASSWORD),
    Rule("rewrite.test"),
    regex_rule("rewrite.test", "/app(/|$)(.*)", {"rewrite-target": "/v2/$2"}),
    Rule("lookahead.test"),
    regex_rule("lookahead.test", "/admin/(?!health).*", OFFICE),
    Rule(TLS_HOST),
    Rule("small.test", annotations={"proxy-body-size": "16k"}),
    Rule("large.test", annotations={"proxy-body-size": "64m"}),
    Rule("large.test", "/private", annotations={"proxy-body-size": "64m", **AUTH}),
    Rule("odd.test", backend="odd"),
    Rule("impatient.test", annotations={"proxy-read-timeout": "2", "proxy-send-timeout": "2"}),
    Rule("trio.test", "/", "trio", {"proxy-read-timeout": "5"}),
    Rule("refusing.test", backend="refusing"),
    *(Rule(f"{name}.test", "/", name, {"backend-protocol": "GRPC"}) for name in HTTP2_PORTS),
    # The last one: once it is served, all are.
    Rule("visitor.test", backend="app"),
)


def objects(home: Path) -> Iterator[tuple[str, Json]]:
    """Each object, after the path of its collection."""
    ports = [{"name": name, "port": port} for name, port in PORTS.items()]
    subsets = [{"addresses": [{"ip": NODE_ADDRESS}], "ports": ports}]
    for port in DEAD_PORT, HUNG_PORT:
        subsets.append({**subsets[0], "ports": [{"name": "trio", "port": port}]})
    yield f"{DEFAULT}/services", manifest("Service", "backends", spec={"ports": ports})
    yield f"{DEFAULT}/endpoints", manifest("Endpoints", "backends", subsets=subsets)

    pair = {name: (home / name).read_text() for name in ("tls.crt", "tls.key")}
    yield f"{DEFAULT}/secrets", manifest("Secret", "tls", type="kubernetes.io/tls", stringData=pair)
    yield f"{DEFAULT}/secrets", manifest("Secret", "passwords", stringData={"auth": PASSWORD_FILE})

    for nth, rule in enumerate(RULES):
        yield "/apis/networking.k8s.io/v1/namespaces/default/ingresses", ingress(f"r{nth}", rule)


def ingress(name: str, rule: Rule) -> Json:
    backend = {"service": {"name": "backends", "port": {"name": rule.backend}}}
    paths = [{"path": rule.path, "pathType": rule.path_type, "backend": backend}]
    spec = {
        "ingressClassName": "orchestrator",
        "rules": [{"host": rule.host, "http": {"paths": paths}}],
        "tls": [{"hosts": [TLS_HOST], "secretName": "tls"}] if rule.host == TLS_HOST else [],
    }
    annotations = {f"nginx.ingress.kubernetes.io/{k}": v for k, v in rule.annotations.items()}
    return {"metadata": {"name": name, "annotations": annotations}, "spec": spec}


COMMON_HEADERS = {
    "X-Request-ID": "$given_or_new_id",
    "X-Real-IP": "$remote_addr",
    "X-Forwarded-For": "$remote_addr",
}
BACKEND_HEADERS = {
    **COMMON_HEADERS,
    **dict.fromkeys(["Host", "X-Forwarded-Host"], "$given_host"),
    **dict.fromkeys(["X-Forwarded-Proto", "X-Forwarded-Scheme", "X-Scheme"], "$scheme"),
    "X-Forwarded-Port": "$server_port",
    "X-Original-Forwarded-For": "$http_x_forwarded_for",
    "X-Original-Forwarded-Host": "$http_x_forwarded_host",
    "Upgrade": "$http_upgrade",
    "Connection": "$upgrade_or_nothing",
    "Proxy": "",
}
AUTH_HEADERS = {
    **COMMON_HEADERS,
    **dict.fromkeys(["Content-Length", "X-Forwarded-Proto"], ""),
    "Host": AUTH_HOST,
    "X-Original-URL": "$scheme://$http_host$request_uri",
    "X-Original-Method": "$request_method",
    "X-Auth-Request-Redirect": "$request_uri",
    "X-Sent-From": "nginx-ingress-controller",
}
DIRECTIVES = {
    "allowlist-source-range": "allow {}; deny all;",
    "auth-realm": "auth_basic {}; auth_basic_user_file passwords;",
    "auth-url": "auth_request /_auth; auth_request_set $new_cookie $upstream_http_set_cookie;"
    " add_header Set-Cookie $new_cookie;",
    "proxy-body-size": "client_max_body_size {};",
    "proxy-read-timeout": "proxy_read_timeout {}s;",
    "proxy-send-timeout": "proxy_send_timeout {}s;",
    "rewrite-target": 'rewrite "(?i){path}" {} break;',
}


def set_headers(module: str, headers: dict[str, str]) -> Iterator[str]:
    return (f'{module}_set_header {name} "{value}";' for name, value in headers.items())


def nginx_sites(address: str) -> Iterator[str]:
    """The lines that nginx.conf includes."""
    for name, port in PORTS.items():
        ports = [port, DEAD_PORT, HUNG_PORT] if name == "trio" else [port]
        servers = " ".join(f"server {NODE_ADDRESS}:{one} max_fails=0;" for one in ports)
        yield f"upstream {name} {{ {servers} keepalive 320; }}"
    yield f"server {{ listen {address}:80 backlog=4096;"
    yield f"listen {address}:443 ssl http2 backlog=4096;"
    yield "location /h2spec { proxy_pass http://web; } location / { return 404; } }"

    for host in dict.fromkeys(rule.host for rule in RULES if rule.host):
        # nginx's own wildcard would match several labels.
        pattern = host.replace(".", r"\.").replace("*", r"[\w-]+")
        yield f"server {{ listen {address}:80; listen {address}:443;"
        yield f"server_name ~^{pattern}$;" if "*" in host else f"server_name {host};"
        yield "location = /_auth { internal; client_max_body_size 0; proxy_pass_request_body off;"
        yield from set_headers("proxy", AUTH_HEADERS)
        yield "proxy_pass http://auth/check; }"
        for rule in (rule for rule in RULES if rule.host == host):
            for match in location_matches(rule):
                yield from (f"location {match} {{", *location(rule), "}")
        yield "}"


def location_matches(rule: Rule) -> list[str]:
    if "use-regex" in rule.annotations:
        return [f'~* "^{rule.path}"']
    if rule.path_type == "Prefix" and rule.path != "/":
        return [f"{rule.path}/", f"= {rule.path}"]
    return [f"= {rule.path}" if rule.path_type == "Exact" else rule.path]


def location(rule: Rule) -> Iterator[str]:
    for name, value in rule.annotations.items():
        yield DIRECTIVES.get(name, "").format(value, path=rule.path)
    if rule.host == TLS_HOST:
        yield "if ($scheme = http) { return 308 https://$host$request_uri; }"
        yield "add_header Strict-Transport-Security $hsts always;"

    headers = dict(BACKEND_HEADERS)
    if "auth-type" in rule.annotations:
        headers["Authorization"] = ""
    for name in filter(None, rule.annotations.get("auth-response-headers", "").split(",")):
        variable = name.lower().replace("-", "_")
        headers[name] = f"$granted_{variable}"
        yield f"auth_request_set $granted_{variable} $upstream_http_{variable};"

    module, scheme = ("grpc", "grpc") if rule.backend in HTTP2_PORTS else ("proxy", "http")
    yield from set_headers(module, headers)
    yield f"{module}_pass {scheme}://{rule.backend};"
