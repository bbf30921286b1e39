"""Each caller gets its own Django model or response, Flask response or Starlette response."""

import asyncio
import collections
import copy
import gc
import io
import sys
import threading
import types
import weakref

import flask
import pytest
from django.conf import settings
from django.core.paginator import Paginator
from django.db import connection, models
from django.http import (
    FileResponse,
    HttpResponse,
    HttpResponseRedirect,
    JsonResponse,
    StreamingHttpResponse,
)
from django.template import engines
from django.template.response import TemplateResponse
from django.test import Client, RequestFactory, override_settings
from django.test.utils import CaptureQueriesContext
from django.urls import path
from django.utils.functional import SimpleLazyObject
from django.views.generic import TemplateView
from fastapi import BackgroundTasks, FastAPI
from pydantic import BaseModel
from starlette import responses
from werkzeug.local import LocalProxy

import weft_mesh as weft
from django_support import databases
from support import worker

Pair = collections.namedtuple("Pair", "first second")


class Author(models.Model):
    name = models.TextField()
    profile = models.JSONField(default=dict)
    photo = models.FileField()

    class Meta:
        app_label = "copies"


class Book(models.Model):
    title = models.TextField()
    author = models.ForeignKey(Author, models.CASCADE)

    class Meta:
        app_label = "copies"


class Settings(BaseModel):
    colours: list[str]


@pytest.fixture(autouse=True)
def _joined(_private_mesh):
    assert weft.ready()


@pytest.fixture
def _library(tmp_path):
    with databases(tmp_path):
        with connection.schema_editor() as editor:
            editor.create_model(Author)
            editor.create_model(Book)
        author = Author.objects.create(id=1, name="Ada", profile={"tags": []}, photo="ada.png")
        Book.objects.create(id=1, title="Notes", author=author)
        yield


@pytest.fixture
def templates():
    options = {"context_processors": ["django.template.context_processors.request"]}
    backend = {"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": options}
    with override_settings(TEMPLATES=[backend]):
        yield engines["django"].from_string


def calls(cache, loader):
    """Yields the results of a miss and two hits, so that a test can change each before the next."""
    for _ in range(3):
        yield cache.get_or_load("key", loader)
    assert (cache.stats().misses, cache.stats().hits) == (1, 2)


def sign_in(get_response):
    """Middleware that saves the session of a member."""

    def middleware(request):
        if name := request.GET.get("member"):
            request.session["member"] = name
        return get_response(request)

    return middleware


def test_django_visitors_do_not_get_a_members_session(cache, monkeypatch):
    @cache.cached(key="prices:{plan}")
    def prices(request, plan):
        return HttpResponse(f"prices of {plan}")

    urls = types.ModuleType("urls")
    urls.urlpatterns = [
        path("prices/<plan>", prices),
        path("me", lambda request: HttpResponse(request.session.get("member", "anonymous"))),
    ]
    # Django cannot restore an empty key after an override.
    monkeypatch.setitem(vars(settings._wrapped), "SECRET_KEY", "test")
    with override_settings(
        ALLOWED_HOSTS=["testserver"],
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware", f"{__name__}.sign_in"],
        ROOT_URLCONF=urls,
        SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    ):

        def visit(query=""):
            client = Client()
            assert client.get(f"/prices/basic{query}").content == b"prices of basic"
            return client.get("/me").content

        # The member causes the miss, and then gets a hit.
        for _ in range(2):
            assert visit("?member=ada") == b"ada"
            assert [visit() for _ in range(20)] == [b"anonymous"] * 20
    assert cache.stats().misses == 1


@pytest.mark.parametrize("option", [None, True])
@pytest.mark.parametrize(
    "create",
    [lambda: HttpResponse("a"), lambda: JsonResponse({}), lambda: HttpResponseRedirect("/next")],
)
def test_django_response_is_copied(new_cache, create, option):
    def view():
        response = create()
        response.set_cookie("theme", "dark", httponly=True)
        return response

    expected = view()
    for response in calls(new_cache(copy=option), view):
        assert type(response) is type(expected)
        assert response.serialize() == expected.serialize()
        assert response.cookies.output() == expected.cookies.output()
        response["Vary"] = "Cookie"
        response.write("more")
        response.set_cookie("theme", "light")
        response.set_cookie("session", "secret")


