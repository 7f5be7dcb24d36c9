"""A site with its sessions in Redis, and its users in the working directory. The arguments are the URL of Redis and the
port to serve."""

import sys
from wsgiref.simple_server import make_server

from django.conf import settings
from django.contrib import auth
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": sys.argv[1]}},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "users.sqlite3"}},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    ROOT_URLCONF=__name__,
    SECRET_KEY="only for tests",
    SESSION_COOKIE_AGE=600,
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)


def login(request):
    auth.login(request, auth.get_user_model().objects.get_or_create(username="ada")[0])
    return HttpResponse()


def logout(request):
    auth.logout(request)
    return HttpResponse()


def user(request):
    return HttpResponse(request.user.username or "anonymous")


urlpatterns = [path("login", login), path("logout", logout), path("user", user)]
application = get_wsgi_application()
call_command("migrate", verbosity=0)
make_server("127.0.0.1", int(sys.argv[2]), application).serve_forever()
