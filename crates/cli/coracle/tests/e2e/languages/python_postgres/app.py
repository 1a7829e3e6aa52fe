"""A Django application that stores groups in PostgreSQL."""

import os

from django.apps import apps
from django.core.wsgi import get_wsgi_application
from django.db import IntegrityError, transaction
from django.http import HttpResponse
from django.urls import path


def add_group(request, name):
    groups = apps.get_model("auth.Group").objects
    try:
        with transaction.atomic():
            groups.create(name=name)
    except IntegrityError:
        return HttpResponse("duplicate")
    # `iterator` uses a server-side cursor.
    return HttpResponse(",".join(group.name for group in groups.order_by("id").iterator()))


os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
urlpatterns = [path("", lambda request: HttpResponse("ok")), path("groups/<name>", add_group)]
application = get_wsgi_application()