@pytest.mark.parametrize("option", [None, True])
@pytest.mark.parametrize("is_method", [False, True])
def test_template_response_is_rendered_for_its_own_request(new_cache, templates, option, is_method):
    cache, template = new_cache(copy=option), templates("{{ request.GET.name }} {{ notes }}")

    @cache.cached(key="function")
    def view(request):
        return TemplateResponse(request, template, {"notes": []})

    class View(types.SimpleNamespace):
        @cache.cached(key="method")
        def get(self):
            return view.__wrapped__(self.request)

    for name in ("ada", "bob", "eve"):
        request = RequestFactory().get("/", {"name": name})
        response = View(request=request).get() if is_method else view(request)
        response.context_data["notes"].append(1)
        assert response.render().content.decode() == f"{name} [1]"
    assert cache.stats().hits == 2


def test_template_response_has_a_view_with_the_callers_request(cache, templates):
    class View(TemplateView):
        def get_template_names(self):
            return templates("{{ view.request.GET.name }}")

    view = cache.cached(key=lambda _: "view")(View.as_view())
    for name in ("ada", "bob", "eve"):
        assert view(RequestFactory().get("/", {"name": name})).render().content.decode() == name
    assert cache.stats().hits == 2


def test_template_response_for_a_request_that_is_no_argument_is_not_stored(cache, templates):
    template, requests = templates("{{ request.GET.name }}"), []
    view = cache.cached(key="view")(lambda: TemplateResponse(requests[-1], template))
    for name in ("ada", "bob"):
        requests.append(RequestFactory().get("/", {"name": name}))
        assert view().render().content.decode() == name
    assert cache.stats().not_stored == {"value": 2}


def test_cache_does_not_keep_the_loading_request(cache, templates):
    view = cache.cached(key="view")(lambda request: TemplateResponse(request, templates("")))
    view(request := RequestFactory().get("/"))
    reference = weakref.ref(request)
    del request
    gc.collect()
    assert (reference(), cache.stats().fills) == (None, 1)


@pytest.mark.parametrize(
    ("is_method", "accept", "hits"),
    [(True, "text/html", 1), (False, "text/html", 0), (False, "application/json", 1)],
)
def test_rest_framework_page_is_rendered_for_its_own_request(
    cache, templates, is_method, accept, hits
):
    from rest_framework import renderers, response, views

    class Page(renderers.TemplateHTMLRenderer):
        def resolve_template(self, _names):
            return templates("{{ request.GET.name }}")

    class View(views.APIView):
        authentication_classes = permission_classes = ()
        renderer_classes = (Page, renderers.JSONRenderer)

        def get(self, request):
            return response.Response({}, template_name="page")

        def perform_authentication(self, request):
            """The default needs Django's `auth` application."""

    view, cached = View.as_view(), cache.cached(key=lambda *_: "page")
    if is_method:
        View.get = cached(View.get)
    else:
        view = cached(view)
    for name in ("ada", "bob"):
        content = view(RequestFactory().get("/", {"name": name}, HTTP_ACCEPT=accept)).render()
        assert content.content.decode() == (name if "html" in accept else "{}")
    assert cache.stats().hits == hits


@pytest.mark.usefixtures("_library")
def test_rest_framework_response_is_rendered_for_each_caller(cache):
    from rest_framework import renderers, response, serializers, views

    class Serializer(serializers.Serializer):
        name = serializers.CharField()

    class View(views.APIView):
        authentication_classes = permission_classes = ()
        renderer_classes = (renderers.JSONRenderer,)

        @cache.cached(key="authors")
        def get(self, request):
            return response.Response(Serializer(Author.objects.all(), many=True).data)

        def perform_authentication(self, request):
            """The default needs Django's `auth` application."""

    for indent in (1, 2, 3):
        request = RequestFactory().get("/", HTTP_ACCEPT=f"application/json; indent={indent}")
        result = View.as_view()(request).render()
        assert f'\n{"  " * indent}"name": "Ada"' in result.content.decode()
        assert isinstance(result.data.serializer.child, Serializer)
        result.data[0]["name"] = "changed"
    assert cache.stats().hits == 2


def test_flask_visitors_do_not_get_a_members_session(cache):
    app = flask.Flask(__name__)
    app.secret_key = "test"
    app.get("/me", endpoint="me")(lambda: flask.session.get("member", "anonymous"))

    @app.before_request
    def sign_in():
        if name := flask.request.args.get("member"):
            flask.session["member"] = name

    @app.get("/prices")
    @cache.cached
    def prices():
        return flask.jsonify(basic=5), 201

    for member in ("ada", None, "bob", None):
        client = app.test_client()
        response = client.get("/prices", query_string={"member": member})
        assert (response.status_code, response.json) == (201, {"basic": 5})
        assert client.get("/me").text == (member or "anonymous")
    assert cache.stats().hits == 3


