"""The URLs and the task of a small Django project, and a visit to its admin pages."""

import os

from django.contrib import admin
from django.contrib.auth.models import Group, User
from django.db import connection
from django.test import Client
from django.urls import path
from django_tasks import task

urlpatterns = [path("admin/", admin.site.urls)]


@task
def record(number):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO runs VALUES (%s, %s)", [number, os.getpid()])


def visit():
    client = Client()
    client.force_login(User.objects.create_superuser("ann"))
    assert client.post("/admin/auth/group/add/", {"name": "staff", "permissions": [1, 2]}).status_code == 302
    group = f"auth/group/{Group.objects.get().pk}"
    for page in "", "auth/user/?q=an&is_staff__exact=1", f"{group}/change/", f"{group}/history/", "django_tasks_database/dbtaskresult/":
        assert client.get(f"/admin/{page}").status_code == 200, page
    assert client.post(f"/admin/{group}/delete/", {"post": "yes"}).status_code == 302
    assert not Group.objects.exists()
