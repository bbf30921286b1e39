"""The SQLAlchemy service as an ASGI application, with `AsyncSession` over asyncpg."""

import asyncio
import os
import signal
from itertools import product

import asyncpg
from sqlalchemy import func, select, update
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from apps.postgres.handler import LOAD_S, Handler, cached, current, disconnect_at, loaded
from apps.postgres.sqlalchemy_service import Item, engines
from weft_mesh.sqlalchemy import invalidate_on_commit

PRIMARY, STANDBY = engines(create_async_engine, "asyncpg")


@cached
async def async_item(handler, key):
    value = await handler.query(key)
    await asyncio.sleep(LOAD_S)
    return loaded(value)


@cached
async def async_page(handler, key):
    return loaded((await async_item[key.delay_s](handler, key))["value"])


class AsyncHandler(Handler):
    async def perform(self):
        self.rows = []
        async with AsyncSession(PRIMARY[self.request.isolation]) as self.session:
            for operation, arguments in self.steps():
                await operation(*arguments)
            if self.request.isolation:
                await self.session.commit()

    async def read(self, key):
        self.record(*[await it[key.delay_s](self, key) for it in (async_page, async_item)])

    async def query(self, key):
        if key.server == "standby":
            async with STANDBY.connect() as connection:
                return await connection.scalar(select(Item.value).filter_by(id=key.id))
        self.rows.append(row := await self.session.get(Item, key.id))
        return row.value

    async def write(self, key, value):
        if value % 3 == 0:
            await self.session.flush()
            (await self.session.execute(select(func.set_item(key.id, value)))).one()
            self.session.expire_all()
        elif value % 2:
            (await self.session.get(Item, key.id)).value = value
        else:
            await self.session.execute(update(Item).filter_by(id=key.id).values(value=value))

    async def invalidate(self, *keys):
        for function, key in product((async_item, async_page), keys):
            invalidate_on_commit(self.session, function[key.delay_s], key=key)

    async def savepoint(self):
        self.savepoints.append(await self.session.begin_nested())

    async def release(self):
        await self.savepoints.pop().commit()

    async def undo(self):
        await self.savepoints.pop().rollback()
        self.session.expire_all()

    async def pause(self, gate):
        await asyncio.to_thread(super().pause, gate)


async def application(scope, receive, send):
    if scope["type"] != "http":
        return
    messages = [await receive()]
    while messages[-1].get("more_body"):
        messages.append(await receive())
    handler = AsyncHandler(b"".join(message["body"] for message in messages))
    with handler.recording_outcome():
        task = asyncio.create_task(handler.perform())
        if handler.request.fault == "cancel":
            await handler.pause(handler.request.gate)
            await asyncio.wait_for(task, timeout=0)
        await task
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": handler.body()})


async def _commit_with_fault(transaction, commit=asyncpg.transaction.Transaction.commit):
    handler = current.get()
    if handler.request.fault == "kill":
        await handler.pause(handler.request.gate)
        await commit(transaction)
        os.kill(os.getpid(), signal.SIGKILL)
    if handler.request.fault == "disconnect":
        transport = transaction._connection._transport
        disconnect_at(handler.request.gate, transport.get_extra_info("socket").fileno())
    await commit(transaction)


asyncpg.transaction.Transaction.commit = _commit_with_fault