def test_fastapi_callers_keep_their_headers_and_background_tasks(cache):
    app, done = FastAPI(), []

    @cache.cached
    async def page():
        response = responses.JSONResponse({"basic": 5})
        response.headers["x-plan"] = "basic"
        return response

    @app.get("/")
    async def endpoint(name: str, tasks: BackgroundTasks):
        tasks.add_task(done.append, name)
        (response := await page()).set_cookie(name, "secret")
        response.headers[f"x-{name}"] = "1"
        return response

    for name in (b"ada", b"bob", b"eve"):
        scope = {"type": "http", "method": "GET", "path": "/", "headers": []}
        sent = asyncio.Queue()
        asyncio.run(app(scope | {"query_string": b"name=" + name}, None, sent.put))
        headers = [(key, value.partition(b";")[0]) for key, value in sent.get_nowait()["headers"]]
        cookie = (b"set-cookie", name + b"=secret")
        assert headers[2:] == [(b"x-plan", b"basic"), cookie, (b"x-" + name, b"1")]
        assert sent.get_nowait()["body"] == b'{"basic":5}'
    assert (done, cache.stats().hits) == (["ada", "bob", "eve"], 2)


def test_starlette_background_tasks_are_copied(cache):
    done = []

    def view():
        (tasks := BackgroundTasks()).add_task(done.append, "view")
        return responses.Response(background=tasks)

    for response in calls(cache, view):
        response.background.add_task(done.append, "caller")
        asyncio.run(response.background())
    assert done == ["view", "caller"] * 3


@pytest.mark.parametrize("option", [None, True])
@pytest.mark.parametrize(
    "create",
    [
        lambda: StreamingHttpResponse([b"a"]),
        lambda: FileResponse(io.BytesIO(b"a")),
        lambda: flask.Response(it for it in [b"a"]),
        lambda: (responses.StreamingResponse([b"a"]), 200),
        lambda: TemplateResponse(None, "page.html", {"rows": zip("a", "b", strict=True)}),
    ],
)
def test_single_use_response_is_not_stored(new_cache, caplog, create, option):
    cache, response = new_cache(copy=option), create()
    assert cache.get_or_load("key", lambda: response) is response
    assert cache.stats().not_stored == {"value": 1}
    assert "only once" in caplog.text


@pytest.mark.usefixtures("_library")
@pytest.mark.parametrize("option", [None, True])
def test_model_is_copied_with_its_fields_and_relations(new_cache, option):
    def load():
        book = Book.objects.select_related("author").prefetch_related("author__book_set").get()
        book.author.settings = Settings(colours=[book.author.photo.name])
        return book

    for book in calls(new_cache(copy=option), load):
        with CaptureQueriesContext(connection) as queries:
            author, (sibling,) = book.author, book.author.book_set.all()
            assert (book.title, sibling.title, author.name) == ("Notes", "Notes", "Ada")
            assert (author.profile, author.settings.colours) == ({"tags": []}, ["ada.png"])
            assert sibling.author is author.photo.instance is author
        assert len(queries) == 0
        assert author.book_set.filter(title="Notes").count() == 1
        book.title = sibling.title = author.name = author.photo.name = "changed"
        author.profile["tags"].append("changed")
        author.settings.colours.clear()


@pytest.mark.usefixtures("_library")
def test_model_from_a_hit_loads_deferred_fields_and_is_saved(cache):
    *_, book = calls(cache, Book.objects.only("author").get)
    book.title += f" by {book.author.name}"
    book.save()
    assert Book.objects.get().title == "Notes by Ada"


@pytest.mark.parametrize(
    ("wrap", "unwrap"),
    [
        (lambda it: [1, it], lambda it: it[1]),
        (lambda it: Pair(1, it), lambda it: it.second),
        (lambda it: {it}, lambda it: next(iter(it))),
        (lambda it: frozenset([it]), lambda it: next(iter(it))),
        (lambda it: {it: 1}, lambda it: next(iter(it))),
        (lambda it: collections.OrderedDict(a=1, b=it), lambda it: it.popitem()[1]),
        (lambda it: collections.defaultdict(list, a=it), lambda it: it["b"] or it["a"]),
        (lambda it: {"a": [{}, ({"b": [it]},)]}, lambda it: it["a"][1][0]["b"].pop()),
    ],
)
def test_model_in_a_container_is_copied(cache, wrap, unwrap):
    for result in calls(cache, lambda: wrap(Author(id=1, name="Ada"))):
        assert type(result) is type(wrap(None))
        author = unwrap(result)
        assert author.name == "Ada"
        author.name = "changed"


