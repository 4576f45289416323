"""Prints the reasons of the pods' Events, oldest first, as JupyterHub's KubeSpawner reads them."""

import asyncio

from kubespawner.clients import load_config  # type: ignore[import-not-found]
from kubespawner.spawner import EventReflector  # type: ignore[import-not-found]


async def main() -> None:
    load_config()
    reflector = EventReflector(namespace="default")
    await reflector.start()
    for event in reflector.events:
        print(event["reason"])


asyncio.run(main())
