"""Migrates Wagtail, publishes and moves pages, and searches them, in its admin too."""

import os

import django
from django.conf import settings
from django.core.management import call_command
from django.urls import include, path

settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    STATIC_URL="/static/",
    WAGTAIL_SITE_NAME="Harbour",
    WAGTAIL_ENABLE_UPDATE_CHECK=False,
    WAGTAILADMIN_BASE_URL="http://testserver",
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}},
    INSTALLED_APPS=[f"wagtail{name}" for name in (".users", ".documents", ".images", ".search", ".admin", "")]
    + ["taggit", *(f"django.contrib.{name}" for name in "auth contenttypes sessions messages staticfiles postgres".split())],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware", "django.contrib.auth.middleware.AuthenticationMiddleware"],
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {"context_processors": ["django.template.context_processors.request"]},
        }
    ],
)
django.setup()
urlpatterns = [path("admin/", include("wagtail.admin.urls")), path("", include("wagtail.urls"))]

from django.contrib.auth.models import User
from django.test import Client
from wagtail.models import Page
from wagtail.search.query import Phrase

call_command("migrate", verbosity=0)
home = Page.objects.get(depth=2)
for title in "Sailing boats", "The red boat sails at dawn", "Harbour fees":
    home.add_child(instance=Page(title=title)).save_revision().publish()
Page.objects.get(title="Harbour fees").move(Page.objects.get(title="Sailing boats"), pos="last-child")
call_command("update_index", verbosity=0)
for query in "boat", "sailed dawn", Phrase("red boats"):
    print([(page.url_path, round(page.score, 5)) for page in Page.objects.live().search(query).annotate_score("score")])
print(list(Page.objects.autocomplete("harb")))
client = Client()
client.force_login(User.objects.create_superuser("editor"))
for address in "", f"pages/{home.id}/", "pages/search/?q=sail", "reports/site-history/":
    response = client.get(f"/admin/{address}")
    print(address, response.status_code, b"Sailing boats" in response.content)