@pytest.mark.usefixtures("_library")
@pytest.mark.parametrize("is_raw", [False, True])
@pytest.mark.parametrize(("is_lazy", "statements"), [(False, 1), (True, 2)])
def test_query_set_is_copied_and_hits_share_its_query(cache, is_raw, is_lazy, statements):
    def load():
        rows = Author.objects.raw("SELECT * FROM copies_author") if is_raw else Author.objects.all()
        assert is_lazy or len(rows) == 1
        return rows

    with CaptureQueriesContext(connection) as queries:
        for authors in calls(cache, load):
            assert [it.name for it in authors] == ["Ada"]
            authors[0].name = "changed"
    assert len(queries) == statements


@pytest.mark.usefixtures("_library")
def test_lazy_query_set_from_a_hit_is_an_ordinary_one(cache):
    with CaptureQueriesContext(connection) as queries:
        _, first, second = calls(cache, Author.objects.all)
        outer = [cache.get_or_load("outer", lambda: cache.get("key")) for _ in range(2)]
    assert len(queries) == 0
    assert not first.filter(name="Bob")
    for authors in (copy.deepcopy(first), first, copy.copy(second), *outer):
        assert [it.name for it in authors] == ["Ada"]
        authors[0].name = "changed"


def test_local_model_with_an_attribute_that_cannot_be_copied_is_cached(cache):
    class Local(Author):
        class Meta:
            app_label, proxy = "copies", True

    client = types.SimpleNamespace(pool=[], lock=threading.Lock())

    def load():
        author = Local(name="Ada")
        author.client, author.clients, author.describe = client, [client], lambda: "author"
        return author

    for author in calls(cache, load):
        assert (type(author), author.name, author.describe()) == (Local, "Ada", "author")
        assert author.client is author.clients.pop() is client
        author.name = "changed"


def test_long_chain_of_models_is_copied(cache):
    def load():
        author = None
        for _ in range(sys.getrecursionlimit()):
            author, author.mentor = Author(), author
        return author

    assert len({id(it.mentor) for it in list(calls(cache, load))}) == 3


def test_result_that_cannot_be_copied_is_returned_without_being_stored(cache, caplog):
    result = [Author()]
    for _ in range(sys.getrecursionlimit()):
        result = [result]
    assert cache.get_or_load("key", lambda: result) is result
    assert cache.stats().not_stored == {"value": 1}
    assert "is not cached" in caplog.text


def test_other_values_are_shared_and_not_evaluated(cache):
    cycle = [{"a": [1]}]
    cycle.append(cycle)
    lazy = [SimpleLazyObject(pytest.fail), LocalProxy(pytest.fail)]
    for key, value in enumerate([cycle, Settings(colours=[]), lazy, Author]):
        assert cache.get_or_load(key, lambda value=value: value) is cache.get(key) is value


@pytest.mark.parametrize("option", [None, True])
def test_values_beside_a_model_are_copied_only_on_request(new_cache, option):
    cache, other, lazy = new_cache(copy=option), Settings(colours=[]), SimpleLazyObject(pytest.fail)
    load = cache.cached(key="key")(lambda _request: (Author(), other, lazy))
    _, hit = (load(LocalProxy(pytest.fail)) for _ in range(2))
    assert hit[1] == other
    assert (hit[1] is other, hit[2] is lazy) == (not option, not option)


def test_copy_false_shares_models_and_responses(new_cache):
    first, *others = calls(new_cache(copy=False), lambda: (Author(), HttpResponse()))
    assert others[0] is others[1] is first


def test_miss_imports_no_framework(tmp_path):
    source = """
        import weft_mesh as weft
        assert weft.ready()
        weft.Cache("plain").get_or_load(1, lambda: [{"a": [object]}])
    """
    with worker(tmp_path, source) as process:
        modules = process("list(sys.modules)")
    assert not {"django", "sqlalchemy", "starlette", "werkzeug", "pickle"} & set(modules)


@pytest.mark.usefixtures("_library")
def test_page_of_models_is_copied(cache):
    first = cache.cached(lambda: Paginator(list(Book.objects.order_by("id")), 1).page(1))
    for _ in range(3):
        assert first()[0].title != "changed"
        first()[0].title = "changed"
    assert first.stats().hits == 5


@pytest.mark.parametrize("create", [HttpResponse, flask.Response, responses.Response])
def test_response_that_sets_a_cookie_is_reported(cache, caplog, create):
    cache.get_or_load("without", create)
    assert not caplog.text
    (response := create()).set_cookie("token", "secret")
    cache.get_or_load("with", lambda: response)
    assert "sets a cookie" in caplog.text
