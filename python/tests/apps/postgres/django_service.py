"""The service in Django, with a database alias and a view for each isolation level."""

import contextlib
import os
from itertools import product

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connections, models, transaction
from django.http import HttpResponse
from django.urls import path
from psycopg import IsolationLevel

from apps.postgres.handler import PORTS, Handler, current, item, page
from apps.postgres.protocol import REPEATABLE_READ
from weft_mesh.django import invalidate_on_commit

ATOMIC_REQUESTS = "ATOMIC_REQUESTS" in os.environ


def database(server, **options):
    return {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": PORTS[server],
        "NAME": "postgres",
        "USER": "weft",
        "CONN_MAX_AGE": None,
        "ATOMIC_REQUESTS": ATOMIC_REQUESTS and server == "primary",
        "OPTIONS": options,
    }


def middleware(get_response):
    def respond(request):
        handler = DjangoHandler(request.body)
        request.path_info = f"/{handler.alias}"
        with handler.recording_outcome():
            assert get_response(request).status_code == 200
        return HttpResponse(handler.body())

    return respond


settings.configure(
    DATABASES={
        "default": database("primary"),
        "repeatable": database("primary", isolation_level=IsolationLevel.REPEATABLE_READ),
        "standby": database("standby"),
    },
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    MIDDLEWARE=[f"{__name__}.middleware"],
    ROOT_URLCONF=__name__,
)
application = get_wsgi_application()


class Item(models.Model):
    value = models.IntegerField()

    class Meta:
        app_label = "service"
        db_table = "items"


class DjangoHandler(Handler):
    @property
    def alias(self):
        return "repeatable" if self.request.isolation == REPEATABLE_READ else "default"

    def perform(self):
        with contextlib.ExitStack() as self.blocks:
            if self.request.isolation and not ATOMIC_REQUESTS:
                self.blocks.enter_context(transaction.atomic(self.alias))
            self.run()

    def query(self, key):
        alias = self.alias if key.server == "primary" else "standby"
        rows = Item.objects.using(alias).annotate(same=models.Func("value", function="same"))
        return rows.get(id=key.id).same

    def write(self, key, value):
        if value % 3 == 0:
            db = connections[self.alias]
            with db.cursor() if value % 6 else db.chunked_cursor() as cursor:
                cursor.execute("SELECT set_item(%s, %s)", [key.id, value])
                cursor.fetchall()
        else:
            Item(id=key.id, value=value).save(using=self.alias)

    def invalidate(self, *keys):
        for function, key in product((item, page), keys):
            invalidate_on_commit(function[key.delay_s], key=key, using=self.alias)

    def savepoint(self):
        self.savepoints.append(self.blocks.enter_context(contextlib.ExitStack()))
        self.savepoints[-1].enter_context(transaction.atomic(self.alias))

    def release(self):
        self.savepoints.pop().close()

    def undo(self):
        transaction.set_rollback(True, self.alias)
        self.release()


def view_without(alias):
    @transaction.non_atomic_requests(using=alias)
    def view(_request):
        current.get().perform()
        return HttpResponse()

    return view


urlpatterns = [
    path("default", view_without("repeatable")),
    path("repeatable", view_without("default")),
]
