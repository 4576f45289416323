"""A name server on the host's loopback, for which every name has the address 192.0.2.1."""

import socket

HEADER_BYTES = 12
# A response with one question and one answer.
FLAGS_AND_COUNTS = bytes.fromhex("8180 0001 0001 0000 0000")
# The question's name, type A, class IN, a minute to live, and four bytes.
ANSWER = bytes.fromhex("c00c 0001 0001 0000003c 0004") + socket.inet_aton("192.0.2.1")

with socket.socket(type=socket.SOCK_DGRAM) as server:
    server.bind(("127.0.0.53", 53))
    while True:
        query, client = server.recvfrom(4096)
        # The name ends with a zero, which type and class follow.
        question = query[HEADER_BYTES : query.index(0, HEADER_BYTES) + 5]
        server.sendto(query[:2] + FLAGS_AND_COUNTS + question + ANSWER, client)
