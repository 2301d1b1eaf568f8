"""Tools that use Django's ORM from every kind of thread."""

# mypy: ignore-errors
import asyncio
import json
import os
import threading
from collections.abc import Iterator

import anyio
import django
from django.conf import settings
from django.db import models

from snakepit import durable, tool
from tests.support.waiting import WAIT_S

DATABASE = {
    "ENGINE": "django.db.backends.postgresql",
    "HOST": os.environ["DATABASE_FOLDER"],
    "NAME": "postgres",
    "USER": "postgres",
}
settings.configure(DATABASES={"default": DATABASE | json.loads(os.environ.get("DATABASE_SETTINGS", "{}"))})
django.setup()


class Role(models.Model):
    rolname = models.TextField(primary_key=True)

    class Meta:
        app_label = "catalog"
        db_table = "pg_roles"


ADMINS = Role.objects.filter(rolname="postgres")
ADMINS.count()


@tool
def plain() -> int:
    return ADMINS.count()


@durable(idle_timeout_s=WAIT_S)
def generator() -> Iterator[int]:
    yield ADMINS.count()


@tool
async def in_thread() -> int:
    return await asyncio.to_thread(ADMINS.count)


@tool
async def in_anyio_thread() -> int:
    return await anyio.to_thread.run_sync(ADMINS.count)


@tool
async def async_orm() -> int:
    return len([role async for role in ADMINS.aiterator(chunk_size=1)])


_everyone = threading.Barrier(50, timeout=WAIT_S)


@tool
async def meet_in_anyio_thread() -> int:
    return await anyio.to_thread.run_sync(_everyone.wait)
