"""A reader or writer of the staleness benchmark, with the asyncio forms of the README's calls.

bench/staleness/src/channel.rs describes the protocol.
"""

import asyncio
import itertools
import socket

import weft_mesh as weft

rows = weft.Cache("rows")

connection = socket.socket(fileno=0)
ids = itertools.count()
queries: dict[str, asyncio.Future[str]] = {}
requests: dict[asyncio.Task[None], str] = {}
output: asyncio.StreamWriter


async def query(verb: str, row: int) -> str:
    number = str(next(ids))
    queries[number] = asyncio.get_running_loop().create_future()
    output.write(f"{number} {verb} {row}\n".encode())
    return await queries[number]


@rows.cached(key="{row}")
async def version(row: int) -> str:
    return await query("load", row)


async def write(row: int) -> None:
    async with version.changing(row=row) as change:
        try:
            await query("update", row)
        except OSError as error:
            if str(error) == "refused":
                change.cancel()
            raise


async def handle(verb: str, argument: str) -> str:
    match verb:
        case "read":
            return await version(int(argument))
        case "write":
            await write(int(argument))
        case "invalidate":
            await version.invalidate_async(row=int(argument))
        case "cancel":
            for task, request in requests.items():
                if request == "write":
                    task.cancel()
    return ""


async def respond(number: str, verb: str, argument: str) -> None:
    try:
        response = f"ok {await handle(verb, argument)}"
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001
        response = f"error {error}".replace("\n", " ")
    output.write(f"{number} {response}\n".encode())


async def main() -> None:
    global output
    lines, output = await asyncio.open_unix_connection(sock=connection)
    async for line in lines:
        number, verb, text = line.decode().removesuffix("\n").split(" ", 2)
        if verb not in ("ok", "error"):
            task = asyncio.create_task(respond(number, verb, text))
            requests[task] = verb
            task.add_done_callback(requests.pop)
        elif (result := queries.pop(number)).cancelled():
            continue
        elif verb == "ok":
            result.set_result(text)
        else:
            result.set_exception(OSError(text))


asyncio.run(main())
