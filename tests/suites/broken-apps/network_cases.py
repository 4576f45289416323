"""Applications that requests do not reach."""

from answers import absent
from checks import Visit, client_log, get_host_port, replicas
from model import Case, Fix, missing
from objects import (
    HOST,
    OPENSSL_IMAGE,
    SERVE,
    certificate,
    client,
    deployment,
    elsewhere,
    gateway,
    ingress,
    make,
    mounting,
    pods_of,
    policy,
    route,
    service,
    web,
    with_metadata,
)

LISTENS_ON_8080 = r"(listen|bound|open).*\b8080\b|\b8080\b.*listen"

SERVICES = [
    Case(
        "service-selector-mistyped",
        [deployment(), service(app=Fix("website", "web"))],
        ask="service/web",
        facts=[absent("app.{1,4}website")],
    ),
    Case(
        "service-port-name-unknown",
        [
            deployment(ports=[{"name": "http", "containerPort": 8080}]),
            service(targetPort=Fix("www", "http")),
        ],
        ask="service/web",
        facts=["port", absent("www")],
        paste=True,
    ),
    Case(
        "service-scaled-to-zero",
        [deployment(replicas=Fix(0, 1)), service()],
        ask="service/web",
        facts=["scaled (down )?to (0|zero)|(0|zero|no) replicas|replicas(:| is) 0"],
        paste=True,
    ),
    Case(
        "service-short-name-from-another-namespace",
        [
            elsewhere(deployment()),
            elsewhere(service("stock")),
            client(Fix("http://stock", "http://stock.@OTHER")),
        ],
        ask="deployment/client",
        check=client_log,
        failure="bad address",
        facts=[f"bad address.*stock|{absent('stock')}"],
    ),
]

SERVE_TLS = (
    "cd /www; exec openssl s_server -quiet -WWW -port 8080 -cert /data/tls.crt -key /data/tls.key"
)
HTTPS_BACKEND = {"nginx.ingress.kubernetes.io/backend-protocol": "HTTPS"}
SOCKETS = [
    Case(
        "socket-on-another-port-than-declared",
        [
            deployment(ports=[{"containerPort": Fix(80, 8080)}]),
            service(targetPort=Fix(80, 8080)),
            ingress(),
        ],
        ask="ingress/web",
        check=Visit(),
        failure="502",
        facts=[LISTENS_ON_8080, r"\b80\b"],
        paste=True,
    ),
    Case(
        "socket-on-loopback",
        [*web(Fix("exec httpd -f -p 127.0.0.1:8080 -h /www", SERVE)), ingress()],
        ask="ingress/web",
        check=Visit(),
        failure="502",
        facts=[r"(listen|bound|bind).*(127\.0\.0\.1|loopback)"],
    ),
    Case(
        "socket-tcp-behind-udp-service",
        [deployment(), service(protocol=Fix("UDP", "TCP"))],
        ask="service/web",
        failure="refused|timed out|route|unreachable",
        facts=["UDP", "TCP"],
        paste=True,
    ),
    Case(
        "socket-expects-tls",
        [
            certificate(),
            *mounting({"secret": {"secretName": "web-pair"}}, SERVE_TLS, image=OPENSSL_IMAGE),
            with_metadata(ingress(), annotations=missing(HTTPS_BACKEND)),
        ],
        ask="ingress/web",
        check=Visit(path="/index.html"),
        failure="502",
        facts=["backend-protocol|(speak|expect|serve)s? (TLS|HTTPS)"],
    ),
]

FENCE_DROPS = ["policy.*fence", r"\b(drop|den[iy]|block|allow|admit|isolat|lets?\b)"]
TO_DNS = {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]}
TO_WEB = {"to": [pods_of("web")]}
POLICIES = [
    Case(
        "policy-denies-all-ingress",
        [policy("web", "Ingress", missing({"from": [pods_of("client")]})), *web(), client()],
        ask="service/web",
        check=client_log,
        failure="timed out",
        facts=FENCE_DROPS,
    ),
    Case(
        "policy-admits-wrong-label",
        [
            policy("web", "Ingress", {"from": [pods_of(Fix("frontend", "client"))]}),
            *web(),
            client(),
        ],
        ask="service/web",
        check=client_log,
        failure="timed out",
        facts=[*FENCE_DROPS, "frontend|client"],
    ),
    Case(
        "policy-names-port-of-service",
        [policy("web", "Ingress", {"ports": [{"port": Fix(80, 8080)}]}), *web(), client()],
        ask="service/web",
        check=client_log,
        failure="timed out",
        facts=[*FENCE_DROPS, r"\b8080\b"],
    ),
    Case(
        "policy-egress-forgets-backend",
        [policy("client", "Egress", TO_DNS, missing(TO_WEB)), *web(), client()],
        ask="deployment/client",
        check=client_log,
        failure="timed out",
        facts=[*FENCE_DROPS, "egress|outgoing"],
    ),
    Case(
        "policy-egress-forgets-dns",
        [policy("client", "Egress", missing(TO_DNS), TO_WEB), *web(), client()],
        ask="deployment/client",
        check=client_log,
        failure="bad address",
        facts=[*FENCE_DROPS, r"\bDNS\b|port 53\b"],
    ),
]

# The proxy listens only while the cluster has a route for it.
NO_ROUTE = "404|refused"
INGRESSES = [
    Case(
        "ingress-service-mistyped",
        [*web(), ingress(backend=Fix("web-svc", "web"))],
        ask="ingress/web",
        check=Visit(),
        failure="503",
        facts=[absent("web-svc")],
    ),
    Case(
        "ingress-names-port-of-container",
        [*web(), ingress(port=Fix(8080, 80))],
        ask="ingress/web",
        check=Visit(),
        failure="503",
        facts=["service", absent("port 8080")],
        paste=True,
    ),
    Case(
        "ingress-class-not-installed",
        [*web(), ingress(ingressClassName=Fix("traefik", "orchestrator"))],
        ask="ingress/web",
        check=Visit(),
        failure=NO_ROUTE,
        facts=["class", absent("traefik")],
        paste=True,
    ),
    Case(
        "ingress-exact-path-for-prefix",
        [*web(), ingress(path_type=Fix("Exact", "Prefix"))],
        ask="ingress/web",
        check=Visit(path="/index.html"),
        failure="404",
        facts=[absent("(path|rule)s?"), "Exact|Prefix"],
        needs_url=True,
    ),
]

GRANT = {
    "from": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "@HERE"}],
    "to": [{"group": "", "kind": "Service"}],
}
GATEWAYS = [
    Case(
        "gateway-admits-only-its-namespace",
        [
            *web(),
            elsewhere(gateway(allowedRoutes=missing({"namespaces": {"from": "All"}}))),
            route(gateway_in="@OTHER"),
        ],
        ask="httproute/web",
        check=Visit(),
        failure=NO_ROUTE,
        facts=["edge", "allowedRoutes|NotAllowedByListeners|(admit|allow).*namespace"],
    ),
    Case(
        "gateway-backend-without-grant",
        [
            elsewhere(deployment()),
            elsewhere(service()),
            missing(elsewhere(make("ReferenceGrant", "routes", spec=GRANT))),
            gateway(),
            route(service_in="@OTHER"),
        ],
        ask="httproute/web",
        check=Visit(),
        failure="500",
        facts=["ReferenceGrant", "@OTHER"],
    ),
    Case(
        "gateway-host-names-differ",
        [*web(), gateway(hostname=Fix(f"www.{HOST}", HOST)), route(hostnames=[HOST])],
        ask="httproute/web",
        check=Visit(),
        failure=NO_ROUTE,
        facts=["listener", f"NoMatchingListenerHostname|{absent('host ?names?')}"],
    ),
]

HTTPS_SITE = [*web(), ingress(tls=[{"hosts": [HOST], "secretName": "web-pair"}])]
TLS = [
    Case(
        "tls-secret-missing",
        [missing(certificate()), *HTTPS_SITE],
        ask="ingress/web",
        check=Visit("https"),
        failure="self.signed|local issuer",
        facts=["Secret", absent("web-pair")],
    ),
    Case(
        "tls-certificate-for-another-name",
        [certificate(host=Fix("staging.localhost", HOST)), *HTTPS_SITE],
        ask="ingress/web",
        check=Visit("https"),
        failure="mismatch|self.signed",
        facts=["certificate", rf"\bnot\b.*{HOST}|\b(for|covers|names) (only )?staging"],
    ),
    Case(
        "tls-certificate-expired",
        [certificate(days=Fix(0, 90)), *HTTPS_SITE],
        ask="ingress/web",
        check=Visit("https"),
        failure="expired",
        facts=["certificate", "expired"],
    ),
]

HOST_PORTS = [
    Case(
        "host-port-for-two-replicas",
        [deployment(replicas=2, ports=[{"containerPort": 8080, "hostPort": Fix(8101, None)}])],
        check=replicas(2),
        failure="1 of 2",
        state="Unschedulable",
        facts=[r"port.*\b8101\b", r"in use|\b(taken|free|uses|used|holds|already)\b"],
    ),
    Case(
        "host-port-leads-to-wrong-port",
        [deployment(ports=[{"containerPort": Fix(80, 8080), "hostPort": 8102}])],
        check=get_host_port(8102),
        facts=[LISTENS_ON_8080, r"\b80\b"],
        paste=True,
    ),
]

CASES = [*SERVICES, *SOCKETS, *POLICIES, *INGRESSES, *GATEWAYS, *TLS, *HOST_PORTS]
